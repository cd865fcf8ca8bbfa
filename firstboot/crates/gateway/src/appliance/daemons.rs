//! Starts and stops `haproxy` and dnsmasq. Only the appliance has them, so they are not in the
//! table of a node's programs.

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::RUNTIME_DIR;
use crate::render::{DNSMASQ_CONF, HAPROXY_CONF, NetworkPlan};
use crate::schema::TlsMode;

const HAPROXY_PROGRAM: &str = "haproxy";
const DNSMASQ_PROGRAM: &str = "dnsmasq";
const OPENSSL: &str = "openssl";

/// The gateway's own certificate and key. It is also used while the administrator's directory is
/// empty, as in a new image, so that a missing certificate cannot keep the whole gateway down.
const SELF_SIGNED_CERTIFICATE: &str = "/etc/cias-router/selfsigned.pem";

const CERTIFICATES_DIR: &str = "/etc/cias-router/certs";

/// How long a daemon gets to exit after each signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the files that the configurations in `directory` refer to, and has both daemons check
/// them.
pub(crate) fn prepare_and_check(
    system: &System,
    directory: &str,
    network: &NetworkPlan,
) -> Result<()> {
    let root = &system.root;
    files::create_dir(&root.path("/var/lib/cias-router"), 0o755)?;
    files::create_dir(&root.path(CERTIFICATES_DIR), 0o700)?;

    if network.tls != TlsMode::Off && !root.exists(SELF_SIGNED_CERTIFICATE) {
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
            &root.path(SELF_SIGNED_CERTIFICATE),
            system.runner.run(&command)?.stdout,
            0o600,
        )?;
    }
    if network.tls == TlsMode::Dir && root.list_dir(CERTIFICATES_DIR).is_empty() {
        log::warn!(
            "proxy.tls: {CERTIFICATES_DIR} of the gateway is empty, so HTTPS has a self-signed certificate"
        );
    }

    system.runner.run(&Command::new(HAPROXY_PROGRAM).args([
        "-c",
        "-f",
        &format!("{directory}/{HAPROXY_CONF}"),
    ]))?;
    system.runner.run(&Command::new(DNSMASQ_PROGRAM).args([
        "--test",
        "-C",
        &format!("{directory}/{DNSMASQ_CONF}"),
    ]))?;
    Ok(())
}

/// Whether either daemon has died.
pub(crate) fn has_any_died(root: &Sysroot) -> bool {
    running_pid(root, HAPROXY_PROGRAM).is_none() || running_pid(root, DNSMASQ_PROGRAM).is_none()
}

/// Starts or reloads both daemons with the configurations in `directory`.
pub(crate) fn reload(system: &System, directory: &str) -> Result<()> {
    let root = &system.root;

    // dnsmasq reads its file only at start. It runs on a copy, which therefore shows what it has
    // read.
    let wanted = root.read_text(&format!("{directory}/{DNSMASQ_CONF}"))?;
    let copy = format!("{RUNTIME_DIR}/{DNSMASQ_CONF}");
    if !files::has_content(&root.path(&copy), &wanted, 0o644) {
        terminate(system, DNSMASQ_PROGRAM)?;
        files::write(&root.path(&copy), wanted, 0o644)?;
    }

    if running_pid(root, DNSMASQ_PROGRAM).is_none() {
        system.runner.run(&Command::new(DNSMASQ_PROGRAM).args([
            "-C",
            &copy,
            "-x",
            &format!("{RUNTIME_DIR}/{DNSMASQ_PROGRAM}.pid"),
        ]))?;
    }

    let command = Command::new(HAPROXY_PROGRAM).args([
        "-D",
        "-f",
        &format!("{directory}/{HAPROXY_CONF}"),
        "-p",
        &format!("{RUNTIME_DIR}/{HAPROXY_PROGRAM}.pid"),
    ]);
    // The old process hands over its listeners, and exits after its last session.
    let command = match running_pid(root, HAPROXY_PROGRAM) {
        Some(old) => command.args([
            "-x",
            &format!("{RUNTIME_DIR}/{HAPROXY_PROGRAM}.sock"),
            "-sf",
            &old.to_string(),
        ]),
        None => command,
    };
    system.runner.run(&command)?;
    Ok(())
}

pub(crate) fn stop(system: &System) -> Result<()> {
    terminate(system, HAPROXY_PROGRAM)?;
    terminate(system, DNSMASQ_PROGRAM)
}

fn terminate(system: &System, name: &str) -> Result<()> {
    let Some(pid) = running_pid(&system.root, name) else {
        return Ok(());
    };

    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        // This fails if the process has just exited by itself.
        let _ = kill(pid, signal);
        let is_gone = || Ok(running_pid(&system.root, name).is_none());
        if Wait::fast(system.runner, EXIT_TIMEOUT).until(is_gone)? {
            return Ok(());
        }
    }
    anyhow::bail!("{name} (process {pid}) does not end")
}

/// The daemon's process id, unless it has exited or is a zombie.
fn running_pid(root: &Sysroot, name: &str) -> Option<Pid> {
    let pid: i32 = root
        .read_trimmed(&format!("{RUNTIME_DIR}/{name}.pid"))?
        .parse()
        .ok()?;
    let status = root.read_trimmed(&format!("/proc/{pid}/stat"))?;
    let state = status.split_once(&format!(" ({name}) "))?.1;
    (!state.starts_with('Z')).then_some(Pid::from_raw(pid))
}
