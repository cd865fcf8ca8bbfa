//! Predicts what would happen on one server: to its disks, its NICs and its role in the cluster.
//! Pure. The decisions are made by the same functions that the installer and the node use.

use anyhow::{Context, Result};
use cias_machine::data_disks::{self, Policy, Verdict};
use cias_machine::eligibility::{PINNED, standing};
use cias_machine::facts::disks::{Contents, Disk};
use cias_machine::facts::{Facts, Hardware, Nic, minimum};
use cias_machine::install::preinstall::{self, guards};
use cias_machine::install::survey::Survey;
use cias_machine::install::survey::foresee::{self, Chosen};
use cias_site::{HardwareId, NodeAddress, Site, installed};
use serde::Serialize;

use super::unknown;

/// What would happen on one server.
#[derive(Debug, Serialize)]
pub struct Forecast {
    /// The name of the file with the server's facts.
    pub facts: String,
    pub machine: Machine,
    /// Why the installer would refuse; `None` if it would install.
    pub refusal: Option<String>,
    /// The disk that would be cleared for the system.
    pub system: Option<SystemDisk>,
    /// A sentence for each disk: chosen, or why not.
    pub disks: Vec<String>,
    /// What happens to the other disks at the first boot.
    pub data: Vec<DataDisk>,
    /// The NICs, those in the bond first.
    pub ports: Vec<Port>,
    /// Address and names, if the site file fixes them.
    pub node: Option<NodeAddress>,
    /// Whether the server may become the founder, and so the Master. Unknown without a system disk.
    pub master: Option<Master>,
    /// What can't be known before the server boots from the install media.
    pub unknown: Vec<String>,
}

/// The server's identity according to its firmware.
#[derive(Debug, Serialize)]
pub struct Machine {
    pub vendor: Option<String>,
    pub product: Option<String>,
    pub serial: Option<String>,
}

/// The disk for the system.
#[derive(Debug, Serialize)]
pub struct SystemDisk {
    /// The device on the server that gave the facts.
    pub path: String,
    /// The device with size, model and serial number.
    pub name: String,
    /// The data that would be lost; `None` if the disk holds none.
    pub holds: Option<String>,
    /// The volume groups on the disk, which are stopped first.
    pub groups: Vec<String>,
}

