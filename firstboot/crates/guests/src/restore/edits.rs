//! Finds what an administrator has changed in the configuration that an interrupted restore has left.
//! This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use cias_platform::guests::GuestKind;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::settings::{GuestSettings, current_lines, is_true, snapshot_lines};
use cias_platform::guests::volume::{Storages, Volume, VolumeRole};

use super::{hibernation, reattach};

/// The keys that a restore changes by itself, or that follow the restored volumes, without their
/// numbers.
const RESTORE_KEYS: &str =
    "lock meta parent unused vmgenid vmstate template unprivileged rootfs mp VE_PRIVATE VE_ROOT";

/// Proxmox VE numbers unused disks below this.
const MAX_UNUSED_DISKS: usize = 256;

/// The `current` configuration of a guest, with each change that has made `found` out of the
/// `archived` one. A disk that an edit displaces becomes an unused one.
pub(super) fn apply(kind: GuestKind, current: &str, archived: &str, found: &str) -> String {
    let [ours, before, mut after] = [current, archived, found].map(|it| lines_by_key(kind, it));
    // A restore turns the disks that were not backed up into comments.
    if let Some(notes) = after.get_mut("#") {
        notes.retain(|note| !archived.lines().any(|line| line == &note[1..]));
    }

    let mut edited = BTreeSet::new();
    let mut added = Vec::new();
    for key in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let [own, old, new] =
            [&ours, &before, &after].map(|it| it.get(key).map_or(&[][..], |it| it));
        if new == old || new == own || is_restores_own(key) {
            continue;
        }

        match [own, old, new].map(|lines| disk_in(kind, lines)) {
            [own_disk, Some(old_disk), Some(new_disk)] => {
                let is_edited = own_options(&old_disk) != own_options(&new_disk);
                let Some(own_disk) = own_disk.filter(|_| is_edited) else {
                    continue;
                };
                let drive = reattach::drive_with_copy(&new_disk, &own_disk);
                added.push(format!("{key}: {drive}"));
            }
            [_, Some(old_disk), None] if new.is_empty() && is_left_out(&old_disk) => continue,
            [own_disk, ..] => {
                added.extend(new.iter().map(ToString::to_string));
                let number = MAX_UNUSED_DISKS + edited.len();
                added.extend(own_disk.map(|disk| format!("unused{number}: {}", disk.name)));
            }
        }
        edited.insert(key.clone());
    }

    let is_kept = |line: &&str| key_of(kind, line).is_none_or(|key| !edited.contains(&key));
    let mut lines: Vec<&str> = current_lines(current).filter(is_kept).collect();
    lines.extend(
        added
            .iter()
            .map(String::as_str)
            .chain(snapshot_lines(current)),
    );
    lines.join("\n") + "\n"
}

fn is_restores_own(key: &str) -> bool {
    let name = key.trim_end_matches(char::is_numeric);
    RESTORE_KEYS.split(' ').any(|own| own == name) || hibernation::OTHER_KEYS.contains(&key)
}

/// A guest's notes are comments, which get the key `#`. vzdump's own comments have none.
fn key_of(kind: GuestKind, line: &str) -> Option<String> {
    if line.starts_with('#') {
        let is_vzdumps = line.starts_with("#qmdump#") || line.starts_with("#vzdump#");
        return (!is_vzdumps).then(|| "#".to_owned());
    }
    let settings = GuestSettings::parse(kind, line);
    settings.entries().next().map(|(key, _)| key.to_owned())
}

fn lines_by_key(kind: GuestKind, text: &str) -> BTreeMap<String, Vec<&str>> {
    let mut lines = BTreeMap::<_, Vec<_>>::new();
    for line in current_lines(text) {
        if let Some(key) = key_of(kind, line) {
            lines.entry(key).or_default().push(line);
        }
    }
    lines
}

/// The VM's disk or cloud-init image that `lines` attach, if any.
fn disk_in(kind: GuestKind, lines: &[&str]) -> Option<Volume> {
    let guest = GuestConfig::parse(kind, 0, &lines.join("\n"), &Storages::new());
    let volume = guest.volumes.into_iter().next()?;
    (kind == GuestKind::Vm && volume.role != VolumeRole::Cd).then_some(volume)
}

/// The options of a drive that a restore keeps, in whatever order.
fn own_options(disk: &Volume) -> BTreeSet<&String> {
    let options = disk.options.iter();
    options
        .filter(|it| !reattach::describes_image(it))
        .collect()
}

fn is_left_out(disk: &Volume) -> bool {
    let mut values = disk
        .options
        .iter()
        .filter_map(|it| it.strip_prefix("backup="));
    values.any(|value| !is_true(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_restore_changes_by_itself_is_no_edit() {
        let current = "#new\nide2: a:vm-9-cloudinit,media=cdrom\nparent: s\nscsi0: a:9/0.qcow2,ssd=1\n\
                       scsi1: a:9/1.raw,backup=0\nvmgenid: 1\n\n[s]\nmemory: 32\n";
        let archived = "#old\nide2: a:vm-9-cloudinit,media=cdrom\nlock: backup\nparent: r\n\
                        scsi0: a:9/0.qcow2,size=1G,discard=on,cache=none,format=qcow2\n\
                        scsi1: a:9/1.raw,backup=0\nvmgenid: 1\n#qmdump#map:scsi0:drive-scsi0:a:qcow2:\n";
        let found = "#old\nide2: b:vm-9-cloudinit,media=cdrom\nscsi0: a:9/2.raw,cache=none,discard=on,size=1024M\n\
                     #scsi1: a:9/1.raw,backup=0\nunused0: a:9/0.qcow2\nvmgenid: 2\n";
        assert_eq!(apply(GuestKind::Vm, current, archived, found), current);
    }

    #[test]
    fn the_edits_of_containers_are_kept() {
        for (kind, [current, archived, found], wanted) in [
            (
                GuestKind::Lxc,
                [
                    "cores: 4\nlxc.cap.drop: a\nrootfs: a:1\n",
                    "cores: 1\nlxc.cap.drop: a\nrootfs: a:1\n",
                    "cores: 1\nlxc.cap.drop: a\nlxc.cap.drop: b\nrootfs: a:2\n",
                ],
                "cores: 4\nrootfs: a:1\nlxc.cap.drop: a\nlxc.cap.drop: b\n",
            ),
            (
                GuestKind::OpenVz,
                [
                    "CPUS=\"4\"\nONBOOT=\"yes\"\nVE_ROOT=\"/a\"\n",
                    "CPUS=\"1\"\nONBOOT=\"yes\"\nVE_ROOT=\"/a\"\n",
                    "CPUS=\"1\"\nONBOOT=\"no\"\nVE_ROOT=\"/b\"\n",
                ],
                "CPUS=\"4\"\nVE_ROOT=\"/a\"\nONBOOT=\"no\"\n",
            ),
        ] {
            assert_eq!(apply(kind, current, archived, found), wanted);
        }
    }
}
