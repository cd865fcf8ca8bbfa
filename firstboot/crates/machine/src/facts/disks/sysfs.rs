//! Reads disks from sysfs (kernel 2.6.32: no `diskseq`, no `wwid`, a serial number only for
//! virtio).

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::parallel;
use cias_host::system::Sysroot;
use cias_site::values::wwn_digits;
use nix::sys::stat::{major, minor};

use super::stack::DeviceStack;
use super::{Disk, DiskSignatures, DiskSource, Partition, STANDARD_SECTOR_SIZE, nvme};
use crate::facts::signatures::{self, SignatureKind};

/// SCSI device type of CD and DVD drives.
const SCSI_TYPE_CDROM: &str = "5";

/// How many disks are read at a time. Each reader needs 4 MiB for both ends of a disk. There are
/// enough of them that a dying disk, which may block its reader for minutes, does not hold up the
/// others.
const PARALLEL_READERS: usize = 24;

/// Reads the disks whose name `is_wanted`, and opens no other.
pub(super) fn read_disks(
    source: &DiskSource,
    stack: &DeviceStack,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Disk>> {
    let names: Vec<String> = stack
        .block_names()
        .filter(|name| is_wanted(name))
        .filter(|name| {
            source.extra_devices.iter().any(|extra| extra == name) || is_disk(source, name)
        })
        .map(ToOwned::to_owned)
        .collect();
    let read = parallel::parallel_map(&names, PARALLEL_READERS, |name| {
        read_disk(source, stack, name)
    });
    let mut disks = read.into_iter().collect::<Result<Vec<Disk>>>()?;

    // A removable drive without a size is empty, and is left out. A fixed disk only hides its size.
    disks.retain(|disk| disk.size > 0 || !disk.removable);
    disks.sort_by(|a, b| natural_order(&a.name).cmp(&natural_order(&b.name)));
    Ok(disks)
}

/// The size in bytes of the largest system disk. No disk is opened, since a dying one would block.
pub(crate) fn system_disk_size(root: &Sysroot) -> Result<Option<u64>> {
    let source = DiskSource {
        root: root.path("/"),
        udev: Box::new(|_| Ok(BTreeMap::new())),
        extra_devices: Vec::new(),
    };
    let stack = DeviceStack::read(&source)?;
    let mut largest = 0;
    for name in stack.block_names() {
        if is_disk(&source, name) && stack.usage(name).system {
            largest = largest.max(read_size(&source.resolve("/sys/block").join(name), name)?);
        }
    }
    Ok((largest > 0).then_some(largest))
}

/// Sorts `sdb` before `sdaa`, as the kernel counts with letters.
fn natural_order(name: &str) -> (usize, &str) {
    (name.len(), name)
}

/// RAM disks, loops, md and dm have no `device`. CD drives and floppies are not disks either,
/// nor are the hidden paths to a multipath `NVMe` disk, or the mapped volumes of guests.
pub(super) fn is_disk(source: &DiskSource, name: &str) -> bool {
    let base = source.resolve("/sys/block").join(name);
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    base.join("device").exists()
        && !["sr", "scd", "fd", "mtdblock", "rbd", "ublkb"].contains(&stem)
        && !name.contains("boot")
        && attribute(&base, "hidden").as_deref() != Some("1")
        && attribute(&base, "device/type").as_deref() != Some(SCSI_TYPE_CDROM)
        && !(name.starts_with("cciss!") && is_bare_controller(&base))
}

/// Whether the disk is reached over iSCSI, Fibre Channel or `NVMe` over fabrics.
pub(super) fn is_remote(source: &DiskSource, name: &str) -> bool {
    let base = source.resolve("/sys/block").join(name);
    Attachment::of_device(&base).networked || nvme::is_networked(&base)
}

/// The cciss driver shows a controller without volumes as a disk with no size and an id of all
/// zeroes (`cciss_add_controller_node` in the kernel's cciss.c, read). A volume has a real id.
fn is_bare_controller(base: &Path) -> bool {
    let number = attribute(base, "device/unique_id");
    attribute(base, "size").as_deref() == Some("0") && number.is_some_and(|number| is_zero(&number))
}

/// Why a disk without a size can't be used.
const NO_SIZE_REASON: &str = "it shows no size: its sectors may have 520 bytes, as those of disks from a storage array have (format \
                       it with 512), or it is broken";

/// The serial number and world wide name of the disk at `base`, whose udev properties are `udev`.
pub(super) fn serial_and_wwn(
    base: &Path,
    udev: &BTreeMap<String, String>,
) -> (Option<String>, Option<String>) {
    let property = |key: &str| udev.get(key).filter(|value| !value.is_empty()).cloned();
    // `ID_SCSI_SERIAL` is not the first choice: behind a RAID controller it is the controller's
    // number.
    let serial = attribute(base, "serial")
        .or_else(|| attribute(base, "device/serial"))
        .or_else(|| {
            ["ID_SERIAL_SHORT", "ID_SCSI_SERIAL", "ID_SERIAL"]
                .into_iter()
                .find_map(property)
        })
        .map(|serial| nvme::namespace_serial(base, serial));
    let wwn = ["ID_WWN_WITH_EXTENSION", "ID_WWN"]
        .into_iter()
        .filter_map(property)
        .find(|name| !is_zero(name));
    (serial, wwn)
}

pub(super) fn read_disk(source: &DiskSource, stack: &DeviceStack, name: &str) -> Result<Disk> {
    let base = source.resolve("/sys/block").join(name);
    let (udev, udev_error) = match (source.udev)(name) {
        Ok(udev) => (udev, None),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
        Err(error) => (BTreeMap::new(), Some(format!("{error:#}"))),
    };
    let property = |key: &str| udev.get(key).filter(|value| !value.is_empty()).cloned();

    let size = read_size(&base, name)?;
    let number = stack.device_number(name);
    let contents = if size == 0 {
        DiskSignatures::Unreadable(NO_SIZE_REASON.into())
    } else {
        read_signatures(source, name, &number, size)
    };

    let usage = stack.usage(name);
    let mut partitions = Vec::new();
    let mut read_only = has_flag(&base, "ro");
    for part in stack.partitions(name) {
        partitions.push(read_partition(source, stack, name, part)?);
        read_only |= has_flag(&base.join(part), "ro");
    }

    let on_partitions = partitions
        .iter()
        .flat_map(|part| part.contents.signatures());
    let labels: Vec<_> = contents.signatures().iter().chain(on_partitions).collect();
    let has_iso_image = labels.iter().any(|it| it.kind == SignatureKind::Iso9660);
    let is_in_root_pool = labels.iter().any(|it| stack.is_label_of_system(it));

    let attachment = Attachment::of_device(&base);
    let (serial, wwn) = serial_and_wwn(&base, &udev);
    Ok(Disk {
        name: name.replace('!', "/"),
        path: device_node(name),
        device_number: number,
        size,
        sector_size: attribute(&base, "queue/logical_block_size")
            .and_then(|bytes| bytes.parse().ok())
            .filter(|bytes| *bytes >= STANDARD_SECTOR_SIZE)
            .unwrap_or(STANDARD_SECTOR_SIZE),
        scsi_serial: property("ID_SCSI_SERIAL").filter(|other| Some(other) != serial.as_ref()),
        id_serial: property("ID_SERIAL"),
        serial,
        wwn,
        udev_error,
        model: attribute(&base, "device/model").or_else(|| property("ID_MODEL")),
        rotational: attribute(&base, "queue/rotational").as_deref() != Some("0"),
        removable: attachment.external || has_flag(&base, "removable"),
        networked: is_remote(source, name),
        read_only,
        system: usage.system || is_in_root_pool,
        boot_medium: usage.iso || has_iso_image,
        mounts: usage.mounts,
        swap: usage.swap,
        holders: usage.holders,
        sibling_disks: usage.sibling_disks,
        partitions,
        contents,
    })
}

/// Firmware and drivers report zeroes when they have no identifier.
fn is_zero(name: &str) -> bool {
    wwn_digits(name).chars().all(|digit| digit == '0')
}

/// How a device is attached, judging by its path below `/sys/devices`.
pub(super) struct Attachment {
    /// Over USB or `FireWire`.
    external: bool,
    /// Over iSCSI or Fibre Channel.
    networked: bool,
}

impl Attachment {
    pub(super) fn of_device(device: &Path) -> Self {
        let path = std::fs::canonicalize(device).unwrap_or_else(|_| device.to_owned());
        let parts = || {
            path.components()
                .filter_map(|part| part.as_os_str().to_str())
        };
        Self {
            external: parts().any(|part| is_numbered(part, "usb") || is_numbered(part, "fw")),
            networked: parts()
                .any(|part| is_numbered(part, "session") || part.starts_with("rport-")),
        }
    }

    /// Whether the device is built into the server.
    pub(super) fn is_internal(&self) -> bool {
        !self.external && !self.networked
    }
}

fn read_partition(
    source: &DiskSource,
    stack: &DeviceStack,
    disk: &str,
    name: &str,
) -> Result<Partition> {
    let base = source.resolve("/sys/block").join(disk).join(name);
    let size = read_size(&base, name)?;
    let number = stack.device_number(name);
    let contents = read_signatures(source, name, &number, size);
    // The kernel counts in units of 512 bytes here, too.
    let start = attribute(&base, "start")
        .and_then(|units| units.parse::<u64>().ok())
        .unwrap_or(0)
        * 512;
    Ok(Partition {
        name: name.replace('!', "/"),
        path: device_node(name),
        device_number: number,
        start,
        size,
        contents,
    })
}

fn read_signatures(source: &DiskSource, name: &str, number: &str, size: u64) -> DiskSignatures {
    let read = File::open(source.resolve(device_node(name))).and_then(|mut file| {
        if let Some(found) = device_number(&file)?
            && found != number
        {
            let text = format!(
                "it is another device than the kernel says: found {found}, wanted {number}"
            );
            return Err(std::io::Error::other(text));
        }
        signatures::scan(&mut file, size)
    });
    match read {
        Ok(found) => DiskSignatures::Read(found),
        Err(error) => DiskSignatures::Unreadable(error.to_string()),
    }
}

/// `MAJOR:MINOR` of an open block device, or `None` for any other file.
pub fn device_number(file: &File) -> std::io::Result<Option<String>> {
    Ok(block_device_number(&file.metadata()?))
}

pub(crate) fn block_device_number(metadata: &Metadata) -> Option<String> {
    let is_block_device = metadata.file_type().is_block_device();
    is_block_device.then(|| format!("{}:{}", major(metadata.rdev()), minor(metadata.rdev())))
}

/// The device node of a kernel name, which has `!` for `/`.
fn device_node(name: &str) -> std::path::PathBuf {
    Path::new("/dev").join(name.replace('!', "/"))
}

/// sysfs counts in units of 512 bytes whatever the sector size is.
fn read_size(base: &Path, name: &str) -> Result<u64> {
    let path = base.join("size");
    let reading = || format!("reading the size of {name}: reading {}", path.display());
    let text = std::fs::read_to_string(&path).with_context(reading)?;
    let units: u64 = text.trim().parse().with_context(reading)?;
    Ok(units * 512)
}

/// A trimmed sysfs attribute, or `None` if it is empty or this kernel lacks it.
pub(super) fn attribute(base: &Path, name: &str) -> Option<String> {
    let text = std::fs::read(base.join(name)).ok()?;
    let text = String::from_utf8_lossy(&text).replace(char::is_control, "");
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn has_flag(base: &Path, name: &str) -> bool {
    attribute(base, name).as_deref() == Some("1")
}

/// Whether `text` is `prefix` followed by a number, such as `usb1`.
fn is_numbered(text: &str, prefix: &str) -> bool {
    text.strip_prefix(prefix)
        .is_some_and(|rest| !rest.is_empty() && rest.chars().all(|c| c.is_ascii_digit()))
}
