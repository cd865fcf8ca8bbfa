//! Whether a disk may be overwritten, and what kind of disk it is.

use super::candidates;
use super::image::Iso;
use crate::quote;
use cias_firstboot::facts::disks::Disk;
use cias_firstboot::facts::signatures::{Kind as Signed, Signature};
use cias_firstboot::host::system::Sysroot;
use cias_firstboot::install::preinstall::writers;
use serde::Serialize;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// A program that has a disk open for so long is at work on it.
const PASSING: Duration = Duration::from_secs(2);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(50);

/// How a disk is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A USB stick, or a card in a USB reader.
    Stick,
    /// An SD card.
    Card,
    /// Anything else, such as a disk in a USB case, which may hold somebody's backups.
    Fixed,
}

/// Why a disk can't take the ISO, whatever a user says; nothing if it can.
pub fn reason(root: &Sysroot, disk: &Disk, iso: &Iso) -> Option<String> {
    let numbers: Vec<&str> = disk
        .partitions
        .iter()
        .map(|part| part.number.as_str())
        .chain([disk.number.as_str()])
        .collect();
    // Whoever unmounted a disk to overwrite it would lose sight of the ISO on it.
    let is_source = !disk.system && carries(root, disk, &numbers, &iso.path);
    let carried = is_source.then(|| format!("{} is on it", iso.shown()));
    carried
        .or_else(|| refusal(disk, iso.bytes()))
        .or_else(|| used(root, &numbers))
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
    let whole = (&disk.path, &disk.contents);
    let all = disk
        .partitions
        .iter()
        .map(|part| (&part.path, &part.contents))
        .chain([whole]);
    // An encrypted disk belongs to nothing else, so its owner may give it away.
    let is_part = |found: &&Signature| found.is_member() && found.kind != Signed::Luks;
    let member = all
        .into_iter()
        .find_map(|(path, contents)| Some((path, contents.signatures().iter().find(is_part)?)));
    member.map(|(path, found)| {
        let path = quote::path(path);
        format!(
            "{path} is a part of something larger ({found}); if nobody needs that, run `wipefs --all {path}`"
        )
    })
}

/// Is the file or drive `iso` on a disk, or the file that a loop device shows as one? `numbers` are those
/// of the disk and its partitions.
fn carries(root: &Sysroot, disk: &Disk, numbers: &[&str], iso: &Path) -> bool {
    let Ok(iso) = std::fs::metadata(iso) else {
        return false;
    };
    let device = if iso.file_type().is_block_device() {
        iso.rdev()
    } else {
        iso.dev()
    };
    let shown = backing(root, &disk.name).and_then(|path| std::fs::metadata(path).ok());
    numbers.contains(&candidates::text(device).as_str())
        || shown.is_some_and(|shown| (shown.dev(), shown.ino()) == (iso.dev(), iso.ino()))
}

/// What uses a disk without a claim that its facts show.
fn used(root: &Sysroot, numbers: &[&str]) -> Option<String> {
    let is_below = |name: &String| {
        let found = backing(root, name).and_then(|path| std::fs::metadata(path).ok());
        found.is_some_and(|found| {
            found.file_type().is_block_device()
                && numbers.contains(&candidates::text(found.rdev()).as_str())
        })
    };
    if let Some(name) = root.names("/sys/block").iter().find(|name| is_below(name)) {
        return Some(format!(
            "/dev/{name} is built on it; run `losetup --detach /dev/{name}` first"
        ));
    }
    let writers = lasting(|| writers::find(root, numbers));
    (!writers.is_empty()).then(|| {
        format!(
            "{} has it open for writing; end that first",
            writers.join(", ")
        )
    })
}

/// Programs that still have a disk open after a while. Tools that look at all disks have each open for a moment.
fn lasting(find: impl Fn() -> Vec<String>) -> Vec<String> {
    let begin = Instant::now();
    loop {
        let found = find();
        if found.is_empty() || begin.elapsed() >= PASSING {
            return found;
        }
        thread::sleep(PAUSE);
    }
}

/// What a loop device shows as a disk.
fn backing(root: &Sysroot, name: &str) -> Option<String> {
    root.attribute(&format!("/sys/block/{name}/loop/backing_file"))
}

/// How a disk is attached. A stick says that its medium can be taken out; a disk in a USB case does not.
pub fn kind(root: &Sysroot, disk: &Disk) -> Kind {
    let name = disk.name.replace('/', "!");
    let says = |attribute: &str, value: &str| {
        root.attribute(&format!("/sys/block/{name}/{attribute}"))
            .as_deref()
            == Some(value)
    };
    let place = std::fs::canonicalize(root.path(&format!("/sys/block/{name}"))).unwrap_or_default();
    let is_usb = |part: &str| {
        part.strip_prefix("usb")
            .is_some_and(|rest| rest.parse::<u32>().is_ok())
    };
    let is_on_usb = place.iter().any(|part| part.to_str().is_some_and(is_usb));
    match () {
        () if is_on_usb && says("removable", "1") => Kind::Stick,
        () if says("device/type", "SD") => Kind::Card,
        () => Kind::Fixed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_firstboot::facts::disks::{Contents, Partition};
    use cias_firstboot::facts::signatures::scan;
    use std::fs;
    use std::io::Cursor;
    use std::os::unix::fs::symlink;

    /// A stick that nothing uses.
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

    /// Gives the stick one partition, with `mark` at its beginning.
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
            let folder = tempfile::tempdir().unwrap();
            let device = folder
                .path()
                .join("sys/devices")
                .join(place)
                .join("block/sdb");
            for (name, text) in attributes {
                fs::create_dir_all(device.join(name).parent().unwrap()).unwrap();
                fs::write(device.join(name), text).unwrap();
            }
            fs::create_dir_all(folder.path().join("sys/block")).unwrap();
            symlink(&device, folder.path().join("sys/block/sdb")).unwrap();
            assert_eq!(
                kind(&Sysroot::new(folder.path()), &stick()),
                wanted,
                "{place} {attributes:?}"
            );
        }
    }
}
