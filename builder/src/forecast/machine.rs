//! What would become of one machine: its disks, its ports, its place in the cluster. Pure: it hands the facts to
//! the functions by which the installer and the node themselves decide.

use anyhow::{Context, Result};
use cias_machine::eligibility::{PINNED, standing};
use cias_firstboot::facts::disks::{Contents, Disk};
use cias_firstboot::facts::{Facts, Hardware, Nic, minimum};
use cias_firstboot::install::preinstall::{self, guards};
use cias_firstboot::install::survey::Survey;
use cias_firstboot::install::survey::foresee::{self, Chosen};
use cias_firstboot::services::disks::{self, Policy, Verdict};
use cias_firstboot::site::{HardwareId, NodeAddress, Site, installed};
use serde::Serialize;

use super::unknown;

/// What would become of one machine.
#[derive(Debug, Serialize)]
pub struct Forecast {
    /// The file with its facts.
    pub facts: String,
    /// What its firmware says.
    pub machine: Machine,
    /// Why the installer would refuse; nothing if it would install.
    pub refusal: Option<String>,
    /// The disk that would be cleared for the system.
    pub system: Option<SystemDisk>,
    /// A sentence for each disk: chosen, or why not.
    pub disks: Vec<String>,
    /// What happens to the other disks at the first boot.
    pub data: Vec<DataDisk>,
    /// The network ports, those in the bond first.
    pub ports: Vec<Port>,
    /// Address and names, if the site file fixes them.
    pub node: Option<NodeAddress>,
    /// Whether it may become the Master, which is the founder of the cluster. It takes a system disk to tell.
    pub master: Option<Master>,
    /// What can't be known before the machine boots from the medium.
    pub unknown: Vec<String>,
}

/// What the firmware says of a machine, as far as it does.
#[derive(Debug, Serialize)]
pub struct Machine {
    /// Who made it.
    pub vendor: Option<String>,
    /// What it is called.
    pub product: Option<String>,
    /// Its serial number.
    pub serial: Option<String>,
}

/// The disk for the system.
#[derive(Debug, Serialize)]
pub struct SystemDisk {
    /// Its device on the machine that was asked.
    pub path: String,
    /// The same with size, model and serial number.
    pub name: String,
    /// What is on it and would be lost; nothing if it holds no data.
    pub holds: Option<String>,
    /// Volume groups on it, which are stopped first.
    pub groups: Vec<String>,
}

/// A disk that is not the system's.
#[derive(Debug, Serialize)]
pub struct DataDisk {
    /// Device, size, model and serial number.
    pub name: String,
    /// Is it formatted? Then all that is on it is lost.
    pub formatted: bool,
    /// Where it is mounted; nothing if it is left alone.
    pub point: Option<String>,
    /// Why it is left alone.
    pub reason: Option<String>,
}

/// A network port.
#[derive(Debug, Serialize)]
pub struct Port {
    /// Its name on the machine that was asked.
    pub name: String,
    /// Its MAC address.
    pub mac: String,
    /// The kernel module that drives it.
    pub driver: Option<String>,
    /// Why it is not in the bond; nothing if it is.
    pub unused: Option<String>,
}

/// Whether a machine may become the Master.
#[derive(Debug, Serialize)]
pub struct Master {
    /// May it?
    pub possible: bool,
    /// Does `role.founder` name it? Then no election is held.
    pub pinned: bool,
    /// In the election the highest one wins.
    pub priority: u8,
    /// Its address and names as the founder.
    pub place: NodeAddress,
    /// Why it may not.
    pub obstacles: Vec<String>,
}

impl Forecast {
    /// Foresees what `site`, which was read from `site_file`, means for the machine of `survey`. Fails if the
    /// site file contradicts itself about this machine.
    pub fn new(
        site: &Site,
        site_file: &str,
        facts: String,
        survey: &Survey,
        reinstall: bool,
    ) -> Result<Self> {
        let known = survey.report.facts.clone().under(&site.network.ports);
        let who = known.who();
        let entry = site.machine(&who).with_context(|| facts.clone())?;
        let filter = preinstall::filter(site, entry);
        let foreseen = foresee::foresee(survey, filter, reinstall);
        let (system, refusal) = match foreseen
            .system
            .and_then(|disk| guards::guard_ports(&known).map(|()| disk))
        {
            Ok(disk) => (Some(disk), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        let items = system
            .as_ref()
            .map_or_else(Vec::new, |system| data_disks(site, survey, system));
        let node = if site.is_founder(&who) {
            Some(site.founder_place(entry))
        } else {
            entry.and_then(|entry| site.entry_place(entry))
        };
        let master = system
            .as_ref()
            .map(|system| master(site, site_file, &known.hardware, &who, system));
        let unknown = unknown::list(survey, filter, system.as_ref(), &items, reinstall);
        let Hardware {
            vendor,
            product,
            serial,
            ..
        } = known.hardware.clone();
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
            ports: ports(&known),
            node,
            master: master.transpose()?,
            unknown,
            system: system.as_ref().map(SystemDisk::of),
        })
    }
}

/// What the first boot does with all disks, once the system is on its own.
fn data_disks(site: &Site, survey: &Survey, system: &Chosen) -> Vec<disks::Item> {
    // An array or volume group that no longer runs then does not protect its disks, so none counts as running.
    let later = foresee::at_boot(survey).into_iter().map(|disk| {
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
    let later: Vec<Disk> = later.collect();
    let policy = Policy::of(&site.disks, &site.secrets.key, Vec::new(), Vec::new());
    let mut items = disks::plan(&later, &policy, &std::collections::BTreeMap::new(), &[]);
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
    who: &HardwareId,
    system: &Chosen,
) -> Result<Master> {
    let found = standing(
        site,
        who,
        &minimum::misses(hardware, Some(system.disk.size)),
    )?;
    // The node has its site file elsewhere.
    let obstacles = found
        .obstacles
        .iter()
        .map(|why| why.replace(installed::FILE, site_file));
    Ok(Master {
        possible: found.may_found,
        pinned: found.priority == PINNED,
        priority: found.priority,
        place: site.founder_place(site.machine(who)?),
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
    /// Nothing for the system's own disk.
    fn of(item: &disks::Item) -> Option<Self> {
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
