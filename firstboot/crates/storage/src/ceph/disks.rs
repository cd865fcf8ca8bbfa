//! What `cias disk` shows and does on a site with Ceph.

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_machine::data_disks::{DiskVerdict, PlannedDisk};
use cias_machine::facts::disks::Disk;
use cias_platform::ceph::{self, CephDaemons, CrushMap, Osd, OsdChange, OsdId, forming};
use cias_site::Site;
use cias_state::journal;

use super::removal::OsdRemoval;
use super::setup::osds::{self, OsdInventory};
use crate::disks::addition::{refusal, require_erasable};
use crate::disks::list::{DiskList, ListedDisk};
use crate::disks::osd_disks::{OsdDisk, OsdDiskState};
use crate::disks::record::DiskRecord;
use crate::disks::{DataDisks, describe_contents, is_same_device};

/// This node's disks and OSDs.
struct NodeDisks {
    candidates: Vec<PlannedDisk>,
    inventory: OsdInventory,
    /// The OSDs that last ran on this node, whether or not their disks are still there.
    own_ids: Vec<OsdId>,
    /// Those of them that have no weight in the CRUSH map.
    weightless_ids: Vec<OsdId>,
}

impl NodeDisks {
    fn read(system: &System, site: &Site) -> Result<Self> {
        let root = &system.root;
        let mut disks = Self {
            candidates: DataDisks::new(site).osd_candidates(system)?,
            inventory: OsdInventory::default(),
            own_ids: Vec::new(),
            weightless_ids: Vec::new(),
        };
        let has_osd = disks.candidates.iter().any(|it| it.disk.carries_osd());
        if ceph::is_set_up(root)? && (has_osd || forming::installed_major(root)?.is_some()) {
            disks.inventory = OsdInventory::read(system).context("asking Ceph for its OSDs")?;
            disks.own_ids = CephDaemons::read(system)?.osds_on(&journal::read_identity(root)?.name);
            let crush = CrushMap::read(system)?;
            disks.weightless_ids.clone_from(&disks.own_ids);
            disks.weightless_ids.retain(|id| !crush.has_weight(*id));
        }
        Ok(disks)
    }

    fn find(&self, system: &System, target: &str) -> Result<&PlannedDisk> {
        let is_target = |it: &&PlannedDisk| is_same_device(&system.root, target, &it.disk.path);
        self.candidates.iter().find(is_target).ok_or_else(|| {
            ErrorClass::BadInput.error(format!(
                "this node has no disk {target}: `cias disk list` shows its disks and OSDs"
            ))
        })
    }

    /// The OSDs on `disk` that may have data.
    fn used_ids(&self, disk: &Disk) -> Vec<OsdId> {
        let mut osds = self.inventory.osds_on(disk);
        osds.retain(|osd| !osd.has_never_run());
        osds.iter().map(|osd| osd.id).collect()
    }

    fn disk_of(&self, id: OsdId) -> Option<&Disk> {
        let mut disks = self.candidates.iter().map(|it| &it.disk);
        disks.find(|disk| self.used_ids(disk).contains(&id))
    }

    /// Says which OSDs on other disks need `disk`, if any do.
    fn describe_dependants(&self, disk: &Disk) -> Option<String> {
        let ids = self.inventory.dependants_of(disk);
        let names: Vec<String> = ids.iter().map(|id| format!("osd.{id}")).collect();
        (!ids.is_empty()).then(|| format!("it has the database or log of {}", names.join(", ")))
    }

    fn require_no_dependants(&self, disk: &Disk, target: &str) -> Result<()> {
        match self.describe_dependants(disk) {
            Some(why) => Err(refusal(target, &format!("{why}: remove those OSDs first"))),
            None => Ok(()),
        }
    }
}

