//! The calls of `qm`, `pct`, `pvectl`, `vzdump` and the programs that restore guests
//! (docs/dev/facts.md 8 and 19, docs/dev/facts-pve-9.md 6.4).
//!
//! Each function only builds a command. It has the default time limit unless the function says
//! otherwise, because only the caller knows how long it can wait.

use std::time::Duration;

use cias_host::runner::Command;

use super::{GuestKind, task_log};

pub(super) fn list(kind: GuestKind) -> Command {
    guest_tool(kind).arg("list")
}

pub fn start(kind: GuestKind, id: u32) -> Command {
    on_guest(kind, "start", id)
}

/// Asks a guest to shut down, and fails if it still runs after `timeout`.
pub fn shut_down_within(kind: GuestKind, id: u32, timeout: Duration) -> Command {
    on_guest(kind, "shutdown", id).args(["-timeout", &timeout.as_secs().to_string()])
}

/// Asks a guest to shut down, and kills it after two minutes. The command's time limit is four.
pub fn shut_down_or_kill(kind: GuestKind, id: u32) -> Command {
    shut_down_within(kind, id, Duration::from_mins(2))
        .args(["-forceStop", "1"])
        .timeout(Duration::from_mins(4))
}

/// Stops a container even if its configuration belongs to another node, which `pvectl` refuses.
pub fn stop_container(id: u32) -> Command {
    Command::new("vzctl").args(["stop", &id.to_string()])
}

/// The same for an LXC container, which is killed if it does not stop within a minute.
pub fn stop_lxc(id: u32) -> Command {
    Command::new("lxc-stop").args(["-n", &id.to_string()])
}

/// Migrates a stopped guest to the node `target`.
pub fn migrate(kind: GuestKind, id: u32, target: &str) -> Command {
    on_guest(kind, "migrate", id).arg(target)
}

/// Migrates a running guest to the node `target` without stopping it.
pub fn migrate_live(kind: GuestKind, id: u32, target: &str) -> Command {
    migrate(kind, id, target).args(["-online", "1"])
}

/// The same for a VM with local disks, where the platform can do that.
pub fn migrate_live_with_disks(id: u32, target: &str) -> Command {
    migrate_live(GuestKind::Vm, id, target).args(["-with-local-disks", "1"])
}

/// Removes the lock from a guest's configuration. `OpenVZ` has no locks.
pub fn unlock(kind: GuestKind, id: u32) -> Command {
    on_guest(kind, "unlock", id)
}

/// Makes a VM start whenever its node boots.
pub fn enable_start_at_boot(id: u32) -> Command {
    on_guest(GuestKind::Vm, "set", id).args(["-onboot", "1"])
}

/// Sets the options that a VM's configuration passes on to QEMU.
pub fn set_qemu_args(id: u32, args: &str) -> Command {
    on_guest(GuestKind::Vm, "set", id).arg(format!("--args={args}"))
}

/// Writes an uncompressed archive of a guest to `storage`, without stopping the guest.
pub fn back_up(id: u32, storage: &str) -> Command {
    as_task(Command::new("vzdump")).arg(id.to_string()).args([
        "-mode",
        "snapshot",
        "-compress",
        "0",
        "-storage",
        storage,
    ])
}

/// How [`restore_vm`] departs from what the archive says.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions<'a> {
    /// Puts all disks on this storage, instead of on those that they came from.
    pub storage: Option<&'a str>,
    /// Gives the NICs new MAC addresses.
    pub new_macs: bool,
}

/// Creates VM `id` from `archive`.
pub fn restore_vm(archive: &str, id: u32, options: RestoreOptions) -> Command {
    let mut command = as_task(Command::new("qmrestore")).args([archive, &id.to_string()]);
    if let Some(storage) = options.storage {
        command = command.args(["-storage", storage]);
    }
    if options.new_macs {
        command = command.args(["-unique", "1"]);
    }
    command
}

/// Creates container `id` on `storage` from `archive`.
pub fn restore_container(archive: &str, id: u32, storage: &str) -> Command {
    as_task(Command::new("vzrestore")).args([archive, &id.to_string(), "-storage", storage])
}

/// Creates the LXC container `id` from `archive`, with all its volumes on `storage`.
pub fn restore_lxc(archive: &str, id: u32, storage: &str) -> Command {
    on_guest(GuestKind::Lxc, "restore", id).args([archive, "-storage", storage])
}

/// Lets a `restore` of a VM or an LXC container replace the guest that has its id on this node.
pub fn replacing_guest(restore: Command) -> Command {
    restore.args(["-force", "1"])
}

fn on_guest(kind: GuestKind, action: &str, id: u32) -> Command {
    guest_tool(kind).args([action, &id.to_string()])
}

fn guest_tool(kind: GuestKind) -> Command {
    as_task(match kind {
        GuestKind::Vm => Command::new("qm"),
        GuestKind::OpenVz => Command::new("pvectl"),
        GuestKind::Lxc => Command::new("pct"),
    })
}

/// Marks a program that works as a Proxmox VE task, so that its errors quote the task's log.
pub(super) fn as_task(command: Command) -> Command {
    command.explained_by(task_log::failure_reasons)
}

#[cfg(test)]
mod tests {
    use cias_host::runner::Runner;

    use super::*;
    use crate::programs::Fake;

    #[test]
    fn command_lines_are_those_of_proxmox_ve_3_2() {
        let as_gateway = RestoreOptions {
            storage: Some("local"),
            new_macs: true,
        };
        for (command, line) in [
            (start(GuestKind::OpenVz, 110), "pvectl start 110"),
            (
                shut_down_or_kill(GuestKind::Vm, 101),
                "qm shutdown 101 -timeout 120 -forceStop 1",
            ),
            (stop_container(110), "vzctl stop 110"),
            (
                migrate_live(GuestKind::Vm, 101, "b"),
                "qm migrate 101 b -online 1",
            ),
            (unlock(GuestKind::Vm, 101), "qm unlock 101"),
            (enable_start_at_boot(100), "qm set 100 -onboot 1"),
            (
                back_up(100, "s"),
                "vzdump 100 -mode snapshot -compress 0 -storage s",
            ),
            (
                restore_vm("/a", 101, RestoreOptions::default()),
                "qmrestore /a 101",
            ),
            (
                restore_vm("/a", 100, as_gateway),
                "qmrestore /a 100 -storage local -unique 1",
            ),
            (
                restore_container("/a", 110, "s"),
                "vzrestore /a 110 -storage s",
            ),
        ] {
            let fake = Fake::default();
            fake.run(&command).unwrap();
            assert_eq!(fake.lines(), [line]);
        }
    }
}
