//! Builds the configuration of a guest on its new node: restored disks replace the lost ones, and
//! CD drives whose media the node lacks are emptied. This module does no I/O.

use std::collections::BTreeSet;

use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::settings::{current_lines, is_true, parse_setting_line, snapshot_lines};
use cias_platform::guests::volume::{Volume, VolumeRole};

use super::hibernation;

/// A restored VM's configuration.
#[derive(Debug, Default)]
pub(crate) struct MergedConfig {
    pub(crate) text: String,
    /// What the administrator should know about its disks.
    pub(crate) notes: Vec<String>,
    /// Files that the restore has just created for disks whose current version stays attached.
    pub(crate) needless_copies: Vec<String>,
}

/// Returns the configuration `current`, whose file contains `text`, with the disks of `restored` in
/// place of the lost ones. An archive has no snapshots, so they stay only if they are intact.
///
/// `archived` is the configuration in the archive. Without it, disks are matched by their keys
/// alone, and no restored file counts as needless.
pub(crate) fn merge_vm(
    text: &str,
    current: &GuestConfig,
    archived: Option<&GuestConfig>,
    restored: &GuestConfig,
    is_lost: &dyn Fn(&Volume) -> bool,
) -> MergedConfig {
    let mut merged = MergedConfig::default();
    let mut lines = Vec::new();
    let mut attached = BTreeSet::new();
    let keeps_snapshots = has_intact_snapshots(current, is_lost);

    // Keep the current settings, and replace each lost disk.
    for line in current_lines(text).filter(|line| !line.is_empty()) {
        let key = parse_setting_line(line).map_or("", |(key, _)| key);
        // Only Proxmox VE 9 makes base images again when it restores a template.
        let is_former_template = key == "template" && !restored.is_template;
        // No lock or hibernation outlasts a restore.
        let is_obsolete =
            hibernation::OTHER_KEYS.contains(&key) || (key == "parent" && !keeps_snapshots);
        if is_obsolete || is_former_template || key.starts_with("unused") {
            continue;
        }
        let Some(disk) = disk_at(current, key) else {
            lines.push(line.to_owned());
            continue;
        };

        if key == hibernation::MEMORY_KEY {
            // Resuming with this memory would corrupt the file systems on the older disks.
            merged.notes.push(format!(
                "it was hibernated, and will boot afresh: its saved memory ({}) is detached",
                disk.name
            ));
        } else if !is_lost(disk) {
            merged
                .notes
                .push(format!("{key} keeps its current disk {}", disk.name));
            attached.insert(&disk.name);
            lines.push(line.to_owned());
        } else if let Some(copy) = restored_copy_of(disk, current, archived, restored) {
            attached.insert(&copy.name);
            lines.push(format!("{key}: {}", drive_with_copy(disk, copy)));
        } else {
            merged.notes.push(format!(
                "{key} ({}) is NOT IN THE ARCHIVE, and is detached",
                disk.name
            ));
        }
    }

    // Whatever else the restore has created becomes an unused disk, unless it duplicates a current
    // one.
    let mut unused: BTreeSet<&String> = restored
        .volumes_with_role(VolumeRole::Unused)
        .map(|disk| &disk.name)
        .collect();
    unused.extend(
        current
            .volumes_with_role(VolumeRole::Unused)
            .filter(|disk| !is_lost(disk))
            .map(|disk| &disk.name),
    );
    for copy in restored
        .volumes_with_role(VolumeRole::Disk)
        .filter(|copy| !attached.contains(&copy.name))
    {
        // A base image is immutable, so only Proxmox VE can delete it.
        let is_needless = !restored.is_template
            && archived
                .is_some_and(|archived| duplicates_current_disk(copy, current, archived, is_lost));
        match &copy.path {
            Some(file) if is_needless => merged.needless_copies.push(file.clone()),
            _ => {
                merged.notes.push(format!(
                    "the archive's {} is the unused disk {}",
                    copy.key, copy.name
                ));
                unused.insert(&copy.name);
            }
        }
    }

    let unused = unused.difference(&attached).enumerate();
    lines.extend(unused.map(|(number, name)| format!("unused{number}: {name}")));

    if keeps_snapshots {
        lines.push(String::new());
        lines.extend(snapshot_lines(text).map(str::to_owned));
    }

    merged.text = lines.join("\n") + "\n";
    merged
}