pub fn list(system: &System, site: &Site) -> Result<DiskList> {
    let mut list = DataDisks::new(site).list(system)?;
    let disks = match NodeDisks::read(system, site) {
        Ok(disks) => disks,
        // The serial numbers are needed most when Ceph does not answer.
        Err(error) => {
            for row in list.disks.iter_mut().filter(|it| it.state != "system") {
                row.state = "unknown";
                row.reason = Some(format!("{error:#}"));
            }
            return Ok(list);
        }
    };
    let record = DiskRecord::read(&system.root)?;
    for planned in &disks.candidates {
        let disk = &planned.disk;
        let row = list
            .disks
            .iter_mut()
            .find(|it| it.path.as_ref() == Some(&disk.path));
        let osds = disks.inventory.osds_on(disk);
        let usage = describe_use(&disks, planned, record.osd_disk(disk), &osds);
        if let (Some(row), Some(usage)) = (row, usage) {
            (row.state, row.reason) = usage;
            row.osds = osds.iter().map(|osd| osd.id).collect();
        }
    }

    // An OSD that runs without a listed disk has its data on a partition or on a remote disk.
    for &id in disks
        .own_ids
        .iter()
        .filter(|id| disks.disk_of(**id).is_none() && !disks.inventory.is_up(**id))
    {
        list.disks.push(ListedDisk {
            state: "missing",
            osds: vec![id],
            reason: Some(format!(
                "if its disk is dead, run `cias disk remove osd.{id}`"
            )),
            ..ListedDisk::default()
        });
    }
    Ok(list)
}

/// The state of a disk and its reason, unless the disk has nothing to do with Ceph.
fn describe_use(
    disks: &NodeDisks,
    planned: &PlannedDisk,
    entry: Option<&OsdDisk>,
    osds: &[Osd],
) -> Option<(&'static str, Option<String>)> {
    let path = planned.disk.path.display();
    let dependants = disks.describe_dependants(&planned.disk);
    let is_draining = |osd: &Osd| !osd.is_in() || disks.weightless_ids.contains(&osd.id);
    let (state, reason) = if osds.iter().any(Osd::has_never_run) {
        ("pending", "it has not started yet".to_owned())
    } else if osds.iter().any(|osd| !osd.is_up()) {
        (
            "down",
            format!("if the disk is dead, run `cias disk remove {path}`"),
        )
    } else if osds.iter().any(is_draining) {
        (
            "draining",
            "`cias disk remove` goes on, `cias disk add` calls it off".to_owned(),
        )
    } else if !osds.is_empty() || dependants.is_some() {
        return Some(("data", dependants));
    } else if planned.verdict != DiskVerdict::Format {
        return None;
    } else if entry.is_some_and(OsdDisk::awaits_osd) {
        (
            "pending",
            "it gets an OSD; `cias status` shows what that waits for".to_owned(),
        )
    } else if planned.disk.carries_osd() {
        (
            "unused",
            format!(
                "this cluster does not know its OSD; `cias disk add {path} --wipe` would overwrite it"
            ),
        )
    } else if entry.is_some() {
        ("unused", format!("it waits for `cias disk add {path}`"))
    } else {
        return None;
    };
    Some((state, Some(reason)))
}

/// The plan of `cias disk add`.
pub struct OsdAddition {
    disk: Disk,
    /// The cluster's OSDs on the disk. With any, nothing is erased.
    kept_ids: Vec<OsdId>,
    /// Those of them whose weight is restored.
    weightless_ids: Vec<OsdId>,
}

impl OsdAddition {
    pub fn plan(system: &System, site: &Site, target: &str, may_wipe: bool) -> Result<Self> {
        let disks = NodeDisks::read(system, site)?;
        let planned = disks.find(system, target)?;
        let disk = &planned.disk;
        let kept_ids = disks.used_ids(disk);
        if kept_ids.is_empty() {
            disks.require_no_dependants(disk, target)?;
            require_erasable(planned, target, may_wipe)?;
        }
        let mut weightless_ids = kept_ids.clone();
        weightless_ids.retain(|id| disks.weightless_ids.contains(id));
        Ok(Self {
            disk: disk.clone(),
            kept_ids,
            weightless_ids,
        })
    }

