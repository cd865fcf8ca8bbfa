//! Disks, what is on them and what uses them, from sysfs, `/proc` and both ends of each disk.

mod nvme;
mod pci;
mod scsi;
mod stack;
mod sysfs;
pub mod system_disk;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_site::ports::is_pci_path;
use serde::{Deserialize, Serialize};
use stack::DeviceStack;
pub use sysfs::device_number;
pub(crate) use sysfs::{block_device_number, system_disk_size};

use super::signatures::{Signature, SignatureKind};

/// The size of a logical sector on most disks, in bytes.
pub const STANDARD_SECTOR_SIZE: u32 = 512;

/// The system volume: the logical volume of `disks.system_volume_gib`, which serves as a data disk.
pub(crate) const SYSTEM_VOLUME_NAME: &str = "ciasdata";
pub const SYSTEM_VOLUME_PATH: &str = "/dev/pve/ciasdata";
const SYSTEM_VOLUME_MAPPER_NAME: &str = "pve-ciasdata";

/// What was read from both ends of a disk or partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskSignatures {
    /// Every signature; none at all means blank.
    Read(Vec<Signature>),
    /// Why the device could not be read.
    Unreadable(String),
}

impl DiskSignatures {
    /// The signatures, none if unreadable.
    pub fn signatures(&self) -> &[Signature] {
        match self {
            Self::Read(found) => found,
            Self::Unreadable(_) => &[],
        }
    }

    pub(crate) fn has(&self, kind: SignatureKind) -> bool {
        self.signatures().iter().any(|found| found.kind == kind)
    }
}

/// A partition as the kernel sees it now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The kernel's name, such as `sda1`.
    pub name: String,
    /// The device node.
    pub path: PathBuf,
    /// The device number, `MAJOR:MINOR`.
    #[serde(rename = "number")]
    pub device_number: String,
    /// The offset on the disk, in bytes.
    pub start: u64,
    /// Size in bytes.
    pub size: u64,
    pub contents: DiskSignatures,
}

impl Partition {
    /// The partition's place in its table, counted from 1.
    pub(crate) fn number(&self) -> Option<u32> {
        let stem = self.name.trim_end_matches(|c: char| c.is_ascii_digit());
        self.name[stem.len()..].parse().ok()
    }
}

/// Anything below `/sys/block` that has hardware behind it and is not a CD or floppy drive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an independent fact that sysfs has as a flag"
)]
pub struct Disk {
    /// The kernel's name with `/` for `!`, such as `sda` or `cciss/c0d0`.
    pub name: String,
    /// The device node.
    pub path: PathBuf,
    /// The device number, `MAJOR:MINOR`.
    #[serde(rename = "number")]
    pub device_number: String,
    /// Size in bytes.
    pub size: u64,
    /// The size of a logical sector, in bytes.
    #[serde(default = "standard_sector_size")]
    pub sector_size: u32,
    /// The serial number of the disk or RAID volume.
    pub serial: Option<String>,
    /// The serial number reported over SCSI, if it differs from `serial`. For a SAS disk it is the
    /// one on the label, and for a RAID volume the controller's.
    pub scsi_serial: Option<String>,
    /// udev's `ID_SERIAL`, by which Proxmox's answer files choose disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_serial: Option<String>,
    /// The world wide name.
    pub wwn: Option<String>,
    /// Why udev could not be asked. The disk may then have a serial number or WWN that we do not
    /// know.
    #[serde(rename = "unasked")]
    pub udev_error: Option<String>,
    pub model: Option<String>,
    pub rotational: bool,
    /// The disk has removable media, or is attached by USB or `FireWire`.
    pub removable: bool,
    /// The disk is attached by iSCSI, Fibre Channel or `NVMe` over a network, so other servers may use it too.
    pub networked: bool,
    /// The kernel refuses writes to the disk or to one of its partitions.
    pub read_only: bool,
    /// The disk holds `/`, `/boot`, `/usr` or `/var`.
    pub system: bool,
    /// The running installer came from this disk, or the disk carries an ISO image and could have.
    pub boot_medium: bool,
    /// The mount points of all file systems on the disk, including those on RAID and LVM.
    pub mounts: Vec<String>,
    /// The disk holds active swap, possibly on RAID or LVM.
    pub swap: bool,
    /// The names of all devices stacked on the disk or its partitions (LVM, md, crypt, multipath),
    /// lowest first.
    pub holders: Vec<String>,
    /// The names of other disks that one of the holders also uses.
    #[serde(rename = "together")]
    pub sibling_disks: Vec<String>,
    pub partitions: Vec<Partition>,
    /// What is on the disk as a whole, such as a partition table.
    pub contents: DiskSignatures,
}

