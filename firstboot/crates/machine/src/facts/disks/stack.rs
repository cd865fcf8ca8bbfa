//! How block devices stand on each other, and what is mounted or swapped on at the top.
//!
//! A mounted LVM volume makes every disk below it used. The kernel tells the way down by `slaves/` and the
//! way up by `holders/`; partitions hang below their disk.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};

use super::Source;
use cias_host::files;

/// Folders whose file systems make a disk the system's.
const SYSTEM: [&str; 4] = ["/", "/boot", "/usr", "/var"];

/// One block device or partition.
#[derive(Debug, Default)]
struct Device {
    /// The disk, if this is a partition.
    disk: Option<String>,
    /// The partitions, if this is a disk.
    partitions: Vec<String>,
    /// What this is built on.
    slaves: Vec<String>,
    /// What is built on this.
    holders: Vec<String>,
    /// `MAJOR:MINOR`.
    number: String,
    /// The name that device mapper gave, as in `/dev/mapper/NAME`.
    mapped: Option<String>,
}

/// A file system that is mounted.
#[derive(Debug)]
struct Mount {
    number: String,
    source: String,
    point: String,
    kind: String,
}

/// All block devices, and what is mounted and swapped on.
pub(super) struct Stack {
    devices: BTreeMap<String, Device>,
    /// What is mounted or swapped on each disk.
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
        let mut used: BTreeMap<String, Usage> = BTreeMap::new();
        let names = Names::of(&stack.devices, source);
        let path = source.at("/proc/self/mountinfo");
        let bytes = std::fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
        // The name of a mount point may be in any encoding.
        for mount in files::decoded(&bytes).lines().filter_map(mount) {
            let point = below(&source.root, mount.point);
            let by_number = names
                .by_number
                .get(mount.number.as_str())
                .map(|name| (*name).to_owned());
            let Some(name) = by_number.or_else(|| names.of_path(&mount.source)) else {
                continue;
            };
            for disk in stack.disks_below([name.as_str()]) {
                let usage = used.entry(disk.to_owned()).or_default();
                let iso = mount.kind == "iso9660";
                usage.iso |= iso;
                usage.system |= !iso && SYSTEM.contains(&point.as_str());
                usage.mounts.push(point.clone());
            }
        }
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
        for name in swaps.filter_map(|path| names.of_path(&unescape(path))) {
            for disk in stack.disks_below([name.as_str()]) {
                used.entry(disk.to_owned()).or_default().swap = true;
            }
        }
        stack.used = used;
        Ok(stack)
    }

    /// Names of whole devices, no partitions.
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

    /// All that is built on `disk` and its partitions, the lower ones first.
    fn above<'a>(&'a self, disk: &'a str) -> Vec<&'a str> {
        let mut found: Vec<&str> = Vec::new();
        let mut open = BTreeSet::from([disk]);
        // No stack is higher than there are devices.
        for _ in 0..self.devices.len() {
            let own = open.iter().flat_map(|name| {
                std::iter::once(*name).chain(self.partitions(name).iter().map(String::as_str))
            });
            let own = own.filter_map(|name| self.devices.get(name));
            let next: BTreeSet<&str> = own
                .flat_map(|device| &device.holders)
                .map(String::as_str)
                .collect();
            if next.is_empty() {
                break;
            }
            // A device that is also reached on a longer way is higher in the stack.
            found.retain(|name| !next.contains(name));
            found.extend(&next);
            open = next;
        }
        found
    }

    /// The lowest devices that `names` are built on; a device that is built on nothing counts itself.
    fn disks_below<'a>(&'a self, names: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
        let mut bottom = Vec::new();
        let mut seen = BTreeSet::new();
        let mut open: Vec<&str> = names.into_iter().collect();
        while let Some(name) = open.pop() {
            if !seen.insert(name) {
                continue;
            }
            let Some(device) = self.devices.get(name) else {
                continue;
            };
            if let Some(disk) = &device.disk {
                open.push(disk);
            } else if device.slaves.is_empty() {
                bottom.push(name);
            } else {
                open.extend(device.slaves.iter().map(String::as_str));
            }
        }
        bottom
    }
}

/// Finds devices by number, by mapper name or by path, without a search through all of them.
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
        // Of two with the same number the first one counts.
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

    /// The device that a path such as `/dev/sda1`, `/dev/mapper/pve-root` or a link to one means.
    fn of_path(&self, path: &str) -> Option<String> {
        let mapped = path
            .strip_prefix("/dev/mapper/")
            .and_then(|mapped| self.by_mapped.get(mapped));
        if let Some(name) = mapped {
            return Some((*name).to_owned());
        }
        let real = std::fs::canonicalize(self.source.at(path)).ok();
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
    let mut found = BTreeMap::new();
    for name in names(&base).with_context(|| format!("reading {}", base.display()))? {
        let folder = base.join(&name);
        let mut partitions = names_in(&folder)?;
        partitions.retain(|part| {
            folder.join(part).join("partition").exists() || is_partition_name(&name, part)
        });
        partitions.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
        for part in &partitions {
            found.insert(
                part.clone(),
                Device {
                    disk: Some(name.clone()),
                    ..device(&folder.join(part))?
                },
            );
        }
        found.insert(
            name,
            Device {
                partitions,
                ..device(&folder)?
            },
        );
    }
    Ok(found)
}

/// Kernels before 2.6.33 have no `partition` attribute; the name says it.
fn is_partition_name(disk: &str, entry: &str) -> bool {
    entry.strip_prefix(disk).is_some_and(|rest| {
        let digits = rest.strip_prefix('p').unwrap_or(rest);
        !digits.is_empty() && digits.chars().all(|c| c.is_ascii_digit())
    })
}

fn device(folder: &Path) -> Result<Device> {
    let read = |name: &str| {
        std::fs::read_to_string(folder.join(name))
            .ok()
            .map(|text| text.trim().to_owned())
    };
    Ok(Device {
        disk: None,
        partitions: Vec::new(),
        slaves: names_in(&folder.join("slaves"))?,
        holders: names_in(&folder.join("holders"))?,
        number: read("dev").unwrap_or_default(),
        mapped: read("dm/name"),
    })
}

/// A device that was just removed has no folders any more. Any other error must not look like an empty
/// folder.
fn names_in(folder: &Path) -> Result<Vec<String>> {
    match names(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        found => found.with_context(|| format!("reading {}", folder.display())),
    }
}

fn names(folder: &Path) -> std::io::Result<Vec<String>> {
    std::fs::read_dir(folder)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// A line of mountinfo: ID PARENT MAJOR:MINOR ROOT POINT OPTIONS [TAGS] - TYPE SOURCE OPTIONS.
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

/// A mount point as it is seen from `root`; those elsewhere stay as they are.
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
