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

use super::{ACME_CHALLENGE_MAP, leases};
use crate::RUNTIME_DIR;
use crate::render::{DNSMASQ_CONF, HAPROXY_CONF};
use crate::schema::RouterConfig;

pub(super) const HAPROXY_PROGRAM: &str = "haproxy";
const DNSMASQ_PROGRAM: &str = "dnsmasq";

/// How long a daemon gets to exit after each signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Has both daemons check their configurations in `directory`.
pub(crate) fn check(system: &System, directory: &str) -> Result<()> {
    ensure_acme_map(&system.root)?;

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

/// `haproxy` does not start without this file. What is in it belongs to the ACME client.
fn ensure_acme_map(root: &Sysroot) -> Result<()> {
    if root.exists(ACME_CHALLENGE_MAP) {
        return Ok(());
    }
    files::write(&root.path(ACME_CHALLENGE_MAP), "", 0o644)
}

/// Starts or restarts dnsmasq with the configuration in `directory`, which is that of `router`.
pub(crate) fn reload_dnsmasq(
    system: &System,
    directory: &str,
    router: &RouterConfig,
) -> Result<()> {
    let root = &system.root;

    // dnsmasq reads its file only at start. It runs on a copy, which therefore shows what it has
    // read.
    let wanted = root.read_text(&format!("{directory}/{DNSMASQ_CONF}"))?;
    let copy = format!("{RUNTIME_DIR}/{DNSMASQ_CONF}");
    let was_running = running_pid(root, DNSMASQ_PROGRAM).is_some();
    if was_running && files::has_content(&root.path(&copy), &wanted, 0o644) {
        return Ok(());
    }

    terminate(system, DNSMASQ_PROGRAM)?;
    files::write(&root.path(&copy), wanted, 0o644)?;
    leases::reconcile(root, router, was_running)?;
    system.runner.run(&Command::new(DNSMASQ_PROGRAM).args([
        "-C",
        &copy,
        "-x",
        &format!("{RUNTIME_DIR}/{DNSMASQ_PROGRAM}.pid"),
    ]))?;
    Ok(())
}

/// Starts or reloads `haproxy` with the configuration in `directory`.
pub(crate) fn reload_haproxy(system: &System, directory: &str) -> Result<()> {
    let root = &system.root;
    ensure_acme_map(root)?;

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
