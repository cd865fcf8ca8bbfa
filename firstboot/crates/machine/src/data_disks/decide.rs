//! The truth table that decides what happens to one disk, as docs/dev/disks.md shows it. In doubt
//! it refuses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cias_platform::{Platform, capabilities};
use cias_site::zfs_pool::PoolLayout;
use cias_site::{self as site, DataFilesystem};

use super::pool::find_label;
use super::site_uuid::is_site_uuid;
use crate::facts::disks::{Disk, DiskSignatures, Partition, format_gigabytes};
use crate::facts::signatures::{Signature, SignatureKind};
use crate::install::preinstall::choose::glob_matches;
use crate::install::preinstall::preconditions::shared_group;

/// The start of our file systems' labels. The name below `/data` follows.
pub const DATA_LABEL_PREFIX: &str = "cias-";

/// The smallest disk that is worth a file system, in bytes.
pub const MIN_DATA_DISK_SIZE: u64 = 1 << 30;

/// The largest possible ext3 file system, in bytes: 2^32 blocks of 4 KiB.
pub const MAX_EXT3_SIZE: u64 = 1 << 44;

/// What may be overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WipePolicy {
    /// Not even a blank disk: each waits for `cias disk add`.
    OnRequest,
    /// Only disks without any data.
    Blank,
    /// File systems and unknown data, but no member of an array, group or pool.
    Foreign,
    /// As `Foreign`, plus members of inactive RAID arrays, volume groups and pools.
    All,
}

/// What the site, and the node's fstab, say about data disks.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent fact")]
pub struct DataDiskPolicy {
    /// Whether the site has data disks at all.
    pub is_enabled: bool,
    /// The file system for new disks.
    pub filesystem: DataFilesystem,
    /// Whether a disk that is too large for ext3 can get ext4.
    pub has_large_ext4: bool,
    pub zfs_pool: Option<PoolLayout>,
    pub wipe: WipePolicy,
    /// Whether a wiped disk counts as blank. On a running node, somebody has wiped it for a purpose.
    pub takes_wiped_disks: bool,
    /// The disks that may be data disks; empty means all.
    pub models: Vec<String>,
    /// The disks of a ZFS pool beside Ceph, which then gets the `models`.
    pub zfs_match: Vec<String>,
    /// The entry that was meant to spare this server's disks may have a typing error.
    pub lacks_entry: bool,
    /// The site's key, by which our file systems are known.
    pub key: String,
    /// UUIDs of the file systems that this node mounts below `/data`; they stay ours when the key
    /// changes.
    pub known_uuids: Vec<String>,
    /// What the node's fstab mounts elsewhere: device paths, `UUID=…` and `LABEL=…`.
    pub other_fstab_devices: Vec<String>,
    /// The disks that a guest or a storage names or may name, each with the reason to refuse it.
    pub claimed: BTreeMap<PathBuf, String>,
}

impl DataDiskPolicy {
    /// The site's policy. An unknown word, which the site file's check refuses, counts as `blank`.
    pub fn new(
        platform: Platform,
        disks: &site::DisksConfig,
        key: &str,
        known_uuids: Vec<String>,
        other_fstab_devices: Vec<String>,
    ) -> Self {
        let wipe = match disks.wipe.as_str() {
            "all" => WipePolicy::All,
            "foreign" => WipePolicy::Foreign,
            _ => WipePolicy::Blank,
        };
        Self {
            is_enabled: disks.enable,
            filesystem: disks.filesystem,
            has_large_ext4: capabilities::of_platform(platform).has_large_ext4,
            zfs_pool: disks.zfs_pool,
            wipe,
            takes_wiped_disks: true,
            models: disks.models.clone(),
            zfs_match: disks.zfs_match.clone(),
            lacks_entry: disks.lacks_entry,
            key: key.to_owned(),
            known_uuids,
            other_fstab_devices,
            claimed: BTreeMap::new(),
        }
    }

