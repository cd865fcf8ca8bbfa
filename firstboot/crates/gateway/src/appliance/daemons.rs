//! `haproxy` and dnsmasq, which the appliance starts itself. They are not in the runner's table of what nodes
//! have.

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
use cias_host::wait::await_soon;

const PROXY: &str = "haproxy";
const NAMES: &str = "dnsmasq";
const OPENSSL: &str = "openssl";

/// The gateway's own certificate with its key. It also stands in while the administrator's folder is empty, as
/// in a new image: that must not keep the whole gateway down.
const SELFSIGNED: &str = "/etc/cias-router/selfsigned.pem";

/// Has both check their files in `folder`, after making what those name.
pub fn check(system: &System, folder: &str, network: &Network) -> Result<()> {
    let root = &system.root;
    files::make_folder(&root.path("/var/lib/cias-router"), 0o755)?;
    files::make_folder(&root.path("/etc/cias-router/certs"), 0o700)?;
    if network.tls != Tls::Off && !root.has(SELFSIGNED) {
        let call = Command::new(OPENSSL)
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
            system.runner.run(&call)?.stdout,
            0o600,
        )?;
    }
    if network.tls == Tls::Dir && root.names("/etc/cias-router/certs").is_empty() {
        system.log.say(
            "warning: proxy.tls: /etc/cias-router/certs of the gateway is empty, so HTTPS has a self-signed \
             certificate",
        );
    }
    system
        .runner
        .run(&Command::new(PROXY).args(["-c", "-f", &format!("{folder}/{HAPROXY}")]))?;
    system
        .runner
        .run(&Command::new(NAMES).args(["--test", "-C", &format!("{folder}/{DNSMASQ}")]))
        .map(drop)
}

/// Is one of them dead?
pub fn is_missing(root: &Sysroot) -> bool {
    running(root, PROXY).is_none() || running(root, NAMES).is_none()
}

/// Has both run with their files in `folder`.
pub fn reload(system: &System, folder: &str) -> Result<()> {
    let root = &system.root;
    // dnsmasq reads its file only when it starts. It runs with a copy, which so tells what it has read.
    let wanted = root.text(&format!("{folder}/{DNSMASQ}"))?;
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
    let call = Command::new(PROXY).args([
        "-D",
        "-f",
        &format!("{folder}/{HAPROXY}"),
        "-p",
        &format!("{RUN}/{PROXY}.pid"),
    ]);
    // The old process hands its listeners over, and ends after its last session.
    let call = match running(root, PROXY) {
        Some(old) => call.args([
            "-x",
            &format!("{RUN}/{PROXY}.sock"),
            "-sf",
            &old.to_string(),
        ]),
        None => call,
    };
    system.runner.run(&call).map(drop)
}

/// Ends both.
pub fn stop(system: &System) -> Result<()> {
    [PROXY, NAMES]
        .into_iter()
        .try_for_each(|name| end(system, name))
}

fn end(system: &System, name: &str) -> Result<()> {
    let Some(pid) = running(&system.root, name) else {
        return Ok(());
    };
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        // It may have ended by itself meanwhile.
        let _ = kill(pid, signal);
        let is_gone = || running(&system.root, name).is_none().then_some(());
        if await_soon(system.runner, Duration::from_secs(5), is_gone)?.is_some() {
            return Ok(());
        }
    }
    anyhow::bail!("{name} (process {pid}) does not end")
}

/// The process of this daemon, unless it has ended.
fn running(root: &Sysroot, name: &str) -> Option<Pid> {
    let pid: i32 = root.attribute(&format!("{RUN}/{name}.pid"))?.parse().ok()?;
    let status = root.attribute(&format!("/proc/{pid}/stat"))?;
    let state = status.split_once(&format!(" ({name}) "))?.1;
    (!state.starts_with('Z')).then_some(Pid::from_raw(pid))
}
