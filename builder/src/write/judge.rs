//! Whether a disk may be overwritten, and what kind of disk it is.

use super::candidates;
use super::image::Iso;
use crate::quote;
use anyhow::Result;
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_host::wait::Wait;
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::{Kind as Signed, Signature};
use cias_machine::install::preinstall::writers;
use serde::Serialize;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

/// A program that keeps a disk open this long is really using it.
const PASSING: Duration = Duration::from_secs(2);

/// How a disk is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A USB drive, or a card in a USB reader.
    Stick,
    /// An SD card.
    Card,
    /// Anything else, such as a disk in a USB case, which may hold somebody's backups.
    Fixed,
}

/// Why a disk can't take the ISO, whatever the user says; `None` if it can.
pub fn reason(
    runner: &dyn Runner,
    root: &Sysroot,
    disk: &Disk,
    iso: &Iso,
) -> Result<Option<String>> {
    let numbers: Vec<&str> = disk
        .partitions
        .iter()
        .map(|part| part.number.as_str())
        .chain([disk.number.as_str()])
        .collect();

    // This reason comes before "it is mounted": unmounting the disk would make the ISO unreachable.
    if !disk.system && carries(root, disk, &numbers, &iso.path) {
        return Ok(Some(format!("{} is on it", iso.shown())));
    }
    if let Some(reason) = refusal(disk, iso.bytes()) {
        return Ok(Some(reason));
    }
    used(runner, root, &numbers)
}

/// What the facts about a disk say against an ISO of `bytes` bytes.
fn refusal(disk: &Disk, bytes: u64) -> Option<String> {
    if disk.system {
        return Some("the system is on it".into());
    }
    if let Some(point) = disk.mounts.first() {
        return Some(format!(
            "it is mounted; run `umount {}` first",
            quote::path(Path::new(point))
        ));
    }
    if disk.swap {
        return Some("it holds swap space in use; end that by `swapoff` first".into());
    }

    if !disk.holders.is_empty() {
        return Some(format!(
            "{} is built on it; stop that first",
            disk.holders.join(", ")
        ));
    }
    if disk.read_only {
        return Some("it is read-only; look for a switch at its edge".into());
    }
    if disk.size < bytes {
        return Some(format!(
            "it is too small: it has {} bytes, wanted {bytes}",
            disk.size
        ));
    }

    // An encrypted disk belongs to nothing else, so its owner may overwrite it.
    let is_member =
        |signature: &&Signature| signature.is_member() && signature.kind != Signed::Luks;
    let partitions = disk
        .partitions
        .iter()
        .map(|partition| (&partition.path, &partition.contents));
    for (path, contents) in partitions.chain([(&disk.path, &disk.contents)]) {
        if let Some(signature) = contents.signatures().iter().find(is_member) {
            let path = quote::path(path);
            return Some(format!(
                "{path} is a part of something larger ({signature}); if nobody needs that, run \
                 `wipefs --all {path}`"
            ));
        }
    }
    None
}

/// Whether `iso` is on the disk, is the disk, or is the backing file of this loop device. `numbers`
/// are the device numbers of the disk and its partitions.
fn carries(root: &Sysroot, disk: &Disk, numbers: &[&str], iso: &Path) -> bool {
    let Ok(iso) = std::fs::metadata(iso) else {
        return false;
    };
    let device = if iso.file_type().is_block_device() {
        iso.rdev()
    } else {
        iso.dev()
    };
    let backing_file = backing(root, &disk.name).and_then(|path| std::fs::metadata(path).ok());
    numbers.contains(&candidates::text(device).as_str())
        || backing_file.is_some_and(|backing_file| {
            (backing_file.dev(), backing_file.ino()) == (iso.dev(), iso.ino())
        })
}

/// Describes a user of the disk that its facts do not show: a loop device, or a program that writes
/// to it.
fn used(runner: &dyn Runner, root: &Sysroot, numbers: &[&str]) -> Result<Option<String>> {
    let is_below = |name: &String| {
        let found = backing(root, name).and_then(|path| std::fs::metadata(path).ok());
        found.is_some_and(|found| {
            found.file_type().is_block_device()
                && numbers.contains(&candidates::text(found.rdev()).as_str())
        })
    };
    if let Some(name) = root.names("/sys/block").iter().find(|name| is_below(name)) {
        return Ok(Some(format!(
            "/dev/{name} is built on it; run `losetup --detach /dev/{name}` first"
        )));
    }

    let writers = lasting(runner, root, numbers)?;
    if writers.is_empty() {
        return Ok(None);
    }

    Ok(Some(format!(
        "{} has it open for writing; end that first",
        writers.join(", ")
    )))
}

/// The programs that still have a disk open after a while. Tools that scan all disks open each one
/// briefly.
fn lasting(runner: &dyn Runner, root: &Sysroot, numbers: &[&str]) -> Result<Vec<String>> {
    let mut programs = Vec::new();
    Wait::fast(runner, PASSING).until(|| {
        programs = writers::find(root, numbers);
        Ok(programs.is_empty())
    })?;
    Ok(programs)
}

/// The backing file of a loop device.
fn backing(root: &Sysroot, name: &str) -> Option<String> {
    root.attribute(&format!("/sys/block/{name}/loop/backing_file"))
}

