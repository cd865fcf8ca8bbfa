//! Keeps a hibernated VM from resuming on disks that have changed, which would corrupt their file
//! systems. This module does no I/O.

use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::settings::{current_lines, parse_setting_line, snapshot_lines};
use cias_platform::guests::volume::{Volume, VolumeRole};

/// The key of the volume with the VM's saved memory.
pub(super) const MEMORY_KEY: &str = "vmstate";

/// The other keys that Proxmox VE adds for a hibernation.
pub(super) const OTHER_KEYS: [&str; 4] = [
    "lock",
    "runningcpu",
    "runningmachine",
    "running-nets-host-mtu",
];

/// The saved memory of a copy that was set aside, if the copy must not resume with it. Only local
/// volumes are set aside, so any other may have changed since.
pub fn stale_memory(copy: &GuestConfig) -> Option<&Volume> {
    let volumes = || copy.volumes_with_role(VolumeRole::Disk);
    if volumes().all(Volume::is_local) {
        return None;
    }
    volumes().find(|volume| volume.key == MEMORY_KEY)
}

/// Returns the configuration `text` of a VM that boots afresh. Snapshots keep their own memory.
pub(crate) fn without_saved_memory(text: &str) -> String {
    let is_kept = |line: &&str| {
        parse_setting_line(line)
            .is_none_or(|(key, _)| key != MEMORY_KEY && !OTHER_KEYS.contains(&key))
    };
    let mut lines: Vec<&str> = current_lines(text).filter(is_kept).collect();
    lines.extend(snapshot_lines(text));
    lines.join("\n") + "\n"
}
