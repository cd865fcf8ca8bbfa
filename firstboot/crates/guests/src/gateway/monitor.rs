//! Tells a crash of the gateway VM from a stop, by a QEMU monitor that only the agent uses.
//!
//! Proxmox VE leaves the same files after a crash as after a `poweroff` in the guest
//! (docs/dev/facts.md). QEMU itself sends the event `SHUTDOWN` before every exit that somebody has
//! asked for. Proxmox's own monitor takes one client at a time, so listening there would block
//! `qm`.

use std::os::unix::net::UnixStream;

use anyhow::{Context, Result};
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::qmp;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::{commands, local};
use cias_platform::json_file::{JsonFile, Strict};
use cias_site::Site;
use cias_state::step::{Step, StepFinding};
use nix::sys::socket::{getsockopt, sockopt};
use serde::{Deserialize, Serialize};

use super::vm::{self, GatewayVm, SetupRecord};
use crate::local::control;

/// Proxmox VE creates this directory, so the VM also starts on a node without CIAS.
const MONITOR_SOCKET: &str = "/var/run/qemu-server/cias-gateway.qmp";

static LAST_RUN_FILE: JsonFile<LastRun, Strict> =
    JsonFile::local("/run/cias/gateway-run.json", 0o644);

/// What the agent has seen of the VM's last process on this node, in this boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LastRun {
    #[default]
    Unknown,
    /// The agent has connected to the VM's monitor, and has not seen it end.
    Watched,
    /// Somebody has ended the VM, from outside or from inside.
    Stopped,
    Crashed,
}

impl LastRun {
    pub fn read(root: &Sysroot) -> Result<Self> {
        LAST_RUN_FILE.read_or_default(root)
    }

    pub fn write(self, root: &Sysroot) -> Result<()> {
        LAST_RUN_FILE.write_if_changed(root, &self)?;
        Ok(())
    }
}

fn monitor_option() -> String {
    format!("-qmp unix:{MONITOR_SOCKET},server=on,wait=off")
}

/// A VM's `args` without the monitor.
pub(crate) fn other_args(args: &str) -> String {
    args.replace(&monitor_option(), "").trim().to_owned()
}

/// Says how to add the monitor, if the gateway VM is on this node and lacks it.
pub fn missing_monitor_warning(root: &Sysroot, site: &Site) -> Result<Option<String>> {
    if vm::recorded_vm(root, site)?.is_none() || !root.try_exists(&vm::config_file())? {
        return Ok(None);
    }
    let warning = format!(
        "the VM is not restarted after a crash: add `{}` to its args, and stop and start it",
        monitor_option()
    );
    Ok((!vm::args(root)?.contains(MONITOR_SOCKET)).then_some(warning))
}

/// The step that adds the monitor to the `args` of a VM that has not been set up yet. Later, the
/// VM would differ from its backup, which earlier releases then refuse to restore.
pub(super) struct AddMonitor(pub(super) GatewayVm);

impl Step for AddMonitor {
    fn name(&self) -> &'static str {
        "watch the gateway for crashes"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let is_new = self.0.is_ours(root)? && SetupRecord::read(root)?.done.is_empty();
        if !is_new || vm::is_running(root) || vm::args(root)?.contains(MONITOR_SOCKET) {
            return Ok(StepFinding::done());
        }
        Ok(StepFinding::todo(format!(
            "add a monitor to `args` of the guest {GATEWAY_VM_ID}"
        )))
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let args = format!("{} {}", vm::args(&system.root)?, monitor_option());
        control::run(system, commands::set_qemu_args(GATEWAY_VM_ID, args.trim()))?;
        Ok(Vec::new())
    }
}

/// If the VM runs here with the monitor, blocks until its process ends, and records how it did.
pub(crate) fn wait_for_exit(root: &Sysroot) -> Result<()> {
    let Some(process) = vm::process(root) else {
        return Ok(());
    };
    match UnixStream::connect(root.path(MONITOR_SOCKET)) {
        // A clone of the VM has the same `args`, and takes the socket over.
        Ok(monitor) if peer_process(&monitor) == Some(process.as_raw()) => follow(root, &monitor),
        _ => LastRun::Unknown.write(root),
    }
}

fn peer_process(socket: &UnixStream) -> Option<i32> {
    let credentials = getsockopt(socket, sockopt::PeerCredentials).ok()?;
    Some(credentials.pid())
}

fn follow(root: &Sysroot, monitor: &UnixStream) -> Result<()> {
    qmp::send_first(monitor, "query-status")
        .with_context(|| format!("writing to {MONITOR_SOCKET}"))?;

    // To back up a VM that is off, vzdump starts a paused process, whose end says nothing.
    let mut is_guest_up = false;
    // A process that is killed may reset the connection, which is an end like any other.
    for message in qmp::messages(monitor) {
        if message["event"] == "RESUME" || message["return"]["running"] == true {
            is_guest_up = true;
            LastRun::Watched.write(root)?;
        } else if message["event"] == "SHUTDOWN" && is_guest_up {
            is_guest_up = false;
            LastRun::Stopped.write(root)?;
        }
    }

    if !is_guest_up {
        return Ok(());
    }
    // `qm stop` kills a process that hangs, and its task then lasts for another second.
    if local::is_being_stopped(root, GATEWAY_VM_ID) {
        return LastRun::Stopped.write(root);
    }
    LastRun::Crashed.write(root)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_a_running_guest_that_ends_unasked_has_crashed() {
        let running = r#"{"return": {"status": "running", "running": true}}"#;
        let paused = r#"{"return": {"status": "prelaunch", "running": false}}"#;
        let stop_task = "/proc/7/cmdline = task UPID:a:1:2:3:qmstop:100:root@pam:\n";
        for (status, event, files, wanted) in [
            (running, "RESET", "", LastRun::Crashed),
            (running, "SHUTDOWN", "", LastRun::Stopped),
            (running, "RESET", stop_task, LastRun::Stopped),
            (paused, "RESET", "", LastRun::Unknown),
            (
                paused,
                "SHUTDOWN",
                "/run/cias/gateway-run.json = \"crashed\"\n",
                LastRun::Crashed,
            ),
            (paused, "RESUME", "", LastRun::Crashed),
        ] {
            let tree = Tree::from_text(&format!("/run/cias/\n{files}"));
            let (ours, mut qemu) = UnixStream::pair().unwrap();
            write!(qemu, "{status}\r\n{{\"event\": \"{event}\"}}\r\n{{\"cut o").unwrap();
            qemu.shutdown(std::net::Shutdown::Write).unwrap();

            follow(&tree.root(), &ours).unwrap();
            assert_eq!(
                LastRun::read(&tree.root()).unwrap(),
                wanted,
                "{status} {event}"
            );
        }
    }
}