    /// The file system that `disk` has from us, if it is reused, or else gets.
    pub(super) fn filesystem_of(&self, disk: &Disk, verdict: &DiskVerdict) -> DataFilesystem {
        let is_ext4 = if matches!(verdict, DiskVerdict::Reuse { .. }) {
            disk.signatures()
                .any(|found| found.kind == SignatureKind::Ext4)
        } else {
            self.filesystem == DataFilesystem::Ext4 || disk.size > MAX_EXT3_SIZE
        };
        if is_ext4 {
            DataFilesystem::Ext4
        } else {
            DataFilesystem::Ext3
        }
    }

    /// The first field of the fstab line that uses the disk or one of its partitions, if any.
    fn fstab_entry_for(&self, disk: &Disk) -> Option<&String> {
        let same = |mine: &Option<String>, wanted: &str| {
            mine.as_deref()
                .is_some_and(|mine| mine.eq_ignore_ascii_case(wanted))
        };
        self.other_fstab_devices
            .iter()
            .find(|field| match field.split_once('=') {
                Some(("UUID", uuid)) => disk.signatures().any(|found| same(&found.uuid, uuid)),
                Some(("LABEL", label)) => disk
                    .signatures()
                    .any(|found| found.label.as_deref() == Some(label)),
                _ => disk.device_paths().any(|path| path == Path::new(field)),
            })
    }

    /// Why the site gives `disk` to no storage.
    fn mismatch(&self, disk: &Disk) -> Option<String> {
        let is_in = |list: &[String]| list.iter().any(|it| selects(it, disk));
        let is_data_disk = self.models.is_empty() || disk.is_system_volume() || is_in(&self.models);
        let model = disk.model.as_deref().unwrap_or_default();
        match (is_data_disk, is_in(&self.zfs_match)) {
            (true, true) => Some("it is in both disks.match and disks.zfs_match".to_owned()),
            (false, false) => Some(format!("disks.match does not name it (model {model:?})")),
            _ => None,
        }
    }

    /// Whether `disk` is the ZFS pool's to decide about. Beside Ceph, what a storage has written on a
    /// disk counts before the site's keys, which may have changed since. Only a pool's making is
    /// recorded as an interrupted format there.
    pub(super) fn is_for_pool(&self, disk: &Disk, was_interrupted: bool) -> bool {
        if self.zfs_match.is_empty() {
            return self.zfs_pool.is_some();
        }
        let is_named = self.zfs_match.iter().any(|it| selects(it, disk));
        !disk.carries_osd() && (was_interrupted || find_label(disk).is_some() || is_named)
    }
}

/// Whether `selector`, an item of `disks.match` or `disks.zfs_match`, names `disk`.
pub fn selects(selector: &str, disk: &Disk) -> bool {
    match selector.split_once('=') {
        Some(("serial", number)) => disk.serial.as_deref() == Some(number),
        Some(("type", "hdd")) => disk.rotational,
        Some(("type", "ssd")) => !disk.rotational,
        _ => glob_matches(selector, disk.model.as_deref().unwrap_or_default()),
    }
}

/// What happens to a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskVerdict {
    /// The disk gets a new file system.
    Format,
    /// The disk has one of our file systems, which is mounted as it is.
    Reuse { uuid: String, label: String },
    /// The disk is left alone, for this reason.
    Refuse(String),
    /// The disk is a system disk, which needs no message.
    System,
}

