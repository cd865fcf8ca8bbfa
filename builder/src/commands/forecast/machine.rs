//! Predicts what would happen on one server: to its disks, its NICs and its role in the cluster.
//! Pure. The decisions are made by the same functions that the installer and the node use.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_machine::data_disks::decide::selects;
use cias_machine::data_disks::{self, DataDiskPolicy, DiskVerdict, PlannedDisk};
use cias_machine::eligibility::{PINNED_PRIORITY, eligibility};
use cias_machine::facts::disks::{Disk, DiskSignatures, SYSTEM_VOLUME_PATH};
use cias_machine::facts::{Hardware, Nic, ServerFacts, minimum};
use cias_machine::install::preinstall::disk_rules::DiskRules;
use cias_machine::install::preinstall::preconditions;
use cias_machine::install::survey::forecast::ChosenDisks;
use cias_machine::install::survey::{Survey, forecast};
use cias_platform::Platform;
use cias_site::{HardwareId, MachineEntry, NodeIdentity, Site, installed};
use serde::Serialize;

use super::ceph::CephForecast;
use super::uncertainties;
use crate::source::family;

/// What would happen on one server.
#[derive(Debug, Serialize)]
pub(crate) struct ServerForecast {
    /// The name of the file with the server's facts.
    pub(crate) facts: String,
    pub(crate) machine: FirmwareIdentity,
    /// Why the installer would refuse; `None` if it would install.
    pub(crate) refusal: Option<String>,
    /// The disk that would be cleared for the system.
    pub(crate) system: Option<SystemDiskForecast>,
    /// The other disk of a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) second_system: Option<SystemDiskForecast>,
    /// The file system of the system disk.
    pub(crate) filesystem: String,
    /// A sentence for each disk: chosen, or why not.
    pub(crate) disks: Vec<String>,
    /// What happens to the other disks at the first boot.
    pub(crate) data: Vec<DataDiskForecast>,
    /// A sentence for each selector in the server's entry that matches none of those disks.
    pub(crate) unmatched_disks: Vec<String>,
    /// The site uses `MooseFS`, and this server would be installed without a disk for it.
    pub(crate) lacks_data_disk: bool,
    /// Only in a site with Ceph, and for a server that would be installed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ceph: Option<CephForecast>,
    /// The NICs, those in the bond first.
    #[serde(rename = "ports")]
    pub(crate) nics: Vec<NicForecast>,
    /// A sentence for each selector of the site that matches none of them.
    pub(crate) unmatched_ports: Vec<String>,
    /// Address and names, if the site file fixes them.
    pub(crate) node: Option<NodeIdentity>,
    /// That node's addresses in the further networks.
    pub(crate) other_addresses: Vec<Ipv4Addr>,
    /// The host name in the server's entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Whether the server may become the founder, and so the Master. Unknown without a system disk.
    pub(crate) master: Option<MasterForecast>,
    /// What can't be known before the server boots from the install media.
    pub(crate) unknown: Vec<String>,
}

/// The server's identity according to its firmware.
#[derive(Debug, Serialize)]
pub(crate) struct FirmwareIdentity {
    pub(crate) vendor: Option<String>,
    pub(crate) product: Option<String>,
    pub(crate) serial: Option<String>,
}

/// The disk for the system.
#[derive(Debug, Serialize)]
pub(crate) struct SystemDiskForecast {
    /// The device on the server that gave the facts.
    pub path: String,
    /// The device with size, model and serial number.
    pub(crate) name: String,
    /// The data that would be lost; `None` if the disk holds none.
    pub(crate) holds: Option<String>,
    /// The volume groups on the system disks, which are stopped first.
    pub(crate) groups: Vec<String>,
}

