//! What hardware this server has. Everything here only reads, below a root that tests can set.

pub mod disks;
mod hardware;
pub mod minimum;
pub mod nic_rules;
mod nics;
pub mod report;
pub mod signatures;

use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_host::system::{Sysroot, System};
use cias_site::{HardwareId, NicRules, ServerNicRules, Site, installed};
pub use hardware::Hardware;
pub use nics::{Nic, NicKind, link_speed};
use serde::{Deserialize, Serialize};

/// The site with this server's file system and data disks. Its NICs are read only if an entry sets
/// one of those.
pub fn site_of_this_server(system: &System, site: &Site) -> anyhow::Result<Site> {
    let mut entries = site.nodes.machine.iter();
    if entries.all(|entry| entry.filesystem.is_none() && entry.disks.is_empty()) {
        return Ok(site.clone());
    }
    let facts = ServerFacts::gather_with_rules(&system.root, system.runner, &site.network.ports);
    Ok(site.for_server(site.matching_entry(&facts.hardware_id())?))
}

/// All facts about the server except its disks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerFacts {
    /// Processor, memory, firmware and software.
    #[serde(flatten)]
    pub hardware: Hardware,
    /// The physical NICs, sorted by name, including those that are not used.
    pub nics: Vec<Nic>,
}

impl ServerFacts {
    /// Reads the facts. `rules` is the site's `network.ports`, which decides which NICs are used.
    pub fn gather_with_rules(root: &Sysroot, runner: &dyn Runner, rules: &NicRules) -> Self {
        let facts = Self {
            hardware: Hardware::read(root),
            nics: nics::read_nics(root, runner),
        };
        facts.with_nic_rules(rules)
    }

    /// As [`Self::gather_with_rules`], for `cias facts`, which also runs on a server without a site.
    /// The rules are those of the node's site file, or the defaults if there is none.
    pub(crate) fn gather(root: &Sysroot, runner: &dyn Runner) -> Self {
        // A missing site file is normal here, and the commands that need one report its errors.
        let rules = match cias_site::load_on_node(&root.path(installed::SITE_FILE)) {
            Ok(loaded) => loaded.site.network.ports,
            Err(_) => NicRules::default(),
        };
        Self::gather_with_rules(root, runner, &rules)
    }

    /// Decides again which NICs are used, by the `network.ports` of another site file.
    #[must_use]
    pub fn with_nic_rules(mut self, rules: &NicRules) -> Self {
        // The rules for all servers decide which MAC addresses can match the server's own entry.
        nic_rules::apply_rules(&mut self.nics, rules, &ServerNicRules::default());
        let own = rules.of_server(&self.hardware_id());
        nic_rules::apply_rules(&mut self.nics, rules, &own);
        self
    }

    /// The NICs that may go into the LAN's bond.
    pub fn used_nics(&self) -> impl Iterator<Item = &Nic> {
        self.nics.iter().filter(|nic| nic.unused_reason.is_none())
    }

    /// A sentence for each selector of `rules` that should match a NIC of this server, and does not.
    pub fn unmatched_selectors(&self, rules: &NicRules) -> Vec<String> {
        nic_rules::unmatched_selectors(&self.nics, rules, &rules.of_server(&self.hardware_id()))
    }

    /// Fails if the server has no NIC to use.
    pub fn require_nic(&self) -> anyhow::Result<()> {
        if self.used_nics().next().is_some() {
            return Ok(());
        }
        if self.nics.is_empty() {
            let kernel = self.hardware.kernel.as_deref().unwrap_or("unknown");
            return Err(ErrorClass::Failed.error(format!(
                "there is no physical Ethernet port in /sys/class/net: check whether kernel \
                 {kernel} has a driver for it"
            )));
        }
        Err(ErrorClass::Failed.error(format!(
            "there is no NIC to use: {}; add one to network.ports.also in site.toml, or to \
             ports.only if that is set",
            nic_rules::describe_nics(&self.nics)
        )))
    }

    /// What identifies this server in the site file.
    pub fn hardware_id(&self) -> HardwareId {
        let macs = self
            .nics
            .iter()
            .filter(|nic| nic.unused_reason.is_none() || nic.is_set_aside)
            .map(|nic| nic.mac.clone())
            .collect();
        // The serial number is taken as it is shown, so that people can copy it into the site file.
        HardwareId {
            macs,
            serial: self
                .hardware
                .serial
                .as_deref()
                .map(cias_site::escape_invisible),
        }
    }
}
