//! The calls of `qm`, `pct`, `pvectl`, `vzdump` and the programs that restore guests
//! (docs/dev/facts.md 8 and 19, docs/dev/facts-pve-9.md 6.4).
//!
//! Each function only builds a command. It has the default time limit unless the function says
//! otherwise, because only the caller knows how long it can wait.

use std::time::Duration;

use cias_host::runner::Command;

use super::GuestKind;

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
    command.explained_by(failure_reasons)
}

/// How many lines of a task's log are shown at most.
const MAX_REASONS: usize = 3;

/// How many characters of each line are shown at most.
const MAX_REASON_LENGTH: usize = 400;

/// The lines of a task's log that say why it failed.
///
/// All that a task and its children print goes to standard output; standard error gets only a summary
/// such as "migration aborted" or "job errors".
fn failure_reasons(stdout: &str) -> Vec<String> {
    let lines: Vec<&str> = stdout
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();

    let mut reasons: Vec<&str> = Vec::new();
    for message in lines.iter().filter_map(|line| error_message(line)) {
        // A migration repeats the first error in its last line.
        if !reasons.iter().any(|earlier| message.ends_with(earlier)) {
            reasons.push(message);
        }
    }

    if reasons.is_empty() {
        // What kvm and vzctl print has no mark, and comes last.
        reasons.extend(&lines[lines.len().saturating_sub(MAX_REASONS)..]);
    }

    reasons
        .iter()
        .take(MAX_REASONS)
        .map(|line| line.chars().take(MAX_REASON_LENGTH).collect())
        .collect()
}

/// What follows the error mark of Proxmox VE or of glib, which `vma` uses.
fn error_message(line: &str) -> Option<&str> {
    let (_, message) = line
        .split_once("ERROR: ")
        .or_else(|| line.split_once("ERROR **: "))?;
    Some(message)
}

#[cfg(test)]
mod tests {
    use cias_host::runner::{Output, Runner};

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

    /// The command, its standard output and its standard error as Proxmox VE 3.2 printed them, and
    /// what is shown.
    const RECORDED: [(&str, &str, &str, &str); 6] = [
        (
            "qm migrate 103 pve-rack-a-1-1 -online 1",
            "Dec 26 06:59:49 starting migration of VM 103 to node 'pve-rack-a-1-1' (10.254.1.1)
Dec 26 06:59:49 copying disk images
Dec 26 06:59:49 ERROR: Failed to sync data - can't migrate local cdrom 'local:iso/debian.iso'
Dec 26 06:59:49 aborting phase 1 - cleanup resources
Dec 26 06:59:49 ERROR: migration aborted (duration 00:00:01): Failed to sync data - can't migrate local cdrom 'local:iso/debian.iso'
",
            "migration aborted\n",
            "Failed to sync data - can't migrate local cdrom 'local:iso/debian.iso'; migration aborted",
        ),
        (
            "qm migrate 122 pve-rack-a-1-2 -online 1",
            "Dec 26 07:29:56 ERROR: migration aborted (duration 00:00:00): can't migrate VM which uses local devices\n",
            "migration aborted\n",
            "migration aborted (duration 00:00:00): can't migrate VM which uses local devices; migration aborted",
        ),
        (
            "qmrestore /root/cut.vma 131",
            "restore vma archive: vma extract -v -r /var/tmp/vzdumptmp4186.fifo /root/cut.vma /var/tmp/vzdumptmp4186
CFG: size: 317 name: qemu-server.conf
new volume ID is 'local:131/vm-131-disk-1.raw'
map 'drive-virtio0' to '/var/lib/vz/images/131/vm-131-disk-1.raw' (write zeros = 0)

** (process:4187): ERROR **: 07:31:37.859: restore failed - short vma extent (487200 < 1315328)
temporary volume 'local:131/vm-131-disk-1.raw' sucessfuly removed
",
            "command 'vma extract -v -r /var/tmp/vzdumptmp4186.fifo /root/cut.vma /var/tmp/vzdumptmp4186' failed: got signal 5\n",
            "07:31:37.859: restore failed - short vma extent (487200 < 1315328); command 'vma extract -v -r \
             /var/tmp/vzdumptmp4186.fifo /root/cut.vma /var/tmp/vzdumptmp4186' failed: got signal 5",
        ),
        (
            "vzdump 102 -mode snapshot -compress 0 -storage mfs-backup",
            "INFO: starting new backup job: vzdump 102 --mode snapshot --storage mfs-backup --compress 0
INFO: Starting Backup of VM 102 (qemu)
INFO: status = stopped
INFO: VM is locked (backup)
ERROR: Backup of VM 102 failed - command 'qm set 102 --lock backup' failed: exit code 25
INFO: Backup job finished with errors
",
            "job errors\n",
            "Backup of VM 102 failed - command 'qm set 102 --lock backup' failed: exit code 25; job errors",
        ),
        ("qm start 102", "", "VM is locked (backup)\n", "VM is locked (backup)"),
        ("pvectl start 110", "", "CT 110 already running\n", "CT 110 already running"),
    ];

    /// The error of a failed `line`, which [`Command::failure`] must agree with.
    fn shown(line: &str, stdout: &str, stderr: &str) -> String {
        let output = Output {
            code: 255,
            stdout: stdout.into(),
            stderr: stderr.into(),
        };
        let words: Vec<&str> = line.split(' ').collect();
        let mut call = Command::new(words[0]).args(words[1..].iter().copied());
        if words[0] != "pvesm" {
            call = as_task(call);
        }
        let failure = call.failure(&output);

        let error = Fake::default()
            .answers(line, move |_| output.clone())
            .run(&call)
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("`{line}` ended with exit code 255: {failure}")
        );
        failure
    }

    #[test]
    fn a_failed_task_is_shown_with_the_reason_from_its_log() {
        for (line, stdout, stderr, wanted) in RECORDED {
            assert_eq!(shown(line, stdout, stderr), wanted);
        }
    }

    #[test]
    fn a_log_without_an_error_mark_is_shown_by_its_last_lines() {
        let log = "one\ntwo\n\nthree\nkvm: could not open disk image\n";
        let wanted = "two; three; kvm: could not open disk image; start failed";
        assert_eq!(shown("qm start 101", log, "start failed\n"), wanted);
        assert_eq!(shown("pvectl start 110", log, "start failed\n"), wanted);
    }

    #[test]
    fn the_output_of_other_programs_and_of_a_success_is_not_shown() {
        assert_eq!(
            shown("pvesm status", "ERROR: may be a secret\n", "no\n"),
            "no"
        );
        let success = Output {
            code: 0,
            stdout: "ERROR: of no account\n".into(),
            stderr: String::new(),
        };
        assert_eq!(start(GuestKind::Vm, 101).failure(&success), "");
    }
}