    pub fn describe(&self) -> String {
        let disk = self.disk.describe();
        match self.kept_ids.first() {
            Some(id) if !self.weightless_ids.is_empty() => {
                format!("{disk}, which has osd.{id}, gets its weight in Ceph back")
            }
            Some(id) => format!("{disk}, which has osd.{id}, is used as it is"),
            None => format!(
                "{disk}, which holds {}, is ERASED and gets an OSD",
                describe_contents(&self.disk)
            ),
        }
    }

    /// Returns `false` if the disk must wait for the setup of Ceph.
    pub fn run(&self, system: &System, site: &Site) -> Result<bool> {
        let root = &system.root;
        let state = if self.kept_ids.is_empty() {
            OsdDiskState::Released
        } else {
            OsdDiskState::Found
        };
        let _lock = osds::lock(root)?;
        // Only the contents that the plan has shown are released.
        DiskRecord::set_osd_disk(root, &self.disk, state)?;
        ceph::change_osds(system, OsdChange::MarkIn, &self.kept_ids)?;
        for id in &self.weightless_ids {
            ceph::set_crush_weight(system, *id, self.disk.size / self.kept_ids.len() as u64)?;
        }
        if !super::setup::accepts_osds(system, site)? {
            return Ok(false);
        }

        let entry = OsdDisk::new(&self.disk, state);
        if !osds::settle_disk(system, site, &entry, &|message| log::info!("{message}"))? {
            return Err(refusal(
                &self.disk.path.to_string_lossy(),
                "it has changed since the plan was shown",
            ));
        }
        Ok(true)
    }
}

/// The plan of `cias disk remove`.
pub struct OsdDiskRemoval {
    /// `None` if the disk is missing or unreadable, or if other OSDs go on using it.
    disk: Option<Disk>,
    /// `None` if the disk still waits for its OSD.
    osds: Option<OsdRemoval>,
}

impl OsdDiskRemoval {
    /// `target` is a disk, or an OSD such as `osd.3`.
    pub fn plan(system: &System, site: &Site, target: &str) -> Result<Self> {
        let disks = NodeDisks::read(system, site)?;
        if let Some(id) = disks
            .own_ids
            .iter()
            .find(|id| target == format!("osd.{id}"))
        {
            let becomes_unused = |disk: &&Disk| {
                disks.used_ids(disk) == [*id] && disks.inventory.dependants_of(disk).is_empty()
            };
            return Ok(Self {
                disk: disks.disk_of(*id).filter(becomes_unused).cloned(),
                osds: Some(OsdRemoval::plan(system, &[*id])?),
            });
        }

        let disk = &disks.find(system, target)?.disk;
        disks.require_no_dependants(disk, target)?;
        let ids: Vec<OsdId> = disks
            .inventory
            .osds_on(disk)
            .iter()
            .map(|osd| osd.id)
            .collect();
        let osds = if ids.is_empty() {
            require_waiting(
                system,
                disk,
                "no OSD of this cluster was found on it; `cias disk list` names the OSD of a dead disk",
            )?;
            None
        } else {
            Some(OsdRemoval::plan(system, &ids)?)
        };
        Ok(Self {
            disk: Some(disk.clone()),
            osds,
        })
    }

    pub fn describe(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.osds.iter().flat_map(OsdRemoval::describe).collect();
        if let Some(disk) = &self.disk {
            lines.push(format!(
                "{} stays unused until `cias disk add`",
                disk.describe()
            ));
        }
        lines
    }

    pub fn run(&self, system: &System) -> Result<()> {
        if let Some(disk) = &self.disk {
            let _lock = osds::lock(&system.root)?;
            if self.osds.is_none() {
                require_waiting(system, disk, "it has changed since the plan was shown")?;
            }
            DiskRecord::set_osd_disk(&system.root, disk, OsdDiskState::Settled)?;
        }
        match &self.osds {
            Some(osds) => osds.run(system),
            None => Ok(()),
        }
    }
}

fn require_waiting(system: &System, disk: &Disk, otherwise: &str) -> Result<()> {
    match DiskRecord::read(&system.root)?.osd_disk(disk) {
        Some(entry) if entry.state != OsdDiskState::Settled => Ok(()),
        _ => Err(refusal(&disk.path.to_string_lossy(), otherwise)),
    }
}
