//! How block devices are stacked, and which disks end up mounted or used as swap.
//!
//! A mounted LVM volume puts every disk below it in use. sysfs links downwards by `slaves/` and upwards
//! by `holders/`; partitions are subdirectories of their disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};

use super::Source;
use cias_host::files;

/// A disk that holds one of these file systems is a system disk.
const SYSTEM: [&str; 4] = ["/", "/boot", "/usr", "/var"];

/// One block device or partition.
#[derive(Debug, Default)]
struct Device {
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
    mapped: Option<String>,
}

/// One line of `/proc/self/mountinfo`.
#[derive(Debug)]
struct Mount {
    number: String,
    source: String,
    point: String,
    kind: String,
}

/// All block devices, and what uses them.
pub(super) struct Stack {
    devices: BTreeMap<String, Device>,
    /// The mounts and swap of each disk, by its name.
    used: BTreeMap<String, Usage>,
}

/// What uses one disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub system: bool,
    pub iso: bool,
    pub mounts: Vec<String>,
    pub swap: bool,
    pub holders: Vec<String>,
    pub together: Vec<String>,
}

impl Stack {
    pub(super) fn read(source: &Source) -> Result<Self> {
        let mut stack = Self {
            devices: devices(source)?,
            used: BTreeMap::new(),
        };
        let index = Names::of(&stack.devices, source);

        let mut used = BTreeMap::new();
        stack.add_mounts(source, &index, &mut used)?;
        stack.add_swap(source, &index, &mut used)?;
        stack.used = used;
        Ok(stack)
    }

    fn add_mounts(
        &self,
        source: &Source,
        index: &Names,
        used: &mut BTreeMap<String, Usage>,
    ) -> Result<()> {
        let path = source.at("/proc/self/mountinfo");
        let bytes = std::fs::read(&path).with_context(|| format!("reading {}", path.display()))?;

        // The name of a mount point may be in any encoding.
        for mount in files::decoded(&bytes).lines().filter_map(mount) {
            let point = below(&source.root, mount.point);
            let by_number = index
                .by_number
                .get(mount.number.as_str())
                .map(|name| (*name).to_owned());
            let Some(name) = by_number.or_else(|| index.of_path(&mount.source)) else {
                continue;
            };

            for disk in self.disks_below([name.as_str()]) {
                let usage = used.entry(disk.to_owned()).or_default();
                let iso = mount.kind == "iso9660";
                usage.iso |= iso;
                usage.system |= !iso && SYSTEM.contains(&point.as_str());
                usage.mounts.push(point.clone());
            }
        }
        Ok(())
    }

