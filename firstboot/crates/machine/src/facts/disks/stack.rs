//! How block devices are stacked, and which disks end up mounted or used as swap.
//!
//! A mounted LVM volume puts every disk below it in use. sysfs links downwards by `slaves/` and
//! upwards by `holders/`; partitions are subdirectories of their disk.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_platform::zfs;

use super::{DiskSource, SYSTEM_VOLUME_MAPPER_NAME};
use crate::facts::signatures::{Signature, SignatureKind};

/// A disk that holds one of these file systems is a system disk.
const SYSTEM_MOUNT_POINTS: [&str; 4] = ["/", "/boot", "/usr", "/var"];

/// One block device or partition.
#[derive(Debug, Default)]
struct BlockDevice {
    /// The disk, if this is a partition.
    disk: Option<String>,
    /// The partitions, if this is a disk.
    partitions: Vec<String>,
    /// The devices directly below this one.
    slaves: Vec<String>,
    /// The devices directly on top of this one.
    holders: Vec<String>,
    /// `MAJOR:MINOR`.
    number: String,
    /// The name that device mapper gave, as in `/dev/mapper/NAME`.
    mapper_name: Option<String>,
}

/// One line of `/proc/self/mountinfo`.
#[derive(Debug)]
struct MountEntry {
    number: String,
    source: String,
    point: String,
    fs_type: String,
}

/// All block devices, and what uses them.
pub(super) struct DeviceStack {
    devices: BTreeMap<String, BlockDevice>,
    /// The mounts and swap of each disk, by its name.
    usage_by_disk: BTreeMap<String, DiskUsage>,
    /// The GUID of the ZFS pool that holds `/`.
    root_pool: Option<String>,
}

/// What uses one disk.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskUsage {
    pub(crate) system: bool,
    pub(crate) iso: bool,
    pub(crate) mounts: Vec<String>,
    pub(crate) swap: bool,
    pub(crate) holders: Vec<String>,
    pub(crate) sibling_disks: Vec<String>,
}

impl DeviceStack {
    pub(super) fn read(source: &DiskSource) -> Result<Self> {
        let root = source.sysroot();
        let mut stack = Self {
            root_pool: zfs::root_dataset(&root)
                .and_then(|dataset| zfs::pool_guid(&root, zfs::pool_of(&dataset))),
            devices: read_devices(&root)?,
            usage_by_disk: BTreeMap::new(),
        };
        stack.usage_by_disk = stack.read_usage(source)?;
        Ok(stack)
    }

    /// The mounts and swap of each disk.
    fn read_usage(&self, source: &DiskSource) -> Result<BTreeMap<String, DiskUsage>> {
        let index = DeviceIndex::new(&self.devices, source);
        let mut usage_by_disk: BTreeMap<String, DiskUsage> = BTreeMap::new();

        // The name of a mount point may be in any encoding.
        let mountinfo = source.sysroot().read_text("/proc/self/mountinfo")?;
        for mount in mountinfo.lines().filter_map(parse_mount) {
            let point = relative_to_root(&source.root, mount.point.clone());
            let names = index.find_mounted(&mount);
            for disk in names.iter().flat_map(|name| self.disks_used_through(name)) {
                let usage = usage_by_disk.entry(disk.to_owned()).or_default();
                let iso = mount.fs_type == "iso9660";
                usage.iso |= iso;
                usage.system |= !iso && SYSTEM_MOUNT_POINTS.contains(&point.as_str());
                usage.mounts.push(point.clone());
            }
        }

        let path = source.resolve("/proc/swaps");
        let text = match std::fs::read_to_string(&path) {
            // A kernel without swap has no such file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("reading {}", path.display()))?,
        };

        let swaps = text
            .lines()
            .skip(1)
            .filter_map(|line| line.split_whitespace().next());
        for name in swaps.filter_map(|path| index.find_by_path(&unescape(path))) {
            for disk in self.disks_used_through(&name) {
                usage_by_disk.entry(disk.to_owned()).or_default().swap = true;
            }
        }
        Ok(usage_by_disk)
    }

    /// Whether `found` is a label of the pool that holds `/`. udev may not know of a disk that has
    /// joined the pool since the boot, because ZFS keeps it open.
    pub(super) fn is_label_of_system(&self, found: &Signature) -> bool {
        found.kind == SignatureKind::Zfs && found.uuid.is_some() && found.uuid == self.root_pool
    }

    /// The kernel's name of the system volume, if that exists and is active.
    pub(super) fn system_volume(&self) -> Option<&str> {
        self.block_names().find(|name| self.is_system_volume(name))
    }

    fn is_system_volume(&self, name: &str) -> bool {
        let device = self.devices.get(name);
        device.and_then(|device| device.mapper_name.as_deref()) == Some(SYSTEM_VOLUME_MAPPER_NAME)
    }