/// How a disk is attached. A USB flash drive reports that it is removable; a disk in a USB case
/// does not.
pub fn kind(root: &Sysroot, disk: &Disk) -> Kind {
    let name = disk.name.replace('/', "!");
    let has_attribute = |attribute: &str, value: &str| {
        root.attribute(&format!("/sys/block/{name}/{attribute}"))
            .as_deref()
            == Some(value)
    };
    let sysfs_path =
        std::fs::canonicalize(root.path(&format!("/sys/block/{name}"))).unwrap_or_default();
    let is_usb = |part: &str| {
        part.strip_prefix("usb")
            .is_some_and(|rest| rest.parse::<u32>().is_ok())
    };
    let is_on_usb = sysfs_path
        .iter()
        .any(|part| part.to_str().is_some_and(is_usb));
    if is_on_usb && has_attribute("removable", "1") {
        Kind::Stick
    } else if has_attribute("device/type", "SD") {
        Kind::Card
    } else {
        Kind::Fixed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_machine::facts::disks::{Contents, Partition};
    use cias_machine::facts::signatures::scan;
    use std::fs;
    use std::io::Cursor;
    use std::os::unix::fs::symlink;

    /// A USB drive that nothing uses.
    fn stick() -> Disk {
        Disk {
            name: "sdb".into(),
            path: "/dev/sdb".into(),
            number: "8:16".into(),
            size: 1 << 30,
            serial: None,
            scsi_serial: None,
            wwn: None,
            unasked: None,
            model: None,
            rotational: false,
            removable: true,
            networked: false,
            read_only: false,
            system: false,
            boot_medium: false,
            mounts: Vec::new(),
            swap: false,
            holders: Vec::new(),
            together: Vec::new(),
            partitions: Vec::new(),
            contents: Contents::Read(Vec::new()),
        }
    }

    /// Gives the USB drive one partition, with `mark` at its beginning.
    fn holding(disk: &mut Disk, mark: &[u8]) {
        let mut bytes = vec![0; 1 << 20];
        bytes[..mark.len()].copy_from_slice(mark);
        let contents = Contents::Read(scan(&mut Cursor::new(bytes), 1 << 20).unwrap());
        let name = "sdb1".into();
        let path = "/dev/sdb1".into();
        let number = "8:17".into();
        disk.partitions.push(Partition {
            name,
            path,
            number,
            start: 1 << 20,
            size: 1 << 20,
            contents,
        });
    }

    #[test]
    fn what_is_in_use_or_a_part_of_something_is_refused_with_the_way_out() {
        type Change = fn(&mut Disk);
        let table: [(Change, Option<&str>); 10] = [
            (|_| (), None),
            (|disk| disk.boot_medium = true, None),
            (|disk| disk.system = true, Some("the system is on it")),
            (
                |disk| disk.mounts = vec!["/media/my stick".into()],
                Some("`umount '/media/my stick'`"),
            ),
            (|disk| disk.swap = true, Some("`swapoff`")),
            (
                |disk| disk.holders = vec!["dm-0".into(), "dm-1".into()],
                Some("dm-0, dm-1 is built on it"),
            ),
            (|disk| disk.read_only = true, Some("read-only")),
            (|disk| disk.size = 99, Some("it has 99 bytes, wanted 100")),
            (
                |disk| holding(disk, b"HM\x01\0"),
                Some("`wipefs --all /dev/sdb1`"),
            ),
            // An encrypted file system is nobody else's.
            (|disk| holding(disk, b"LUKS\xba\xbe"), None),
        ];
        for (change, wanted) in table {
            let mut disk = stick();
            change(&mut disk);
            let found = refusal(&disk, 100);
            let fits = match (&found, wanted) {
                (Some(found), Some(wanted)) => found.contains(wanted),
                (found, wanted) => found.is_none() && wanted.is_none(),
            };
            assert!(fits, "{found:?}, wanted {wanted:?}");
        }
    }

    #[test]
    fn a_stick_is_told_from_a_disk_in_a_usb_case_and_a_card_from_a_soldered_chip() {
        for (place, attributes, wanted) in [
            (
                "pci/usb1/1-2/host4",
                [("removable", "1"), ("device/type", "0")],
                Kind::Stick,
            ),
            (
                "pci/usb1/1-2/host4",
                [("removable", "0"), ("device/type", "0")],
                Kind::Fixed,
            ),
            (
                "pci/ata2/host4",
                [("removable", "1"), ("device/type", "0")],
                Kind::Fixed,
            ),
            (
                "pci/mmc0",
                [("removable", "0"), ("device/type", "SD")],
                Kind::Card,
            ),
            (
                "pci/mmc0",
                [("removable", "0"), ("device/type", "MMC")],
                Kind::Fixed,
            ),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let device = directory
                .path()
                .join("sys/devices")
                .join(place)
                .join("block/sdb");
            for (name, text) in attributes {
                fs::create_dir_all(device.join(name).parent().unwrap()).unwrap();
                fs::write(device.join(name), text).unwrap();
            }
            fs::create_dir_all(directory.path().join("sys/block")).unwrap();
            symlink(&device, directory.path().join("sys/block/sdb")).unwrap();
            assert_eq!(
                kind(&Sysroot::new(directory.path()), &stick()),
                wanted,
                "{place} {attributes:?}"
            );
        }
    }
}