/// Whether the VM has snapshots, and has lost neither a disk nor the memory that they have saved.
fn has_intact_snapshots(guest: &GuestConfig, is_lost: &dyn Fn(&Volume) -> bool) -> bool {
    let mut needed = guest
        .volumes
        .iter()
        .filter(|volume| volume.key != hibernation::MEMORY_KEY)
        .chain(&guest.snapshot_volumes)
        .filter(|volume| volume.role == VolumeRole::Disk);
    guest.has_snapshots && !needed.any(is_lost)
}

/// Is `copy` the archive's version of a disk that the guest still has?
fn duplicates_current_disk(
    copy: &Volume,
    current: &GuestConfig,
    archived: &GuestConfig,
    is_lost: &dyn Fn(&Volume) -> bool,
) -> bool {
    let Some(original) = disk_at(archived, &copy.key) else {
        return false;
    };

    // A volume that the restore has not replaced keeps its archived name, and is not ours to
    // delete.
    original.name != copy.name
        && current
            .volumes_with_role(VolumeRole::Disk)
            .any(|disk| disk.name == original.name && !is_lost(disk))
}

fn disk_at<'c>(guest: &'c GuestConfig, key: &str) -> Option<&'c Volume> {
    guest
        .volumes_with_role(VolumeRole::Disk)
        .find(|disk| disk.key == key)
}

fn disk_named<'c>(guest: &'c GuestConfig, name: &str) -> Option<&'c Volume> {
    guest
        .volumes_with_role(VolumeRole::Disk)
        .find(|disk| disk.name == name)
}

/// The restored copy of `disk`, which may have been given another key or another storage since the
/// backup.
fn restored_copy_of<'r>(
    disk: &Volume,
    current: &GuestConfig,
    archived: Option<&GuestConfig>,
    restored: &'r GuestConfig,
) -> Option<&'r Volume> {
    let Some(archived) = archived else {
        return disk_at(restored, &disk.key);
    };
    if let Some(original) = disk_named(archived, &disk.name) {
        return disk_at(restored, &original.key);
    }

    // The disk has a new name. The archived disk with its key is its predecessor, unless that is
    // attached elsewhere now.
    let predecessor = disk_at(archived, &disk.key)?;
    if disk_named(current, &predecessor.name).is_some() {
        return None;
    }
    disk_at(restored, &disk.key)
}

/// The value of a drive with the options of `disk`, and the volume, format and size of `copy`.
pub(super) fn drive_with_copy(disk: &Volume, copy: &Volume) -> String {
    let own = disk.options.iter().filter(|it| !describes_image(it));
    let of_copy = copy.options.iter().filter(|it| describes_image(it));
    let mut parts = vec![copy.name.as_str()];
    parts.extend(own.chain(of_copy).map(String::as_str));
    parts.join(",")
}

pub(super) fn describes_image(option: &str) -> bool {
    option.starts_with("format=") || option.starts_with("size=")
}

/// A container's `current` configuration with the directories of the `restored` one.
pub(crate) fn merge_container(current: &str, restored: &str) -> String {
    let is_directory =
        |line: &&str| line.starts_with("VE_PRIVATE=") || line.starts_with("VE_ROOT=");
    let mut lines: Vec<&str> = current.lines().filter(|line| !is_directory(line)).collect();
    lines.extend(restored.lines().filter(is_directory));
    lines.join("\n") + "\n"
}

/// An LXC container's `current` configuration with the volumes of the `restored` one. Its snapshots
/// were on the lost volumes, and are left out.
pub(crate) fn merge_lxc(current: &str, restored: &str) -> String {
    let has_key = |line: &str, names: &[&str]| {
        parse_setting_line(line)
            .is_some_and(|(key, _)| names.contains(&key.trim_end_matches(char::is_numeric)))
    };
    // The owners of the restored files depend on `unprivileged`, and their volumes on `template`.
    let is_from_archive =
        |line: &&str| has_key(line, &["rootfs", "mp", "unprivileged", "template"]);
    let is_obsolete = |line: &&str| line.is_empty() || has_key(line, &["unused", "parent", "lock"]);

    let mut lines: Vec<&str> = current_lines(current)
        .filter(|line| !is_from_archive(line) && !is_obsolete(line))
        .collect();
    lines.extend(current_lines(restored).filter(is_from_archive));
    lines.join("\n") + "\n"
}

