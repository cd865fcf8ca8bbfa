//! Whether a node of Proxmox VE 9 needs a reboot after an update, and the command for it.

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::Sysroot;

use crate::ceph;

/// Debian's packages ask for a reboot with this file. Proxmox's kernels do not.
const REBOOT_REQUIRED: &str = "/run/reboot-required";

/// Has the version that was given to `proxmox-boot-tool kernel pin`.
const KERNEL_PIN: &str = "/etc/kernel/proxmox-boot-pin";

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

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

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
}