fn standard_sector_size() -> u32 {
    STANDARD_SECTOR_SIZE
}

impl Disk {
    /// Every signature on the disk and on its partitions.
    pub fn signatures(&self) -> impl Iterator<Item = &Signature> {
        let parts = self
            .partitions
            .iter()
            .flat_map(|partition| partition.contents.signatures());
        self.contents.signatures().iter().chain(parts)
    }

    /// The device nodes of the disk and of its partitions.
    pub fn device_paths(&self) -> impl Iterator<Item = &Path> {
        self.partitions
            .iter()
            .map(|part| part.path.as_path())
            .chain([self.path.as_path()])
    }

    /// The device numbers of the disk and of its partitions.
    pub fn device_numbers(&self) -> Vec<&str> {
        self.partitions
            .iter()
            .map(|part| part.device_number.as_str())
            .chain([self.device_number.as_str()])
            .collect()
    }

    /// Whether the disk is built into the server, and holds no install media.
    pub(crate) fn is_internal(&self) -> bool {
        !self.removable && !self.networked && !self.boot_medium
    }

    /// Whether the disk has nothing on it, or only what its owner's wipe has left.
    pub fn is_blank_or_wiped(&self) -> bool {
        self.partitions.is_empty()
            && self
                .signatures()
                .all(|found| found.kind == SignatureKind::WipedGpt)
    }

    pub fn carries_osd(&self) -> bool {
        self.signatures().any(Signature::is_of_ceph)
    }

    pub fn is_system_volume(&self) -> bool {
        self.path == Path::new(SYSTEM_VOLUME_PATH)
    }

    /// Whether both may be paths to the same physical disk.
    pub(crate) fn may_be_same_disk(&self, other: &Self) -> bool {
        let same =
            |mine: &Option<String>, theirs: &Option<String>| mine.is_some() && mine == theirs;
        same(&self.serial, &other.serial) || same(&self.wwn, &other.wwn)
    }

    /// The first partition that can't be read, and why.
    pub(crate) fn unreadable_partition(&self) -> Option<(&Path, &str)> {
        self.partitions
            .iter()
            .find_map(|part| match &part.contents {
                DiskSignatures::Unreadable(why) => Some((part.path.as_path(), why.as_str())),
                DiskSignatures::Read(_) => None,
            })
    }

    /// Whether any part of the disk is in use now.
    pub fn in_use(&self) -> bool {
        self.system || self.swap || !self.mounts.is_empty() || !self.holders.is_empty()
    }

    /// The disk as tables show it: `/dev/sda, 1000.2 GB, model "WDC", serial "X"`.
    pub fn describe(&self) -> String {
        let mut parts = vec![self.path.display().to_string(), format_gigabytes(self.size)];
        parts.extend(self.model.as_ref().map(|model| format!("model {model:?}")));
        parts.extend(
            self.serial
                .as_ref()
                .map(|serial| format!("serial {serial:?}")),
        );
        parts.join(", ")
    }
}

/// A size in decimal GB with one fractional digit, rounded down.
pub fn format_gigabytes(bytes: u64) -> String {
    format!("{}.{} GB", bytes / 1_000_000_000, bytes / 100_000_000 % 10)
}

/// Whether `name` is an entry of [`DiskSource::hidden_disks`].
pub(crate) fn is_hidden_disk(name: &str) -> bool {
    name.starts_with(pci::HIDDEN_PREFIX)
}