    fn add_swap(
        &self,
        source: &Source,
        index: &Names,
        used: &mut BTreeMap<String, Usage>,
    ) -> Result<()> {
        let path = source.at("/proc/swaps");
        let text = match std::fs::read_to_string(&path) {
            // A kernel without swap has no such file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("reading {}", path.display()))?,
        };

        let swaps = text
            .lines()
            .skip(1)
            .filter_map(|line| line.split_whitespace().next());
        for name in swaps.filter_map(|path| index.of_path(&unescape(path))) {
            for disk in self.disks_below([name.as_str()]) {
                used.entry(disk.to_owned()).or_default().swap = true;
            }
        }
        Ok(())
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

    pub(super) fn usage(&self, disk: &str) -> Usage {
        let mut usage = self.used.get(disk).cloned().unwrap_or_default();
        let holders = self.above(disk);
        let others: BTreeSet<&str> = self
            .disks_below(holders.iter().copied())
            .into_iter()
            .collect();
        usage.together = others
            .into_iter()
            .filter(|name| *name != disk)
            .map(ToOwned::to_owned)
            .collect();
        usage.holders = holders.into_iter().map(ToOwned::to_owned).collect();
        usage
    }

    pub(super) fn number(&self, name: &str) -> String {
        self.devices
            .get(name)
            .map(|device| device.number.clone())
            .unwrap_or_default()
    }

    /// All devices stacked on `disk` and its partitions, lowest first.
    fn above<'a>(&'a self, disk: &'a str) -> Vec<&'a str> {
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
struct Names<'a> {
    devices: &'a BTreeMap<String, Device>,
    source: &'a Source<'a>,
    by_number: BTreeMap<&'a str, &'a str>,
    by_mapped: BTreeMap<&'a str, &'a str>,
}

impl<'a> Names<'a> {
    fn of(devices: &'a BTreeMap<String, Device>, source: &'a Source) -> Self {
        let mut by_number = BTreeMap::new();
        let mut by_mapped = BTreeMap::new();
        // If two devices have the same number, the first one wins.
        for (name, device) in devices {
            by_number
                .entry(device.number.as_str())
                .or_insert(name.as_str());
            if let Some(mapped) = &device.mapped {
                by_mapped.entry(mapped.as_str()).or_insert(name.as_str());
            }
        }
        Self {
            devices,
            source,
            by_number,
            by_mapped,
        }
    }

    /// The device that a path such as `/dev/sda1`, `/dev/mapper/pve-root` or a link to one refers to.
    fn of_path(&self, path: &str) -> Option<String> {
        let mapped = path
            .strip_prefix("/dev/mapper/")
            .and_then(|mapped| self.by_mapped.get(mapped));
        if let Some(name) = mapped {
            return Some((*name).to_owned());
        }

        let real = std::fs::canonicalize(self.source.at(path)).ok();
        // A path that cannot be resolved is taken as it is written.
        let root = std::fs::canonicalize(&self.source.root).ok()?;
        let inside = real
            .and_then(|real| Some(real.strip_prefix(root).ok()?.to_string_lossy().into_owned()));
        let text = inside.map_or_else(|| path.to_owned(), |inside| format!("/{inside}"));
        let name = text.strip_prefix("/dev/")?.replace('/', "!");
        self.devices.contains_key(&name).then_some(name)
    }
}

fn devices(source: &Source) -> Result<BTreeMap<String, Device>> {
    let base = source.at("/sys/block");
    let mut devices = BTreeMap::new();
    for name in names(&base).with_context(|| format!("reading {}", base.display()))? {
        let directory = base.join(&name);
        let mut partitions = names_in(&directory)?;
        partitions.retain(|part| {
            directory.join(part).join("partition").exists() || is_partition_name(&name, part)
        });
        partitions.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));

        for part in &partitions {
            devices.insert(
                part.clone(),
                Device {
                    disk: Some(name.clone()),
                    ..device(&directory.join(part))?
                },
            );
        }
        devices.insert(
            name,
            Device {
                partitions,
                ..device(&directory)?
            },
        );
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

fn device(directory: &Path) -> Result<Device> {
    let read = |name: &str| {
        std::fs::read_to_string(directory.join(name))
            .ok()
            .map(|text| text.trim().to_owned())
    };
    Ok(Device {
        disk: None,
        partitions: Vec::new(),
        slaves: names_in(&directory.join("slaves"))?,
        holders: names_in(&directory.join("holders"))?,
        number: read("dev").unwrap_or_default(),
        mapped: read("dm/name"),
    })
}

/// A device that was just removed has no directories any more. Any other error must not look like an
/// empty directory.
fn names_in(directory: &Path) -> Result<Vec<String>> {
    match names(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        found => found.with_context(|| format!("reading {}", directory.display())),
    }
}

fn names(directory: &Path) -> std::io::Result<Vec<String>> {
    std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Parses `ID PARENT MAJOR:MINOR ROOT POINT OPTIONS [TAGS] - TYPE SOURCE OPTIONS`.
fn mount(line: &str) -> Option<Mount> {
    let (left, right) = line.split_once(" - ")?;
    let mut left = left.split(' ').skip(2);
    let number = left.next()?;
    let _root = left.next()?;
    let point = left.next()?;
    let mut right = right.split(' ');
    Some(Mount {
        number: number.to_owned(),
        point: unescape(point),
        kind: right.next()?.to_owned(),
        source: unescape(right.next()?),
    })
}

/// A mount point as seen from `root`. One outside `root` stays as it is.
fn below(root: &Path, point: String) -> String {
    let inside = Path::new(&point).strip_prefix(root).ok();
    inside
        .map(|inside| format!("/{}", inside.display()))
        .unwrap_or(point)
}

/// The kernel writes blanks, tabs, newlines and backslashes in octal.
fn unescape(text: &str) -> String {
    [
        ("\\040", " "),
        ("\\011", "\t"),
        ("\\012", "\n"),
        ("\\134", "\\"),
    ]
    .iter()
    .fold(text.to_owned(), |text, (code, plain)| {
        text.replace(code, plain)
    })
}