/// Decides about `disk`, one of `all`. `was_interrupted` means that a power cut ended its
/// formatting.
pub fn decide_disk(
    disk: &Disk,
    all: &[Disk],
    policy: &DataDiskPolicy,
    was_interrupted: bool,
) -> DiskVerdict {
    if disk.system {
        return DiskVerdict::System;
    }
    if !policy.is_enabled {
        return DiskVerdict::Refuse("disks.enable is false".into());
    }
    if let Some(reason) = unusable_reason(disk, all) {
        return DiskVerdict::Refuse(reason);
    }
    if let Some(verdict) = reuse_verdict(disk, policy, was_interrupted) {
        return verdict;
    }
    if let Some(reason) = format_obstacle(disk, all, policy) {
        return DiskVerdict::Refuse(reason);
    }

    let found: Vec<&Signature> = disk.signatures().collect();
    let is_blank = disk.is_blank_or_wiped() && (found.is_empty() || policy.takes_wiped_disks);
    let is_half_formatted = was_interrupted
        && found
            .iter()
            .all(|signature| is_mkfs_leftover(signature, disk, policy));
    if is_half_formatted || (is_blank && policy.wipe != WipePolicy::OnRequest) {
        return DiskVerdict::Format;
    }

    let description: Vec<String> = found.iter().map(ToString::to_string).collect();
    let description = if description.is_empty() {
        "partitions".to_owned()
    } else {
        description.join(", ")
    };
    let is_member = found.iter().any(|signature| signature.is_member());
    let path = disk.path.display();
    match (policy.wipe, is_member) {
        (WipePolicy::OnRequest, _) if is_blank => {
            DiskVerdict::Refuse(format!("it is blank, and waits for `cias disk add {path}`"))
        }
        (WipePolicy::OnRequest | WipePolicy::Blank, _) if disk.is_blank_or_wiped() => {
            DiskVerdict::Refuse(format!(
                "it was wiped, and waits for `cias disk add {path}`"
            ))
        }
        (WipePolicy::OnRequest, _) => DiskVerdict::Refuse(format!(
            "it is not blank ({description}); `cias disk add {path} --wipe` would overwrite it"
        )),
        (WipePolicy::All, _) | (WipePolicy::Foreign, false) => DiskVerdict::Format,
        (WipePolicy::Foreign, true) => DiskVerdict::Refuse(format!(
            "it belongs to something ({description}); disks.wipe = \"all\" would overwrite it"
        )),
        (WipePolicy::Blank, _) => {
            let needed_policy = if is_member { "all" } else { "foreign" };
            DiskVerdict::Refuse(format!(
                "it is not blank ({description}); disks.wipe = {needed_policy:?} would overwrite it"
            ))
        }
    }
}

/// Reasons to neither format nor mount a disk, whatever the policy is.
fn unusable_reason(disk: &Disk, all: &[Disk]) -> Option<String> {
    let others = || all.iter().filter(|other| other.path != disk.path);
    let is_same_disk = |other: &&Disk| other.may_be_same_disk(disk);
    let our_uuid = labelled_ext(disk).map(|(uuid, _)| uuid);
    let is_copy =
        |other: &&Disk| our_uuid.is_some() && labelled_ext(other).map(|(uuid, _)| uuid) == our_uuid;

    if disk.boot_medium {
        Some("it holds the install media, or carries an ISO image".into())
    } else if disk.removable {
        Some("it is removable or on USB".into())
    } else if disk.networked {
        Some("it is reached over iSCSI or Fibre Channel: other servers may use it".into())
    } else if disk.read_only {
        Some("it is read-only".into())
    } else if disk.swap {
        Some("it is in use as swap space".into())
    } else if !disk.holders.is_empty() {
        Some(format!("it is in use by {}", disk.holders.join(", ")))
    } else if let Some(point) = disk
        .mounts
        .iter()
        .find(|point| !point.starts_with("/data/"))
    {
        Some(format!("it is mounted at {point}"))
    } else if let DiskSignatures::Unreadable(why) = &disk.contents {
        Some(format!("it can't be read ({why}): replace it"))
    } else if let Some((path, why)) = disk.unreadable_partition() {
        Some(format!(
            "{} can't be read ({why}): replace the disk",
            path.display()
        ))
    } else if let Some(why) = &disk.udev_error {
        Some(format!(
            "udev says nothing about it ({why}), so it may be a second path to another disk"
        ))
    } else if let Some(other) = others().find(is_same_disk) {
        let other = other.path.display();
        Some(format!(
            "{other} has the same serial number or world wide name: they may be two paths to one disk"
        ))
    } else if let Some(other) = others().find(is_copy) {
        Some(format!(
            "{} carries the same file system: one is a copy of the other",
            other.path.display()
        ))
    } else if disk.size < MIN_DATA_DISK_SIZE {
        Some(format!(
            "it has {}, wanted at least {}",
            format_gigabytes(disk.size),
            format_gigabytes(MIN_DATA_DISK_SIZE)
        ))
    } else {
        None
    }
}

