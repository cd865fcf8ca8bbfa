//! Finds the reason of a failure in the log of a Proxmox VE task.
//!
//! `qm`, `qmrestore`, `pvectl`, `vzdump` and `vzrestore` do their work as a task. All that a task
//! and its children print goes to standard output; standard error gets only a summary such as
//! "migration aborted" or "job errors".

/// How many lines of the log are shown at most.
const MAX_LINES: usize = 3;

/// How many characters of each line are shown at most.
const MAX_LINE_LENGTH: usize = 400;

/// The lines of a task's log that say why it failed.
pub(super) fn failure_reasons(stdout: &str) -> Vec<String> {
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
        reasons.extend(&lines[lines.len().saturating_sub(MAX_LINES)..]);
    }

    reasons
        .iter()
        .take(MAX_LINES)
        .map(|line| line.chars().take(MAX_LINE_LENGTH).collect())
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
    use cias_host::runner::{Command, Output, Runner};

    use crate::guests::{GuestKind, commands};
    use crate::programs::Fake;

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
            call = commands::as_task(call);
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
        assert_eq!(commands::start(GuestKind::Vm, 101).failure(&success), "");
    }
}
