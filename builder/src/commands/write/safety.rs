//! Whether a disk may be overwritten, and what kind of disk it is.

use std::fs::Metadata;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_host::wait::Wait;
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::{Signature, SignatureKind};
use cias_machine::install::preinstall::writers;
use rustix::fs::{major, minor};
use serde::Serialize;

use super::image::HybridIso;
use crate::io::quote;

/// A program that keeps a disk open this long is really using it.
const WRITER_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// How a disk is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DiskAttachment {
    /// A USB drive, or a card in a USB reader.
    #[serde(rename = "stick")]
    UsbFlash,
    /// An SD card.
    #[serde(rename = "card")]
    SdCard,
    /// Anything else, such as a disk in a USB case, which may hold somebody's backups.
    Fixed,
}

/// Why a disk can't take the ISO, whatever the user says; `None` if it can.
pub(crate) fn refusal_reason(
    runner: &dyn Runner,
    root: &Sysroot,
    disk: &Disk,
    iso: &HybridIso,
) -> Result<Option<String>> {
    let numbers: Vec<&str> = disk
        .partitions
        .iter()
        .map(|part| part.device_number.as_str())
        .chain([disk.device_number.as_str()])
        .collect();

    // This reason comes before "it is mounted": unmounting the disk would make the ISO unreachable.
    if !disk.system && holds_iso(root, disk, &numbers, &iso.path) {
        return Ok(Some(format!("{} is on it", iso.display_path())));
    }
    if let Some(reason) = refusal_from_facts(disk, iso.size()) {
        return Ok(Some(reason));
    }
    hidden_user(runner, root, &numbers)
}

/// What the facts about a disk say against an ISO of `bytes` bytes.
fn refusal_from_facts(disk: &Disk, bytes: u64) -> Option<String> {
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
        |signature: &&Signature| signature.is_member() && signature.kind != SignatureKind::Luks;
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
fn holds_iso(root: &Sysroot, disk: &Disk, numbers: &[&str], iso: &Path) -> bool {
    let Ok(iso) = std::fs::metadata(iso) else {
        return false;
    };
    let device = if iso.file_type().is_block_device() {
        iso.rdev()
    } else {
        iso.dev()
    };
    let backing_file = backing_file(root, &disk.name);
    numbers.contains(&format_device_number(device).as_str())
        || backing_file.is_some_and(|backing_file| {
            (backing_file.dev(), backing_file.ino()) == (iso.dev(), iso.ino())
        })
}

/// Describes a user of the disk that its facts do not show: a loop device, or a program that writes
/// to it.
fn hidden_user(runner: &dyn Runner, root: &Sysroot, numbers: &[&str]) -> Result<Option<String>> {
    let is_below = |name: &String| {
        backing_file(root, name).is_some_and(|found| {
            found.file_type().is_block_device()
                && numbers.contains(&format_device_number(found.rdev()).as_str())
        })
    };
    if let Some(name) = root.list_dir("/sys/block").into_iter().find(is_below) {
        return Ok(Some(format!(
            "/dev/{name} is built on it; run `losetup --detach /dev/{name}` first"
        )));
    }

    let writers = persistent_writers(runner, root, numbers)?;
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
fn persistent_writers(
    runner: &dyn Runner,
    root: &Sysroot,
    numbers: &[&str],
) -> Result<Vec<String>> {
    let mut programs = Vec::new();
    Wait::fast(runner, WRITER_GRACE_PERIOD).until(|| {
        programs = writers::find_writers(root, numbers);
        Ok(programs.is_empty())
    })?;
    Ok(programs)
}

/// A device's number as the kernel writes it.
pub(crate) fn format_device_number(device: u64) -> String {
    format!("{}:{}", major(device), minor(device))
}

/// The backing file of a loop device.
fn backing_file(root: &Sysroot, name: &str) -> Option<Metadata> {
    let path = root.read_trimmed(&format!("/sys/block/{name}/loop/backing_file"))?;
    std::fs::metadata(path).ok()
}

/// How a disk is attached. A USB flash drive reports that it is removable; a disk in a USB case
/// does not.
pub(crate) fn attachment(root: &Sysroot, disk: &Disk) -> DiskAttachment {
    let name = disk.name.replace('/', "!");
    let has_attribute = |attribute: &str, value: &str| {
        root.read_trimmed(&format!("/sys/block/{name}/{attribute}"))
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
        DiskAttachment::UsbFlash
    } else if has_attribute("device/type", "SD") {
        DiskAttachment::SdCard
    } else {
        DiskAttachment::Fixed
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Cursor;
    use std::os::unix::fs::symlink;

    use cias_machine::facts::disks::{DiskSignatures, Partition};
    use cias_machine::facts::signatures::scan;

    use super::*;

    /// A USB drive that nothing uses.
    fn usb_drive() -> Disk {
        Disk {
            name: "sdb".into(),
            path: "/dev/sdb".into(),
            device_number: "8:16".into(),
            size: 1 << 30,
            sector_size: 512,
            serial: None,
            scsi_serial: None,
            id_serial: None,
            wwn: None,
            udev_error: None,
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
            sibling_disks: Vec::new(),
            partitions: Vec::new(),
            contents: DiskSignatures::Read(Vec::new()),
        }
    }

    /// Gives the USB drive one partition, with `mark` at its beginning.
    fn holding(disk: &mut Disk, mark: &[u8]) {
        let mut bytes = vec![0; 1 << 20];
        bytes[..mark.len()].copy_from_slice(mark);
        let contents = DiskSignatures::Read(scan(&mut Cursor::new(bytes), 1 << 20).unwrap());
        let name = "sdb1".into();
        let path = "/dev/sdb1".into();
        let number = "8:17".into();
        disk.partitions.push(Partition {
            name,
            path,
            device_number: number,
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
                |disk| disk.mounts = vec!["/media/my drive".into()],
                Some("`umount '/media/my drive'`"),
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
            let mut disk = usb_drive();
            change(&mut disk);
            let found = refusal_from_facts(&disk, 100);
            let fits = match (&found, wanted) {
                (Some(found), Some(wanted)) => found.contains(wanted),
                (found, wanted) => found.is_none() && wanted.is_none(),
            };
            assert!(fits, "{found:?}, wanted {wanted:?}");
        }
    }

    #[test]
    fn flash_drives_and_sd_cards_differ_from_fixed_disks() {
        for (place, attributes, wanted) in [
            (
                "pci/usb1/1-2/host4",
                [("removable", "1"), ("device/type", "0")],
                DiskAttachment::UsbFlash,
            ),
            (
                "pci/usb1/1-2/host4",
                [("removable", "0"), ("device/type", "0")],
                DiskAttachment::Fixed,
            ),
            (
                "pci/ata2/host4",
                [("removable", "1"), ("device/type", "0")],
                DiskAttachment::Fixed,
            ),
            (
                "pci/mmc0",
                [("removable", "0"), ("device/type", "SD")],
                DiskAttachment::SdCard,
            ),
            (
                "pci/mmc0",
                [("removable", "0"), ("device/type", "MMC")],
                DiskAttachment::Fixed,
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
                attachment(&Sysroot::new(directory.path()), &usb_drive()),
                wanted,
                "{place} {attributes:?}"
            );
        }
    }
}
