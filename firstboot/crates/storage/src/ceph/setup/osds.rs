//! Makes or starts the OSD on each disk that the disk step or `cias disk add` has recorded.

use std::fs::File;

use anyhow::{Context, Result, bail, ensure};
use cias_host::system::{Sysroot, System};
use cias_host::{files, outcome};
use cias_machine::data_disks::{DiskVerdict, PlannedDisk};
use cias_machine::facts::disks::{Disk, DiskSignatures};
use cias_machine::facts::signatures::{Signature, SignatureKind};
use cias_machine::install::preinstall::clear;
use cias_platform::ceph::forming::{self, OsdVolume};
use cias_platform::ceph::{self, Osd, OsdId, OsdMap};
use cias_site::Site;
use nix::fcntl::Flock;

use crate::disks::DataDisks;
use crate::disks::osd_disks::{OsdDisk, OsdDiskState};
use crate::disks::record::DiskRecord;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum DiskTask {
    Create,
    Activate,
    /// The disk holds something that nobody has released.
    LeaveAlone,
    Refuse(String),
}

/// Decides about a disk that is not settled. `osds` are the cluster's OSDs on it. An OSD that the
/// cluster does not know may have run before it was purged, or belong to another Ceph.
pub(super) fn decide(
    entry: &OsdDisk,
    planned: &PlannedDisk,
    osds: &[Osd],
    has_unknown_osd: bool,
) -> DiskTask {
    if let DiskSignatures::Unreadable(why) = &planned.disk.contents {
        return DiskTask::Refuse(format!("it can't be read ({why})"));
    }
    if osds.iter().any(|osd| !osd.has_never_run()) {
        return DiskTask::Activate;
    }

    let is_half_made = entry.state == OsdDiskState::Begun && !has_unknown_osd;
    let may_erase =
        |found: &Signature| entry.contents.contains(found) || (is_half_made && is_leftover(found));
    if !entry.awaits_osd() || !planned.disk.signatures().all(may_erase) {
        return DiskTask::LeaveAlone;
    }
    match &planned.verdict {
        DiskVerdict::Format => DiskTask::Create,
        DiskVerdict::Refuse(reason) => DiskTask::Refuse(reason.clone()),
        DiskVerdict::System | DiskVerdict::Reuse { .. } => DiskTask::LeaveAlone,
    }
}

/// Whether an interrupted wipe or `ceph-volume` may have left this.
fn is_leftover(found: &Signature) -> bool {
    found.is_of_ceph()
        || matches!(found.kind, SignatureKind::Unknown | SignatureKind::WipedGpt)
        || (found.kind == SignatureKind::LvmPv && found.group.is_none())
}

/// Is held while a disk's entry is acted on or changed.
pub(crate) fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::lock_blocking(&root.path("/run/cias/osds.lock"))
}

/// The cluster's OSDs, and the volumes on this node's disks.
#[derive(Default)]
pub(crate) struct OsdInventory {
    pub(crate) osds: Vec<Osd>,
    volumes: Vec<OsdVolume>,
}

impl OsdInventory {
    pub(crate) fn read(system: &System) -> Result<Self> {
        Ok(Self {
            osds: OsdMap::read(system)?.osds,
            volumes: OsdVolume::list(system)?,
        })
    }

    fn volumes_on(&self, disk: &Disk) -> impl Iterator<Item = &OsdVolume> {
        let is_on_disk = |volume: &&OsdVolume| disk.device_paths().any(|path| volume.is_on(path));
        self.volumes.iter().filter(is_on_disk)
    }

    /// The OSDs whose data is on `disk`.
    pub(crate) fn osds_on(&self, disk: &Disk) -> Vec<Osd> {
        let osds = self.osds.iter().filter(|osd| self.is_data_disk(disk, osd));
        osds.cloned().collect()
    }

    /// The other OSDs that need `disk`, for their database or their log.
    pub(crate) fn dependants_of(&self, disk: &Disk) -> Vec<OsdId> {
        // A database on a plain partition has only its label, with the UUID of its OSD.
        let has_part = |osd: &&Osd| {
            self.volumes_on(disk).any(|volume| volume.belongs_to(osd))
                || disk.signatures().any(|it| is_label_of(it, osd))
        };
        let osds = self.osds.iter().filter(has_part);
        let others = osds.filter(|osd| !self.is_data_disk(disk, osd));
        others.map(|osd| osd.id).collect()
    }

    pub(crate) fn is_up(&self, id: OsdId) -> bool {
        self.osds.iter().any(|osd| osd.id == id && osd.is_up())
    }