/// A disk that is not the system's.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the JSON")]
pub(crate) struct DataDiskForecast {
    /// Device, size, model and serial number.
    pub(crate) name: String,
    /// Whether the kernel takes it for a hard disk.
    pub(crate) rotational: bool,
    /// Whether the disk is formatted, which destroys its data.
    pub(crate) formatted: bool,
    /// Whether the disk becomes or stays an OSD of Ceph.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) osd: bool,
    /// Whether the disk goes into a new ZFS pool.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) zfs_pool: bool,
    /// The mount point; `None` for an OSD or a disk of the ZFS pool, and if the disk is left alone.
    #[serde(rename = "point")]
    pub(crate) mount_point: Option<String>,
    /// Why the disk is left alone.
    pub(crate) reason: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct NicForecast {
    /// The interface name on the server that gave the facts.
    pub(crate) name: String,
    pub(crate) mac: String,
    /// The kernel module.
    pub(crate) driver: Option<String>,
    /// Why the NIC is not in the bond; `None` if it is.
    pub(crate) unused: Option<String>,
    /// Whether the NIC stays in the bond only if it reaches the LAN.
    pub(crate) probed: bool,
}

/// Whether a server may become the Master.
#[derive(Debug, Serialize)]
pub(crate) struct MasterForecast {
    pub(crate) possible: bool,
    /// Whether `role.founder` names the server. Then no election is held.
    pub(crate) pinned: bool,
    /// The highest priority wins the election.
    pub(crate) priority: u8,
    /// The server's address and names if it becomes the founder.
    #[serde(rename = "place")]
    pub(crate) identity: NodeIdentity,
    /// Why the server may not become the Master.
    pub(crate) obstacles: Vec<String>,
}

impl ServerForecast {
    /// Predicts what `site`, which was read from `site_file`, means for the server of `survey`.
    /// Fails if the site file contradicts itself about this server.
    pub(crate) fn new(
        platform: Platform,
        site: &Site,
        site_file: &str,
        facts: String,
        survey: &Survey,
        reinstall: bool,
    ) -> Result<Self> {
        let server_facts = survey
            .report
            .facts
            .clone()
            .with_nic_rules(&site.network.ports);
        let hardware = &server_facts.hardware;
        let hardware_id = server_facts.hardware_id();
        let entry = site
            .matching_entry(&hardware_id)
            .with_context(|| facts.clone())?;

        let has_entry = preconditions::check_has_entry(site, entry);
        let site = &site.for_server(entry);
        let filter = &site.install.disk;
        let rules = DiskRules::new(platform, survey.installer.by_uefi, site);
        let foreseen = forecast::forecast_install(survey, filter, rules, reinstall);
        let (system, refusal) = match has_entry
            .and(foreseen.system_disk)
            .and_then(|disk| preconditions::check_has_nic(&server_facts).map(|()| disk))
        {
            Ok(disk) => (Some(disk), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };

        let items = system.as_ref().map_or_else(Vec::new, |system| {
            plan_data_disks(platform, site, survey, system)
        });
        let data: Vec<_> = items
            .iter()
            .filter_map(|item| DataDiskForecast::of(item, site))
            .collect();
        let ceph = (site.ceph.enable && system.is_some())
            .then(|| CephForecast::new(site, &server_facts, &data));
        let node = if site.is_founder(&hardware_id) {
            Some(site.founder_identity(entry))
        } else {
            entry.and_then(|entry| site.entry_identity(entry))
        };
        let master = system
            .as_ref()
            .map(|system| forecast_master(site, site_file, hardware, &hardware_id, system));
        let unknown = uncertainties::list(
            rules.installer,
            survey,
            filter,
            system.as_ref(),
            &items,
            reinstall,
        );

        let mut system_disks = system.iter().flat_map(SystemDiskForecast::of);
        Ok(Self {
            facts,
            machine: FirmwareIdentity {
                vendor: hardware.vendor.clone(),
                product: hardware.product.clone(),
                serial: hardware.serial.clone(),
            },
            refusal,
            filesystem: family::of_version(platform.site_version())
                .system_filesystem(site)
                .to_owned(),
            unmatched_disks: entry.map_or_default(|entry| unmatched_disks(entry, &items)),
            other_addresses: node
                .as_ref()
                .map_or_default(|node| site.other_addresses_of(node.address)),
            disks: foreseen
                .table
                .iter()
                .map(|line| line.trim().to_owned())
                .collect(),
            data,
            ceph,
            lacks_data_disk: site.moosefs.enable
                && system.is_some()
                && items.iter().all(|item| item.mount_point().is_none()),
            nics: forecast_nics(site, &server_facts),
            unmatched_ports: server_facts.unmatched_selectors(&site.network.ports),
            node,
            name: entry.and_then(|entry| entry.name.clone()),
            master: master.transpose()?,
            unknown,
            system: system_disks.next(),
            second_system: system_disks.next(),
        })
    }
}

/// What the first boot of the installed system does with each disk.
fn plan_data_disks(
    platform: Platform,
    site: &Site,
    survey: &Survey,
    system: &ChosenDisks,
) -> Vec<PlannedDisk> {
    // An array or volume group that no longer runs then does not protect its disks, so none counts
    // as running.
    let disks_at_boot = forecast::disks_at_boot(survey).into_iter().map(|disk| {
        let disk = Disk {
            holders: Vec::new(),
            sibling_disks: Vec::new(),
            ..disk
        };
        if system.disks.iter().any(|chosen| chosen.name == disk.name) {
            Disk {
                system: true,
                partitions: Vec::new(),
                contents: DiskSignatures::Read(Vec::new()),
                ..disk
            }
        } else {
            disk
        }
    });
    let mut disks_at_boot: Vec<Disk> = disks_at_boot.collect();
    if let Some(gib) = site.disks.system_volume_gib
        && let [disk] = system.disks.as_slice()
    {
        disks_at_boot.push(new_system_volume(disk, gib));
    }

    let policy = DataDiskPolicy::new(
        platform,
        &site.disks,
        &site.secrets.key,
        Vec::new(),
        Vec::new(),
    );
    let mut items = data_disks::plan_data_disks(&disks_at_boot, &policy, &BTreeMap::new(), &[]);
    for item in &mut items {
        if item.verdict == DiskVerdict::Format
            && let Some(look) = survey.installer.inspections.get(&item.disk.name)
        {
            item.protect_installation(look);
        }
    }
    if site.ceph.enable {
        items.iter_mut().for_each(PlannedDisk::restrict_to_osd);
    }
    if let Some(layout) = site.disks.zfs_pool {
        data_disks::pool::choose_members(&mut items, layout);
    }
    items
}

/// Nothing is known about the data disks of a server whose `plan` is empty, because it is refused.
fn unmatched_disks(entry: &MachineEntry, plan: &[PlannedDisk]) -> Vec<String> {
    let mut sentences = Vec::new();
    for selector in entry.disks.models.iter().chain(&entry.disks.zfs_match) {
        let is_match = |it: &PlannedDisk| !it.disk.system && selects(selector, &it.disk);
        if !plan.is_empty() && !plan.iter().any(is_match) {
            sentences.push(format!(
                "{selector} in nodes.machine.disks matches no data disk"
            ));
        }
    }
    sentences
}

/// The system volume as the installer leaves it.
fn new_system_volume(system_disk: &Disk, gib: u32) -> Disk {
    Disk {
        name: String::new(),
        path: SYSTEM_VOLUME_PATH.into(),
        size: u64::from(gib) << 30,
        serial: None,
        wwn: None,
        model: None,
        networked: false,
        holders: Vec::new(),
        partitions: Vec::new(),
        contents: DiskSignatures::Read(Vec::new()),
        ..system_disk.clone()
    }
}

fn forecast_master(
    site: &Site,
    site_file: &str,
    hardware: &Hardware,
    hardware_id: &HardwareId,
    system: &ChosenDisks,
) -> Result<MasterForecast> {
    let eligibility = eligibility(
        site,
        hardware_id,
        None,
        &minimum::shortfalls(hardware, system.disks.iter().map(|disk| disk.size).min()),
    )?;
    // The obstacles name the site file's path on a node.
    let obstacles = eligibility
        .obstacles
        .iter()
        .map(|why| why.replace(installed::SITE_FILE, site_file));
    Ok(MasterForecast {
        possible: eligibility.may_create_cluster,
        pinned: eligibility.priority == PINNED_PRIORITY,
        priority: eligibility.priority,
        identity: site.founder_identity(site.matching_entry(hardware_id)?),
        obstacles: obstacles.collect(),
    })
}

fn forecast_nics(site: &Site, facts: &ServerFacts) -> Vec<NicForecast> {
    let port = |nic: &Nic| NicForecast {
        name: nic.name.clone(),
        mac: nic.mac.clone(),
        driver: nic.driver.clone(),
        unused: nic.unused_reason.clone(),
        probed: nic.is_probed(site) && facts.used_nics().count() > 1,
    };
    let mut ports: Vec<NicForecast> = facts.nics.iter().map(port).collect();
    ports.sort_by_key(|port| port.unused.is_some());
    ports
}

impl SystemDiskForecast {
    fn of(system: &ChosenDisks) -> impl Iterator<Item = Self> {
        let disks = system.disks.iter().zip(&system.contents);
        disks.map(|(disk, content)| Self {
            path: disk.path.display().to_string(),
            name: disk.describe(),
            holds: content.describe().map(ToOwned::to_owned),
            groups: system.volume_groups.clone(),
        })
    }
}

impl DataDiskForecast {
    pub(crate) fn is_used(&self) -> bool {
        self.osd || self.formatted || self.mount_point.is_some()
    }

    /// `None` for the system disk.
    fn of(item: &PlannedDisk, site: &Site) -> Option<Self> {
        let keeps_osd = site.ceph.enable && item.disk.carries_osd();
        let reason = match &item.verdict {
            DiskVerdict::System => return None,
            _ if keeps_osd => None,
            DiskVerdict::Refuse(reason) => Some(reason.clone()),
            DiskVerdict::Format | DiskVerdict::Reuse { .. } => None,
        };
        let formatted = item.verdict == DiskVerdict::Format && !keeps_osd;
        Some(Self {
            name: item.disk.describe(),
            rotational: item.disk.rotational,
            formatted,
            osd: keeps_osd || (site.ceph.enable && formatted && !item.is_for_pool),
            zfs_pool: formatted && item.is_for_pool,
            mount_point: item.mount_point(),
            reason,
        })
    }
}
