//! The disks of a VM that fit the site's rules. Pure.

use anyhow::{Context, Result, ensure};
use cias_machine::install::preinstall::choose::glob_matches;
use cias_site::values::wwn_digits;
use cias_site::zfs_pool::PoolLayout;
use cias_site::{DiskFilter, Site};

use super::server::needs_full_size_master;
use crate::qemu::escape;

const DISK_GIB: u32 = 32;

/// Enough for a Master, and for Proxmox's volumes beside those that the site sizes.
const LARGE_DISK_GIB: u32 = 80;

/// Too small for any installer.
const FILLER_BYTES: u64 = 1 << 20;

const MAX_DISKS_PER_BUS: u8 = 16;

/// The lengths of these fields in QEMU's devices.
const MAX_SERIAL_BYTES: usize = 20;
const MAX_SCSI_SERIAL_BYTES: usize = 36;
const MAX_SCSI_MODEL_BYTES: usize = 16;
const WWN_DIGITS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DiskBus {
    Virtio,
    Scsi,
    Nvme,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskRole {
    System,
    /// Takes a name such as `/dev/sda` during the installation, so that a system disk gets the next.
    Filler,
    /// Is attached after the installation, so that no rule for the system disk can choose it.
    Data,
}

#[derive(Debug)]
pub(super) struct DiskPlan {
    pub(super) role: DiskRole,
    pub(super) bytes: u64,
    pub(super) bus: DiskBus,
    position: u8,
    serial: String,
    model: Option<String>,
    wwn: Option<String>,
}

impl DiskPlan {
    fn new(role: DiskRole, bytes: u64, serial: String) -> Self {
        Self {
            role,
            bytes,
            bus: DiskBus::Virtio,
            position: 0,
            serial,
            model: None,
            wwn: None,
        }
    }

    /// Whether a disk on `bus` can report this serial number, model and world wide name.
    fn fits(&self, bus: DiskBus) -> bool {
        if bus != DiskBus::Scsi {
            return self.serial.len() <= MAX_SERIAL_BYTES
                && self.model.is_none()
                && self.wwn.is_none();
        }
        self.serial.len() <= MAX_SCSI_SERIAL_BYTES
            && self
                .model
                .as_ref()
                .is_none_or(|it| it.len() <= MAX_SCSI_MODEL_BYTES)
            && self.wwn.as_ref().is_none_or(|it| it.len() == WWN_DIGITS)
    }

    /// This disk at the first free position whose path matches the pattern `path`.
    fn placed(self, path: &str, others: &[Self]) -> Option<Self> {
        for bus in [DiskBus::Virtio, DiskBus::Scsi, DiskBus::Nvme] {
            for position in 0..MAX_DISKS_PER_BUS {
                let is_free = others
                    .iter()
                    .all(|it| (it.bus, it.position) != (bus, position));
                if is_free && self.fits(bus) && glob_matches(path, &device_path(bus, position)) {
                    return Some(Self {
                        bus,
                        position,
                        ..self
                    });
                }
            }
        }
        None
    }

    /// The value of `-device`, without the drive.
    pub(super) fn device(&self) -> String {
        let serial = escape(&self.serial);
        let mut properties = vec![match self.bus {
            DiskBus::Virtio => format!("virtio-blk-pci,serial={serial}"),
            DiskBus::Scsi => format!("scsi-hd,serial={serial},device_id={serial}"),
            DiskBus::Nvme => format!("nvme,serial={serial}"),
        }];
        properties.extend(
            self.model
                .iter()
                .map(|it| format!("product={}", escape(it))),
        );
        properties.extend(self.wwn.iter().map(|it| format!("wwn=0x{it}")));
        properties.join(",")
    }
}

fn device_path(bus: DiskBus, position: u8) -> String {
    let letter = char::from(b'a' + position);
    match bus {
        DiskBus::Virtio => format!("/dev/vd{letter}"),
        DiskBus::Scsi => format!("/dev/sd{letter}"),
        DiskBus::Nvme => format!("/dev/nvme{position}n1"),
    }
}

/// The disks of the server `number`, in the order in which the kernel names them.
pub(super) fn plan_disks(site: &Site, number: usize) -> Result<Vec<DiskPlan>> {
    let filter = &site.install.disk;
    ensure!(
        filter.id_serial.is_none(),
        "no disk of QEMU fits its install.disk.id_serial, which udev derives from the hardware"
    );
    let mut disks = Vec::new();
    for index in 0..=usize::from(site.install.filesystem.is_mirror()) {
        let of_this_disk = |values: Vec<&str>| {
            values
                .get(index)
                .or(values.first())
                .map(ToString::to_string)
        };
        let serial = of_this_disk(filter.serials()).unwrap_or(format!("TRY{number}-SYSTEM{index}"));
        let mut disk = DiskPlan::new(DiskRole::System, system_disk_bytes(site, filter), serial);
        disk.model = filter.model.as_deref().map(example_of);
        disk.wwn = of_this_disk(filter.wwns()).map(|it| wwn_digits(&it).to_owned());

        let placed = disk.placed(
            of_this_disk(filter.paths()).as_deref().unwrap_or("*"),
            &disks,
        );
        disks.push(placed.context("no disk of QEMU fits its install.disk: only /dev/sdX has a model or a wwn, each of up to 16 characters")?);
    }

    let taken: Vec<_> = disks.iter().map(|it| (it.bus, it.position)).collect();
    for (bus, position) in taken {
        for earlier in 0..position {
            let spacer = DiskPlan::new(
                DiskRole::Filler,
                FILLER_BYTES,
                format!("FILLER{}", disks.len()),
            );
            disks.extend(spacer.placed(&device_path(bus, earlier), &disks));
        }
    }

    let config = &site.disks;
    let pool_size = 1 + usize::from(config.zfs_pool == Some(PoolLayout::Mirror));
    let groups: &[_] = match &config.zfs_match[..] {
        _ if config.system_volume_gib.is_some() => &[],
        _ if !config.enable => &[("DATA", &[][..], 1)],
        [] => &[("DATA", &config.models[..], pool_size)],
        of_pool => &[
            ("DATA", &config.models[..], 1),
            ("POOL", of_pool, pool_size),
        ],
    };
    for &(name, selectors, count) in groups {
        for (index, suffix) in ["", "2"].into_iter().enumerate().take(count) {
            let serial = format!("TRY{number}-{name}{suffix}");
            let disk = data_disk(serial, selectors, index, &disks);
            disks.push(
                disk.context("no disk of QEMU fits disks.match: a model has up to 16 characters")?,
            );
        }
    }
    disks.sort_by_key(|disk| (disk.bus, disk.position));
    Ok(disks)
}

/// The data disk number `index` among those that fit `selectors`. Of QEMU's disks, Linux takes one
/// on SCSI for a hard disk, and one on NVMe for an SSD.
fn data_disk(
    serial: String,
    selectors: &[String],
    index: usize,
    others: &[DiskPlan],
) -> Option<DiskPlan> {
    let mut disk = DiskPlan::new(DiskRole::Data, u64::from(DISK_GIB) << 30, serial);
    let mut selectors = selectors.to_vec();
    selectors.sort_by_key(|it| example_of(it).len());

    let mut path = "*";
    // Only one disk can have a serial number, and any number can fit another selector.
    let has_serial = selectors
        .first()
        .is_some_and(|it| it.starts_with("serial="));
    let selector = selectors.get(if has_serial { index } else { 0 });
    match selector.and_then(|it| it.split_once('=')) {
        Some(("serial", number)) => number.clone_into(&mut disk.serial),
        Some(("type", "hdd")) => path = "/dev/sd*",
        Some(("type", _)) => path = "/dev/nvme*",
        _ => disk.model = selector.map(|pattern| example_of(pattern)),
    }
    disk.placed(path, others)
}

fn system_disk_bytes(site: &Site, filter: &DiskFilter) -> u64 {
    let configured_gib = |name| site.install.size_gib(name).unwrap_or(0);
    let reserved = configured_gib("swapsize")
        + configured_gib("minfree")
        + site.disks.system_volume_gib.unwrap_or(0);
    let gib = if reserved > 0 || needs_full_size_master(site) {
        // Swap may take half of a disk, and the root volume grows with it.
        LARGE_DISK_GIB + 2 * reserved
    } else {
        DISK_GIB
    };
    let gib = gib
        .max(configured_gib("hdsize"))
        .max(filter.min_gib.unwrap_or(0));
    u64::from(gib.min(filter.max_gib.unwrap_or(u32::MAX))) << 30
}

/// A short model that matches `pattern`. The kernel drops the blanks at a model's ends.
fn example_of(pattern: &str) -> String {
    let shortest = pattern.replace('*', "").replace('?', "X");
    if shortest.is_empty() || shortest.trim() != shortest {
        return pattern.replace(['*', '?'], "X");
    }
    shortest
}