    /// The disks that are in use if the device `name` is. The system volume counts as one.
    fn disks_used_through<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        let mut disks = self.disks_below([name]);
        if self.is_system_volume(name) && !disks.contains(&name) {
            disks.push(name);
        }
        disks
    }

    /// The names of all whole devices, without partitions.
    pub(super) fn block_names(&self) -> impl Iterator<Item = &str> {
        self.devices
            .iter()
            .filter(|(_, device)| device.disk.is_none())
            .map(|(name, _)| name.as_str())
    }

    pub(super) fn partitions(&self, disk: &str) -> &[String] {
        self.devices
            .get(disk)
            .map_or(&[], |device| &device.partitions)
    }

    pub(super) fn usage(&self, disk: &str) -> DiskUsage {
        let mut usage = self.usage_by_disk.get(disk).cloned().unwrap_or_default();
        let holders = self.holders_above(disk);
        let mut others = BTreeSet::from_iter(self.disks_below(holders.iter().copied()));
        others.remove(disk);
        usage.sibling_disks = others.into_iter().map(ToOwned::to_owned).collect();
        usage.holders = holders.into_iter().map(ToOwned::to_owned).collect();
        usage
    }

    pub(super) fn device_number(&self, name: &str) -> String {
        self.devices
            .get(name)
            .map_or_default(|device| device.number.clone())
    }

    /// All devices stacked on `disk` and its partitions, lowest first.
    fn holders_above<'a>(&'a self, disk: &'a str) -> Vec<&'a str> {
        let mut found: Vec<&str> = Vec::new();
        let mut level = BTreeSet::from([disk]);
        // No stack is higher than there are devices.
        for _ in 0..self.devices.len() {
            let with_partitions = level.iter().flat_map(|name| {
                std::iter::once(*name).chain(self.partitions(name).iter().map(String::as_str))
            });
            let with_partitions = with_partitions.filter_map(|name| self.devices.get(name));
            let next_level: BTreeSet<&str> = with_partitions
                .flat_map(|device| &device.holders)
                .map(String::as_str)
                .collect();
            if next_level.is_empty() {
                break;
            }

            // A device that is also reached by a longer path belongs higher in the stack.
            found.retain(|name| !next_level.contains(name));
            found.extend(&next_level);
            level = next_level;
        }
        found
    }

    /// The lowest devices below `names`. A device with nothing below it is its own lowest.
    fn disks_below<'a>(&'a self, names: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
        let mut bottom = Vec::new();
        let mut seen = BTreeSet::new();
        let mut pending: Vec<&str> = names.into_iter().collect();
        while let Some(name) = pending.pop() {
            if !seen.insert(name) {
                continue;
            }
            let Some(device) = self.devices.get(name) else {
                continue;
            };

            if let Some(disk) = &device.disk {
                pending.push(disk);
            } else if device.slaves.is_empty() {
                bottom.push(name);
            } else {
                pending.extend(device.slaves.iter().map(String::as_str));
            }
        }
        bottom
    }
}

/// An index of the devices by number, by mapper name and by path.
struct DeviceIndex<'a> {
    devices: &'a BTreeMap<String, BlockDevice>,
    source: &'a DiskSource<'a>,
    by_number: BTreeMap<&'a str, &'a str>,
    by_mapper_name: BTreeMap<&'a str, &'a str>,
    /// The devices of each ZFS pool by its GUID. Only a mount of ZFS makes us read them.
    by_pool: OnceCell<BTreeMap<String, Vec<String>>>,
}

impl<'a> DeviceIndex<'a> {
    fn new(devices: &'a BTreeMap<String, BlockDevice>, source: &'a DiskSource) -> Self {
        let mut by_number = BTreeMap::new();
        let mut by_mapper_name = BTreeMap::new();
        // If two devices have the same number, the first one wins.
        for (name, device) in devices {
            by_number
                .entry(device.number.as_str())
                .or_insert(name.as_str());
            if let Some(mapper_name) = &device.mapper_name {
                by_mapper_name
                    .entry(mapper_name.as_str())
                    .or_insert(name.as_str());
            }
        }
        Self {
            devices,
            source,
            by_number,
            by_mapper_name,
            by_pool: OnceCell::new(),
        }
    }

    /// The mounted device, or all devices of a mounted dataset's pool. The pool's name would not do:
    /// a guest's disk or an old one may have an `rpool` too.
    fn find_mounted(&self, mount: &MountEntry) -> Vec<String> {
        if mount.fs_type == "zfs" {
            let root = self.source.sysroot();
            let by_pool = self.by_pool.get_or_init(|| self.read_pools(&root));
            let guid = zfs::pool_guid(&root, zfs::pool_of(&mount.source));
            return guid
                .and_then(|guid| by_pool.get(&guid).cloned())
                .unwrap_or_default();
        }
        match self.by_number.get(mount.number.as_str()) {
            Some(name) => vec![(*name).to_owned()],
            None => Vec::from_iter(self.find_by_path(&mount.source)),
        }
    }

