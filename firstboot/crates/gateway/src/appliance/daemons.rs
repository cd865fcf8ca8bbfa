//! Starts and stops `haproxy` and dnsmasq. Only the appliance has them, so they are not in the table
//! of a node's programs.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::RUN;
use crate::render::{DNSMASQ, HAPROXY, Network};
use crate::schema::Tls;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;

const PROXY: &str = "haproxy";
const NAMES: &str = "dnsmasq";
const OPENSSL: &str = "openssl";

/// The gateway's own certificate and key. It is also used while the administrator's directory is
/// empty, as in a new image, so that a missing certificate cannot keep the whole gateway down.
const SELFSIGNED: &str = "/etc/cias-router/selfsigned.pem";

const CERTIFICATES_DIR: &str = "/etc/cias-router/certs";

/// How long a daemon gets to exit after each signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the files that the configurations in `directory` refer to, and has both daemons check them.
pub fn check(system: &System, directory: &str, network: &Network) -> Result<()> {
    let root = &system.root;
    files::make_folder(&root.path("/var/lib/cias-router"), 0o755)?;
    files::make_folder(&root.path(CERTIFICATES_DIR), 0o700)?;

    if network.tls != Tls::Off && !root.has(SELFSIGNED) {
        let command = Command::new(OPENSSL)
            .args([
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
            ])
            .args([
                "-days",
                "3650",
                "-subj",
                "/CN=cias-router",
                "-keyout",
                "-",
                "-addext",
            ])
            .arg(format!("subjectAltName=DNS:{}", network.name));
        files::write(
            &root.path(SELFSIGNED),
            system.runner.run(&command)?.stdout,
            0o600,
        )?;
    }
    if network.tls == Tls::Dir && root.names(CERTIFICATES_DIR).is_empty() {
        log::warn!(
            "proxy.tls: {CERTIFICATES_DIR} of the gateway is empty, so HTTPS has a self-signed certificate"
        );
    }

    system.runner.run(&Command::new(PROXY).args([
        "-c",
        "-f",
        &format!("{directory}/{HAPROXY}"),
    ]))?;
    system.runner.run(&Command::new(NAMES).args([
        "--test",
        "-C",
        &format!("{directory}/{DNSMASQ}"),
    ]))?;
    Ok(())
}

/// Whether either daemon has died.
pub fn is_missing(root: &Sysroot) -> bool {
    running(root, PROXY).is_none() || running(root, NAMES).is_none()
}

/// Starts or reloads both daemons with the configurations in `directory`.
pub fn reload(system: &System, directory: &str) -> Result<()> {
    let root = &system.root;

    // dnsmasq reads its file only at start. It runs on a copy, which therefore shows what it has read.
    let wanted = root.text(&format!("{directory}/{DNSMASQ}"))?;
    let copy = format!("{RUN}/{DNSMASQ}");
    if !files::is(&root.path(&copy), &wanted, 0o644) {
        end(system, NAMES)?;
        files::write(&root.path(&copy), wanted, 0o644)?;
    }

    if running(root, NAMES).is_none() {
        system.runner.run(&Command::new(NAMES).args([
            "-C",
            &copy,
            "-x",
            &format!("{RUN}/{NAMES}.pid"),
        ]))?;
    }

    let command = Command::new(PROXY).args([
        "-D",
        "-f",
        &format!("{directory}/{HAPROXY}"),
        "-p",
        &format!("{RUN}/{PROXY}.pid"),
    ]);
    // The old process hands over its listeners, and exits after its last session.
    let command = match running(root, PROXY) {
        Some(old) => command.args([
            "-x",
            &format!("{RUN}/{PROXY}.sock"),
            "-sf",
            &old.to_string(),
        ]),
        None => command,
    };
    system.runner.run(&command)?;
    Ok(())
}

pub fn stop(system: &System) -> Result<()> {
    end(system, PROXY)?;
    end(system, NAMES)
}

fn end(system: &System, name: &str) -> Result<()> {
    let Some(pid) = running(&system.root, name) else {
        return Ok(());
    };

    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        // This fails if the process has just exited by itself.
        let _ = kill(pid, signal);
        let is_gone = || Ok(running(&system.root, name).is_none());
        if Wait::fast(system.runner, EXIT_TIMEOUT).until(is_gone)? {
            return Ok(());
        }
    }
    anyhow::bail!("{name} (process {pid}) does not end")
}

/// The daemon's process id, unless it has exited or is a zombie.
fn running(root: &Sysroot, name: &str) -> Option<Pid> {
    let pid: i32 = root.attribute(&format!("{RUN}/{name}.pid"))?.parse().ok()?;
    let status = root.attribute(&format!("/proc/{pid}/stat"))?;
    let state = status.split_once(&format!(" ({name}) "))?.1;
    (!state.starts_with('Z')).then_some(Pid::from_raw(pid))
}