    fn is_data_disk(&self, disk: &Disk, osd: &Osd) -> bool {
        // An OSD without LVM has its UUID at the start of the disk.
        self.volumes_on(disk).any(|it| it.holds_data_of(osd))
            || disk
                .contents
                .signatures()
                .iter()
                .any(|it| is_label_of(it, osd))
    }
}

fn is_label_of(found: &Signature, osd: &Osd) -> bool {
    found.uuid.as_ref() == Some(&osd.uuid)
}

/// The paths of the disks with an OSD that the administrator has not given up.
pub(super) fn unreleased_osd_disks(system: &System, site: &Site) -> Result<Vec<String>> {
    let record = DiskRecord::read(&system.root)?;
    if record.osd_disks.iter().all(OsdDisk::awaits_osd) {
        return Ok(Vec::new());
    }
    let mut paths = Vec::new();
    for PlannedDisk { disk, .. } in DataDisks::new(site).osd_candidates(system)? {
        if disk.carries_osd() && !record.osd_disk(&disk).is_some_and(OsdDisk::awaits_osd) {
            paths.push(disk.path.display().to_string());
        }
    }
    Ok(paths)
}

/// Tries each disk that is not settled, whether or not another fails.
pub(super) fn settle_disks(system: &System, site: &Site, announce: &dyn Fn(&str)) -> Result<()> {
    let _lock = lock(&system.root)?;
    let mut results = Vec::new();
    for entry in DiskRecord::read(&system.root)?.osd_disks {
        if entry.state != OsdDiskState::Settled {
            results.push(settle_disk(system, site, &entry, announce).map(drop));
        }
    }
    outcome::join_errors(results)
}

/// Returns whether the disk has an OSD of this cluster now. The caller holds the [`lock`].
pub(crate) fn settle_disk(
    system: &System,
    site: &Site,
    entry: &OsdDisk,
    announce: &dyn Fn(&str),
) -> Result<bool> {
    let root = &system.root;
    let plan = DataDisks::new(site).osd_candidates(system)?;
    let Some(planned) = plan.iter().find(|it| entry.disk.matches(&it.disk)) else {
        // A disk that returns may have been used elsewhere, so the rules decide about it again.
        DiskRecord::update(root, |record| record.osd_disks.retain(|it| it != entry))?;
        return Ok(false);
    };
    let disk = &planned.disk;
    let path = disk.path.display();
    let inventory = OsdInventory::read(system)?;
    let osds = inventory.osds_on(disk);
    let names_osd = inventory.volumes_on(disk).any(OsdVolume::names_osd)
        || disk
            .signatures()
            .any(|it| it.kind == SignatureKind::Bluestore);
    let has_unknown_osd = osds.is_empty() && names_osd;

    let task = match decide(entry, planned, &osds, has_unknown_osd) {
        // Whoever has released the disk, it has the database of an OSD of this cluster.
        DiskTask::Create if !inventory.dependants_of(disk).is_empty() => DiskTask::LeaveAlone,
        task => task,
    };
    match &task {
        DiskTask::Create => {
            announce(&format!("making an OSD on {path}"));
            create(system, disk, &osds).with_context(|| format!("making an OSD on {path}"))?;
        }
        DiskTask::Activate => {
            announce(&format!("starting the OSD on {path}"));
            for osd in &osds {
                forming::activate_osd(system, osd)?;
            }
        }
        DiskTask::LeaveAlone => {
            log::warn!(
                "ceph: {path} has other data than an OSD of this cluster, and is left alone"
            );
        }
        DiskTask::Refuse(reason) => {
            bail!("{path} gets no OSD, because {reason}; `cias disk remove {path}` gives it up")
        }
    }
    forming::sync_system_disk(system)?;
    DiskRecord::set_osd_disk(root, disk, OsdDiskState::Settled)?;
    Ok(task != DiskTask::LeaveAlone)
}

/// `unfinished` are OSDs on the disk that have never run, and so have no data.
fn create(system: &System, disk: &Disk, unfinished: &[Osd]) -> Result<()> {
    for osd in unfinished {
        // The boot may be starting the OSD just now.
        forming::stop_osd(system, osd.id)?;
        let unused = OsdMap::read(system)?.ids_where(Osd::has_never_run);
        ensure!(unused.contains(&osd.id), "osd.{} has just started", osd.id);
    }

    DiskRecord::set_osd_disk(&system.root, disk, OsdDiskState::Begun)?;
    for osd in unfinished {
        ceph::purge_osd(system, osd.id)?;
    }
    if disk.carries_osd() {
        forming::zap_disk(system, &disk.path)?;
    } else {
        clear::clear_disk(system, disk)?;
        clear::ensure_cleared(system, disk)?;
    }
    // `pveceph` asks udev whether the disk is in use.
    clear::wait_for_udev(system)?;
    forming::create_osd(system, &disk.path)
}