    /// sysfs does not link a pool to its devices, but udev's database has their labels.
    fn read_pools(&self, root: &Sysroot) -> BTreeMap<String, Vec<String>> {
        let mut pools: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, device) in self.devices {
            let record = root.read_trimmed(&format!("/run/udev/data/b{}", device.number));
            let record = record.unwrap_or_default();
            let value = |key: &str| record.lines().find_map(|line| line.strip_prefix(key));
            if value("E:ID_FS_TYPE=") == Some("zfs_member")
                && let Some(guid) = value("E:ID_FS_UUID=")
            {
                pools.entry(guid.to_owned()).or_default().push(name.clone());
            }
        }
        pools
    }

    /// The device that a path such as `/dev/sda1`, `/dev/mapper/pve-root` or a link to one refers
    /// to.
    fn find_by_path(&self, path: &str) -> Option<String> {
        let by_mapper_name = path
            .strip_prefix("/dev/mapper/")
            .and_then(|mapper_name| self.by_mapper_name.get(mapper_name));
        if let Some(name) = by_mapper_name {
            return Some((*name).to_owned());
        }

        let real = std::fs::canonicalize(self.source.resolve(path)).ok();
        // A path that cannot be resolved is taken as it is written.
        let root = std::fs::canonicalize(&self.source.root).ok()?;
        let inside = real
            .and_then(|real| Some(real.strip_prefix(root).ok()?.to_string_lossy().into_owned()));
        let text = inside.map_or_else(|| path.to_owned(), |inside| format!("/{inside}"));
        let name = text.strip_prefix("/dev/")?.replace('/', "!");
        self.devices.contains_key(&name).then_some(name)
    }
}

fn read_devices(root: &Sysroot) -> Result<BTreeMap<String, BlockDevice>> {
    // Without this directory, the server would seem to have no disk.
    std::fs::metadata(root.path("/sys/block")).context("reading /sys/block")?;

    let mut devices = BTreeMap::new();
    for name in root.try_list_dir("/sys/block")? {
        let directory = format!("/sys/block/{name}");
        let mut partitions = root.try_list_dir(&directory)?;
        partitions.retain(|part| {
            root.exists(&format!("{directory}/{part}/partition")) || is_partition_name(&name, part)
        });
        // They are sorted by name, and `sda10` must follow `sda9`.
        partitions.sort_by_key(String::len);

        for part in &partitions {
            let partition = BlockDevice {
                disk: Some(name.clone()),
                ..read_device(root, &format!("{directory}/{part}"))?
            };
            devices.insert(part.clone(), partition);
        }
        let disk = BlockDevice {
            partitions,
            ..read_device(root, &directory)?
        };
        devices.insert(name, disk);
    }
    Ok(devices)
}

/// Kernels before 2.6.33 have no `partition` attribute, so the name has to tell.
fn is_partition_name(disk: &str, entry: &str) -> bool {
    entry.strip_prefix(disk).is_some_and(|rest| {
        let digits = rest.strip_prefix('p').unwrap_or(rest);
        !digits.is_empty() && digits.chars().all(|c| c.is_ascii_digit())
    })
}

/// A device that was just removed has no directories any more. Any other error must not look like
/// an empty directory.
fn read_device(root: &Sysroot, directory: &str) -> Result<BlockDevice> {
    let read = |name: &str| root.read_trimmed(&format!("{directory}/{name}"));
    Ok(BlockDevice {
        slaves: root.try_list_dir(&format!("{directory}/slaves"))?,
        holders: root.try_list_dir(&format!("{directory}/holders"))?,
        number: read("dev").unwrap_or_default(),
        mapper_name: read("dm/name"),
        ..BlockDevice::default()
    })
}

/// Parses `ID PARENT MAJOR:MINOR ROOT POINT OPTIONS [TAGS] - TYPE SOURCE OPTIONS`.
fn parse_mount(line: &str) -> Option<MountEntry> {
    let (left, right) = line.split_once(" - ")?;
    let mut left = left.split(' ').skip(2);
    let number = left.next()?;
    let _root = left.next()?;
    let point = left.next()?;
    let mut right = right.split(' ');
    Some(MountEntry {
        number: number.to_owned(),
        point: unescape(point),
        fs_type: right.next()?.to_owned(),
        source: unescape(right.next()?),
    })
}

/// A mount point as seen from `root`. One outside `root` stays as it is.
fn relative_to_root(root: &Path, point: String) -> String {
    let inside = Path::new(&point).strip_prefix(root).ok();
    inside
        .map(|inside| format!("/{}", inside.display()))
        .unwrap_or(point)
}

/// The kernel writes blanks, tabs, newlines and backslashes in octal.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ")
        .replace("\\011", "\t")
        .replace("\\012", "\n")
        .replace("\\134", "\\")
}
