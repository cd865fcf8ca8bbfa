//! Tells which of this node's disks the guests and storages name.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_machine::data_disks::FormatRecord;
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::Signature;
use cias_platform::disk_claims::{self, DeviceName, DiskClaim};
use cias_state::carried_over::{CARRY_OVER_FILE, read_carried_over};

/// The disks that are named, each with the reason to refuse it.
pub(super) fn claimed_disks(root: &Sysroot, disks: &[Disk]) -> Result<BTreeMap<PathBuf, String>> {
    Ok(match_claims(root, &disk_claims::read(root)?, disks))
}

/// The same for the storages that this server had before `cias setup`. A join replaces those by the
/// cluster's, although their data are still there. The plan of that command has checked the
/// `confirmed` disks against those storages, so they do not depend on the record.
pub(super) fn claimed_before_adoption(
    root: &Sysroot,
    disks: &[Disk],
    confirmed: &[FormatRecord],
) -> BTreeMap<PathBuf, String> {
    let error = match read_former_claims(root) {
        Ok(claims) => return match_claims(root, &claims, disks),
        Err(error) => error,
    };

    let refuse = |disk: &Disk| {
        let reason = format!(
            "a storage from before `cias setup` may name it ({error:#}); if none does, run \
             `cias disk add {}`",
            disk.path.display()
        );
        (disk.path.clone(), reason)
    };
    let is_in_doubt = |disk: &&Disk| !confirmed.iter().any(|record| record.matches(disk));
    disks.iter().filter(is_in_doubt).map(refuse).collect()
}

fn read_former_claims(root: &Sysroot) -> Result<Vec<DiskClaim>> {
    if !root.try_exists(CARRY_OVER_FILE)? {
        return Ok(Vec::new());
    }

    let config = read_carried_over(root)?.files.remove("storage.cfg");
    let mut claims = disk_claims::storage_claims(&config.unwrap_or_default());
    for claim in &mut claims {
        claim.owner.push_str(" from before `cias setup`");
    }
    Ok(claims)
}

fn match_claims(root: &Sysroot, claims: &[DiskClaim], disks: &[Disk]) -> BTreeMap<PathBuf, String> {
    let mut claimed = BTreeMap::new();
    for disk in disks {
        let reason = claims.iter().find_map(|claim| {
            let what = describe_match(root, &claim.device, disk)?;
            Some(format!("{} names {what}", claim.owner))
        });
        claimed.extend(reason.map(|reason| (disk.path.clone(), reason)));
    }
    claimed
}

/// What `device` is to `disk`, if they have to do with each other.
fn describe_match(root: &Sysroot, device: &DeviceName, disk: &Disk) -> Option<String> {
    match device {
        // Any other path may lie on a mount that hangs.
        DeviceName::Path(path) if !path.starts_with("/dev/") => None,
        DeviceName::Path(path) if root.path(path).exists() => disk
            .device_paths()
            .any(|node| is_same_device(root, path, node))
            .then(|| format!("it as {path}")),
        DeviceName::Path(path) => {
            may_appear_on(path, disk).then(|| format!("{path}, which is missing and may be on it"))
        }
        DeviceName::Number(number) => {
            let is_its_number = disk.device_numbers().contains(&number.as_str());
            is_its_number.then(|| format!("it as device {number}"))
        }
        DeviceName::Group(name) => disk
            .signatures()
            .any(|found| group_name(found) == Some(name))
            .then(|| format!("{name}, to which it belongs")),
        DeviceName::PciAddress(address) => {
            is_behind_controller(root, disk, address).then(|| format!("its controller {address}"))
        }
    }
}

/// Whether `path` is the device `node`, a link to it, or another node with its number.
pub(crate) fn is_same_device(root: &Sysroot, path: &str, node: &Path) -> bool {
    let node = root.path(&node.to_string_lossy());
    let (Ok(one), Ok(other)) = (root.path(path).metadata(), node.metadata()) else {
        return false;
    };
    if one.file_type().is_block_device() {
        return one.rdev() == other.rdev();
    }
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Whether the missing `path` may be a link that udev has yet to make for `disk`, or a volume of an
/// inactive array, group or pool on it.
fn may_appear_on(path: &str, disk: &Disk) -> bool {
    let link = path
        .rsplit_once("-part")
        .filter(|(_, number)| number.parse::<u32>().is_ok());
    let link = link.map_or(path, |(whole_disk, _)| whole_disk);
    let of_contents = disk
        .signatures()
        .flat_map(|found| [&found.uuid, &found.label]);
    let mut ids = of_contents.chain([&disk.serial, &disk.wwn]).flatten();
    ids.any(|id| link.ends_with(id)) || disk.signatures().any(Signature::is_member)
}

/// A ZFS pool's name is the label of its members.
fn group_name(found: &Signature) -> Option<&String> {
    match &found.group {
        Some(group) => Some(&group.name),
        None => found.label.as_ref().filter(|_| found.is_member()),
    }
}

fn is_behind_controller(root: &Sysroot, disk: &Disk, address: &str) -> bool {
    let device = format!("/sys/block/{}/device", disk.name.replace('/', "!"));
    // With native multipath, the device of an NVMe disk is a subsystem that links to controllers.
    let mut links = root.list_dir(&device);
    links.retain(|name| name.starts_with("nvme"));
    links.push(".".into());
    links
        .iter()
        .filter_map(|link| fs::canonicalize(root.path(&device).join(link)).ok())
        .any(|path| path.to_string_lossy().contains(&format!("/{address}")))
}
