//! Whether a node of Proxmox VE 9 needs a reboot after an update, and the ways to reboot a node.

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};

use crate::{ceph, cluster};

/// Debian's packages ask for a reboot with this file. Proxmox's kernels do not.
pub(crate) const REBOOT_REQUIRED: &str = "/run/reboot-required";

/// Has the version that was given to `proxmox-boot-tool kernel pin`.
pub(crate) const KERNEL_PIN: &str = "/etc/kernel/proxmox-boot-pin";

/// Why the node needs a reboot, if it does.
pub fn reason(root: &Sysroot) -> Result<Option<String>> {
    if let Some(default) = default_kernel(root)? {
        let running = root.read_text("/proc/sys/kernel/osrelease")?;
        let running = running.trim();
        if running != default {
            return Ok(Some(format!("it runs kernel {running}, not {default}")));
        }
    }
    if let Some(daemon) = ceph::packages::outdated_daemon(root) {
        return Ok(Some(format!(
            "its {daemon} still runs the program of an earlier package"
        )));
    }
    let is_requested = root.try_exists(REBOOT_REQUIRED)?;
    Ok(is_requested.then(|| format!("a package has created {REBOOT_REQUIRED}")))
}

/// The pinned kernel, or else the newest.
pub fn default_kernel(root: &Sysroot) -> Result<Option<String>> {
    let pin = files::read_editable(&root.path(KERNEL_PIN))?.unwrap_or_default();
    let boot_files = root.try_list_dir("/boot")?;
    let kernels = boot_files
        .iter()
        .filter_map(|name| name.strip_prefix("vmlinuz-"));
    let default = kernels.max_by_key(|version| (*version == pin.trim(), numbers_in(version)));
    Ok(default.map(str::to_owned))
}

fn numbers_in(version: &str) -> Vec<u64> {
    let parts = version.split(|c: char| !c.is_ascii_digit());
    parts.flat_map(str::parse).collect()
}

/// Reboots cleanly after a few seconds, in which the caller can still reply.
pub fn delayed_command() -> Command {
    Command::new("systemd-run")
        .args(["--quiet", "--collect", "--on-active=3"])
        .arg("--timer-property=AccuracySec=1s")
        .args(["--", "systemctl", "reboot"])
}

/// Reboots without a shutdown, and flushes nothing but the log, for a node whose mounts may hold
/// stale writes.
pub fn without_sync(system: &System) -> Result<()> {
    cluster::of(&system.root)
        .driver
        .leave_before_reset(&system.root);
    logging::sync();
    system
        .runner
        .run(&Command::new("reboot").args(["-f", "-n"]))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{self, Stdio};

    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;

    use super::*;
    use crate::cluster::liveness::testing::quorate_member;
    use crate::programs::Fake;

    #[test]
    fn a_reboot_is_needed_for_another_kernel_or_on_request() {
        let pin = "/etc/kernel/proxmox-boot-pin = 6.14.8-2-pve\n";
        for (running, more, is_needed) in [
            ("6.14.11-1-pve", "", false),
            ("6.14.8-2-pve", "", true),
            ("6.14.8-2-pve", pin, false),
            ("6.14.11-1-pve", pin, true),
            ("6.14.11-1-pve", "/run/reboot-required = x\n", true),
        ] {
            let tree = Tree::from_text(&format!(
                "/boot/vmlinuz-6.14.8-2-pve = x\n/boot/vmlinuz-6.14.11-1-pve = x\n\
                 /proc/sys/kernel/osrelease = {running}\n{more}"
            ));
            let found = reason(&tree.root()).unwrap();
            assert_eq!(found.is_some(), is_needed, "{running} {more}");
        }
    }

    #[test]
    fn a_reset_waits_for_corosync_to_leave_but_not_for_ever() {
        let leaves_slowly = "sub { sleep 1; unlink qq($ARGV[0]/$$/cmdline) }";
        // Perl defers a signal that arrives just before a system call until that call returns.
        let wait_for_eof = "1 until select(my $stdin = chr 1, undef, undef, 0.1) > 0";
        for (on_quit, has_left) in [(leaves_slowly, true), ("'IGNORE'", false)] {
            let tree = quorate_member();
            let root = tree.root();
            let script = format!("$SIG{{QUIT}} = {on_quit}; $| = 1; print 1; {wait_for_eof}");
            let mut corosync = process::Command::new("perl")
                .args(["-e", &script])
                .arg(root.path("/proc"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut ready = corosync.stdout.take().unwrap();
            ready.read_exact(&mut [0]).unwrap();
            let cmdline = root.path(&format!("/proc/{}/cmdline", corosync.id()));
            put(&cmdline, "corosync\0-f\0");

            let fake = Fake::default().does("reboot", move || {
                assert_eq!(!cmdline.exists(), has_left);
            });
            without_sync(&fake.on(tree.root())).unwrap();

            assert_eq!(fake.lines(), ["reboot -f -n"]);
            corosync.wait().unwrap();
        }
    }
}