/// A note for each mount point of an LXC container whose files are not in the `restored` one.
pub(crate) fn mount_points_without_data(
    current: &GuestConfig,
    restored: &GuestConfig,
) -> Vec<String> {
    let asks_for_backup = |option: &String| option.strip_prefix("backup=").is_some_and(is_true);
    let mut notes = Vec::new();
    for Volume { key, name, .. } in &current.volumes {
        if !key.starts_with("mp") {
            continue;
        }
        let outcome = match disk_at(restored, key) {
            None => "is detached",
            // Unlike a VM's disk, a mount point is backed up only on request.
            Some(copy) if !copy.options.iter().any(asks_for_backup) => "is empty",
            Some(_) => continue,
        };
        notes.push(format!(
            "{key} ({name}) is NOT IN THE ARCHIVE, and {outcome}"
        ));
    }
    notes
}

/// The `text` of a VM's configuration with these CD drives empty. Its snapshots are unchanged.
pub(crate) fn eject(text: &str, drives: &[&Volume]) -> String {
    let current_count = current_lines(text).count();
    let mut lines = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let key = parse_setting_line(line).map(|(key, _)| key);
        match drives
            .iter()
            .find(|drive| number < current_count && key == Some(&drive.key))
        {
            Some(drive) => lines.push(format!("{}: none,media=cdrom", drive.key)),
            None => lines.push(line.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_stays_one_if_the_restore_has_made_base_images() {
        let parse =
            |text| GuestConfig::parse(cias_platform::guests::GuestKind::Vm, 9, text, &[].into());
        let current = "scsi0: local-lvm:base-9-disk-1\ntemplate: 1\n";
        for restored in [
            "scsi0: local-lvm:base-9-disk-0\ntemplate: 1\n",
            "scsi0: local-lvm:vm-9-disk-0\n",
        ] {
            let merged = merge_vm(
                current,
                &parse(current),
                None,
                &parse(restored),
                &Volume::is_local,
            );
            assert_eq!(merged.text, restored);
        }
    }

    #[test]
    fn a_hibernated_vm_does_not_resume_on_an_older_disk() {
        let parse =
            |text| GuestConfig::parse(cias_platform::guests::GuestKind::Vm, 9, text, &[].into());
        let current = "lock: suspended\nrunningcpu: kvm64\nrunningmachine: pc-i440fx-10.0+pve0\n\
                       scsi0: local-lvm:vm-9-disk-1\nvmstate: a_mfs:9/vm-9-state-suspend.raw\n";
        let restored = "scsi0: local-lvm:vm-9-disk-0\n";
        let is_lost = |volume: &Volume| volume.key == "scsi0";

        let merged = merge_vm(current, &parse(current), None, &parse(restored), &is_lost);

        assert_eq!(merged.text, restored);
        assert!(merged.notes[0].contains("a_mfs:9/vm-9-state-suspend.raw"));
        assert_eq!(merged.needless_copies, [""; 0]);
    }

    #[test]
    fn a_vm_that_has_lost_only_its_saved_memory_keeps_its_snapshots() {
        let parse =
            |text| GuestConfig::parse(cias_platform::guests::GuestKind::Vm, 9, text, &[].into());
        let settings = "parent: before\nscsi0: a_mfs:9/0.qcow2\n";
        let snapshot = "[before]\nscsi0: a_mfs:9/0.qcow2\nvmstate: a_mfs:9/before.raw\n";
        let text = format!("lock: suspended\n{settings}vmstate: local:9/state.raw\n\n{snapshot}");
        let restored = parse("scsi0: a_mfs:9/1.qcow2\n");
        let after_losing =
            |name| merge_vm(&text, &parse(&text), None, &restored, &|it| it.name == name).text;

        assert_eq!(
            after_losing("local:9/state.raw"),
            format!("{settings}unused0: a_mfs:9/1.qcow2\n\n{snapshot}")
        );
        assert!(!after_losing("a_mfs:9/before.raw").contains("before"));
        assert_eq!(after_losing("a_mfs:9/0.qcow2"), "scsi0: a_mfs:9/1.qcow2\n");
    }

    #[test]
    fn a_restored_lxc_container_keeps_its_settings_and_loses_its_snapshots() {
        let current = "hostname: web\nmemory: 2048\nlock: backup\nparent: before\nrootfs: local-lvm:vm-110-disk-7\n\
                       unused0: local-lvm:vm-110-disk-1\n\n[before]\nrootfs: local-lvm:vm-110-disk-7\n";
        let restored =
            "hostname: web\nmemory: 512\nrootfs: local-lvm:vm-110-disk-0\nunprivileged: 1\n";
        assert_eq!(
            merge_lxc(current, restored),
            "hostname: web\nmemory: 2048\nrootfs: local-lvm:vm-110-disk-0\nunprivileged: 1\n"
        );
    }
}