/// A late or hidden disk with its kind, such as `SCSI disk 0:0:0:0`.
pub(crate) fn describe_late_disk(name: &str) -> String {
    if is_hidden_disk(name) {
        format!("NVMe disk {name}")
    } else if name.starts_with("nvme") || is_pci_path(name) {
        format!("NVMe controller {name}")
    } else {
        format!("SCSI disk {name}")
    }
}

/// Returns udev's properties of the block device with the given kernel name.
type UdevQuery<'a> = Box<dyn Fn(&str) -> Result<BTreeMap<String, String>> + Sync + 'a>;

/// Where disks are looked for.
pub struct DiskSource<'a> {
    /// `/` on a server; in a test, a directory with `sys`, `proc` and `dev`.
    pub root: PathBuf,
    /// Asks udev for what the sysfs of kernel 2.6.32 does not show.
    pub udev: UdevQuery<'a>,
    /// Devices that count as disks although they have no hardware behind them. Only tests have any.
    pub extra_devices: Vec<String>,
}

impl<'a> DiskSource<'a> {
    /// This server's disks, with udev queried through `runner`.
    pub fn of_this_server(runner: &'a dyn Runner) -> Self {
        Self {
            root: PathBuf::from("/"),
            udev: Box::new(|name| udev_properties(runner, name)),
            extra_devices: Vec::new(),
        }
    }

    /// Looks for `sys`, `proc` and `dev` below `root` instead.
    #[must_use]
    pub fn with_root(self, root: &Sysroot) -> Self {
        Self {
            root: root.path("/"),
            ..self
        }
    }

    /// All disks, in the order of their names.
    pub fn disks(&self) -> Result<Vec<Disk>> {
        sysfs::read_disks(self, &DeviceStack::read(self)?, |_| true)
    }

    /// Whether the block device `name` is a disk in this server. Reads only sysfs.
    pub fn is_local_disk(&self, name: &str) -> bool {
        sysfs::is_disk(self, name) && !sysfs::is_remote(self, name)
    }

    /// The disks of a node, and then the system volume as if it were one. Its mounts are not listed
    /// again for the disk below it. A remote disk that the node itself does not use belongs to a
    /// storage or a guest, and reading it would hang while its server is unreachable.
    pub fn disks_and_system_volume(&self) -> Result<Vec<Disk>> {
        let stack = DeviceStack::read(self)?;
        let is_own = |name: &str| {
            let usage = stack.usage(name);
            let is_data_disk = usage.mounts.iter().any(|point| point.starts_with("/data/"));
            usage.system || is_data_disk || !sysfs::is_remote(self, name)
        };
        let mut disks = sysfs::read_disks(self, &stack, is_own)?;
        if let Some(name) = stack.system_volume() {
            let volume = Disk {
                // The kernel's name, such as dm-5, changes from boot to boot.
                path: SYSTEM_VOLUME_PATH.into(),
                ..sysfs::read_disk(self, &stack, name)?
            };
            for disk in &mut disks {
                disk.mounts.retain(|point| !volume.mounts.contains(point));
            }
            disks.push(volume);
        }
        Ok(disks)
    }

    /// The internal SCSI disks and `NVMe` controllers that the kernel has found but that have no
    /// block device yet, and may never get one.
    pub fn late_disks(&self) -> Result<Vec<String>> {
        let mut late = scsi::late_disks(self)?;
        late.extend(nvme::late_controllers(self));
        late.extend(pci::controllers_without_driver(&self.sysroot()));
        Ok(late)
    }

    /// The disks that the firmware hides. Waiting does not give them a block device.
    pub(crate) fn hidden_disks(&self) -> Vec<String> {
        pci::hidden_disks(&self.sysroot())
    }

    fn sysroot(&self) -> Sysroot {
        Sysroot::new(&self.root)
    }

    fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }
}

/// udev's properties of a device. Without them, a second path to a disk would look like another
/// disk.
fn udev_properties(runner: &dyn Runner, name: &str) -> Result<BTreeMap<String, String>> {
    let call = Command::new("udevadm")
        .args(["info", "--query=property"])
        .arg(format!("--path=/sys/block/{name}"));
    let stdout = runner.run(&call)?.stdout;
    let pairs = stdout.lines().filter_map(|line| line.split_once('='));
    Ok(pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect())
}