/// A disk that is not the system's.
#[derive(Debug, Serialize)]
pub struct DataDisk {
    /// Device, size, model and serial number.
    pub name: String,
    /// Whether the disk is formatted, which destroys its data.
    pub formatted: bool,
    /// The mount point; `None` if the disk is left alone.
    pub point: Option<String>,
    /// Why the disk is left alone.
    pub reason: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Port {
    /// The interface name on the server that gave the facts.
    pub name: String,
    pub mac: String,
    /// The kernel module.
    pub driver: Option<String>,
    /// Why the NIC is not in the bond; `None` if it is.
    pub unused: Option<String>,
}

/// Whether a server may become the Master.
#[derive(Debug, Serialize)]
pub struct Master {
    pub possible: bool,
    /// Whether `role.founder` names the server. Then no election is held.
    pub pinned: bool,
    /// The highest priority wins the election.
    pub priority: u8,
    /// The server's address and names if it becomes the founder.
    pub place: NodeAddress,
    /// Why the server may not become the Master.
    pub obstacles: Vec<String>,
}

impl Forecast {
    /// Predicts what `site`, which was read from `site_file`, means for the server of `survey`.
    /// Fails if the site file contradicts itself about this server.
    pub fn new(
        site: &Site,
        site_file: &str,
        facts: String,
        survey: &Survey,
        reinstall: bool,
    ) -> Result<Self> {
        let server_facts = survey.report.facts.clone().under(&site.network.ports);
        let hardware_id = server_facts.who();
        let entry = site.machine(&hardware_id).with_context(|| facts.clone())?;

        let filter = preinstall::filter(site, entry);
        let foreseen = foresee::foresee(survey, filter, reinstall);
        let (system, refusal) = match foreseen
            .system
            .and_then(|disk| guards::guard_ports(&server_facts).map(|()| disk))
        {
            Ok(disk) => (Some(disk), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };

        let items = system
            .as_ref()
            .map_or_else(Vec::new, |system| data_disks(site, survey, system));
        let node = if site.is_founder(&hardware_id) {
            Some(site.founder_place(entry))
        } else {
            entry.and_then(|entry| site.entry_place(entry))
        };
        let master = system.as_ref().map(|system| {
            master(
                site,
                site_file,
                &server_facts.hardware,
                &hardware_id,
                system,
            )
        });
        let unknown = unknown::list(survey, filter, system.as_ref(), &items, reinstall);

        let Hardware {
            vendor,
            product,
            serial,
            ..
        } = server_facts.hardware.clone();
        Ok(Self {
            facts,
            machine: Machine {
                vendor,
                product,
                serial,
            },
            refusal,
            disks: foreseen
                .table
                .iter()
                .map(|line| line.trim().to_owned())
                .collect(),
            data: items.iter().filter_map(DataDisk::of).collect(),
            ports: ports(&server_facts),
            node,
            master: master.transpose()?,
            unknown,
            system: system.as_ref().map(SystemDisk::of),
        })
    }
}

/// What the first boot of the installed system does with each disk.
fn data_disks(site: &Site, survey: &Survey, system: &Chosen) -> Vec<data_disks::Item> {
    // An array or volume group that no longer runs then does not protect its disks, so none counts
    // as running.
    let disks_at_boot = foresee::at_boot(survey).into_iter().map(|disk| {
        let disk = Disk {
            holders: Vec::new(),
            together: Vec::new(),
            ..disk
        };
        if disk.name == system.disk.name {
            Disk {
                system: true,
                partitions: Vec::new(),
                contents: Contents::Read(Vec::new()),
                ..disk
            }
        } else {
            disk
        }
    });
    let disks_at_boot: Vec<Disk> = disks_at_boot.collect();

    let policy = Policy::of(&site.disks, &site.secrets.key, Vec::new(), Vec::new());
    let mut items = data_disks::plan(
        &disks_at_boot,
        &policy,
        &std::collections::BTreeMap::new(),
        &[],
    );
    for item in items
        .iter_mut()
        .filter(|item| item.verdict == Verdict::Format)
    {
        if let Some(look) = survey.installer.looks.get(&item.disk.name) {
            item.spare(look);
        }
    }
    items
}

fn master(
    site: &Site,
    site_file: &str,
    hardware: &Hardware,
    hardware_id: &HardwareId,
    system: &Chosen,
) -> Result<Master> {
    let eligibility = standing(
        site,
        hardware_id,
        &minimum::misses(hardware, Some(system.disk.size)),
    )?;
    // The obstacles name the site file's path on a node.
    let obstacles = eligibility
        .obstacles
        .iter()
        .map(|why| why.replace(installed::FILE, site_file));
    Ok(Master {
        possible: eligibility.may_found,
        pinned: eligibility.priority == PINNED,
        priority: eligibility.priority,
        place: site.founder_place(site.machine(hardware_id)?),
        obstacles: obstacles.collect(),
    })
}

fn ports(facts: &Facts) -> Vec<Port> {
    let port = |nic: &Nic| Port {
        name: nic.name.clone(),
        mac: nic.mac.clone(),
        driver: nic.driver.clone(),
        unused: nic.unused.clone(),
    };
    let mut ports: Vec<Port> = facts.nics.iter().map(port).collect();
    ports.sort_by_key(|port| port.unused.is_some());
    ports
}

impl SystemDisk {
    fn of(system: &Chosen) -> Self {
        Self {
            path: system.disk.path.display().to_string(),
            name: system.disk.describe(),
            holds: system.content.describe().map(ToOwned::to_owned),
            groups: system.groups.clone(),
        }
    }
}

impl DataDisk {
    /// `None` for the system disk.
    fn of(item: &data_disks::Item) -> Option<Self> {
        let reason = match &item.verdict {
            Verdict::System => return None,
            Verdict::Refuse(reason) => Some(reason.clone()),
            Verdict::Format | Verdict::Reuse { .. } => None,
        };
        let formatted = item.verdict == Verdict::Format;
        Some(Self {
            name: item.disk.describe(),
            formatted,
            point: item.point(),
            reason,
        })
    }
}