/// Reuses the disk if it carries one of our file systems.
fn reuse_verdict(
    disk: &Disk,
    policy: &DataDiskPolicy,
    was_interrupted: bool,
) -> Option<DiskVerdict> {
    let (uuid, label) = labelled_ext(disk)?;
    let is_in_fstab = policy.known_uuids.contains(uuid);

    // A file system gets into fstab only after mkfs has finished. Before that it may only look
    // complete, because its superblock can reach the disk before the data that it describes.
    if was_interrupted && !is_in_fstab && disk.mounts.is_empty() {
        return None;
    }
    if !is_in_fstab && !is_site_uuid(&policy.key, uuid) {
        return None;
    }
    Some(DiskVerdict::Reuse {
        uuid: uuid.clone(),
        label: label.clone(),
    })
}

/// Why a disk that is not ours must not be formatted, whatever is on it.
fn format_obstacle(disk: &Disk, all: &[Disk], policy: &DataDiskPolicy) -> Option<String> {
    if let Some(point) = disk.mounts.first() {
        Some(format!("it is mounted at {point}"))
    } else if let Some(field) = policy.fstab_entry_for(disk) {
        Some(format!("/etc/fstab has another use for it ({field})"))
    } else if let Some(reason) = policy.claimed.get(&disk.path) {
        Some(reason.clone())
    } else if policy.lacks_entry && !disk.is_system_volume() {
        // Only a first setup takes disks by itself, so a corrected entry is not enough.
        let remedy = if policy.is_for_pool(disk, false) {
            "make the pool under Disks > ZFS".to_owned()
        } else {
            format!("run `cias disk add {}`", disk.path.display())
        };
        Some(format!(
            "entries of nodes.machine choose data disks, and none matches this server: correct that, and on an installed node {remedy}"
        ))
    } else if let Some(reason) = policy.mismatch(disk) {
        Some(reason)
    } else if disk.size > MAX_EXT3_SIZE && !policy.has_large_ext4 {
        Some(format!(
            "it has {}, and {} takes at most {}",
            format_gigabytes(disk.size),
            policy.filesystem.name(),
            format_gigabytes(MAX_EXT3_SIZE)
        ))
    } else {
        // The cheaper test comes first: most disks share nothing.
        let other = all.iter().find(|other| {
            other.path != disk.path
                && share_a_group(disk, other)
                && is_left_alone(other, all, policy)
        })?;
        Some(format!(
            "it belongs together with {}, which stays as it is",
            other.path.display()
        ))
    }
}

fn share_a_group(disk: &Disk, other: &Disk) -> bool {
    disk.signatures().any(|mine| {
        other
            .signatures()
            .any(|theirs| shared_group(mine, theirs).is_some())
    })
}

fn is_left_alone(disk: &Disk, all: &[Disk], policy: &DataDiskPolicy) -> bool {
    disk.in_use()
        || unusable_reason(disk, all).is_some()
        || policy.mismatch(disk).is_some()
        || policy.claimed.contains_key(&disk.path)
}

/// Whether an interrupted mkfs may have left this: stray bytes, or our own file system. An
/// interrupted `zpool create` leaves a table with the partitions 1 and 9.
fn is_mkfs_leftover(found: &Signature, disk: &Disk, policy: &DataDiskPolicy) -> bool {
    let numbers = disk.partitions.iter().filter_map(Partition::number);
    let has_zfs_table = policy.zfs_pool.is_some() && numbers.eq([1, 9]);
    found.kind == SignatureKind::Unknown
        || (found.kind == SignatureKind::Gpt && has_zfs_table)
        || found
            .uuid
            .as_ref()
            .is_some_and(|uuid| is_site_uuid(&policy.key, uuid))
}

/// UUID and label of an ext3 or ext4 file system with a label like ours, if that is all that the
/// disk carries.
pub fn labelled_ext(disk: &Disk) -> Option<(&String, &String)> {
    match disk.contents.signatures() {
        [
            Signature {
                kind: SignatureKind::Ext3 | SignatureKind::Ext4,
                uuid: Some(uuid),
                label: Some(label),
                ..
            },
        ] if disk.partitions.is_empty() && label.starts_with(DATA_LABEL_PREFIX) => {
            Some((uuid, label))
        }
        _ => None,
    }
}
