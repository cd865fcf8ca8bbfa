//! Checks keys against each other once each is valid by itself: clashing addresses, duplicate
//! names.

mod addresses;
mod api_users;
mod ceph;
mod gateway;
mod lan;
mod names;
mod networks;
mod new_servers;
mod range;
mod relay;
mod servers;
mod storage;
mod templates;
mod warnings;
mod zfs;

use std::collections::BTreeMap;

pub(super) use new_servers::{LoadPurpose, check_for_new_servers};

use super::findings::{Findings, display_path};
use super::{MachineEntry, NicSelector, Site};

/// Reports conflicts between keys. A key that already has a finding is skipped.
pub(super) fn cross_check(site: &Site, findings: &Findings) {
    let (fitted, deferred) = lan::fit_into_lan(site, findings);
    let validator = SiteValidator {
        site: &fitted,
        findings,
    };

    validator.check_address_range();
    validator.check_lan_addresses();
    validator.check_pool();
    validator.check_nas_addresses();
    validator.check_wan();
    validator.check_gateway();
    validator.check_external_hosts();
    validator.check_moosefs_networks();
    validator.check_entries();
    validator.check_excluded_nics();
    validator.check_guest_vlans();
    validator.check_other_addresses();
    validator.check_networks();
    validator.check_names();
    validator.check_disk_sizes();
    validator.check_zfs();
    validator.check_zfs_pool();
    validator.check_own_disks();
    validator.check_mail_relay();
    validator.check_storages();
    validator.check_ceph();
    validator.check_api_users();
    validator.check_templates();
    validator.add_warnings();

    for lan::DeferredFinding { key, found, wanted } in deferred {
        findings.report(key, found, wanted);
    }
}

struct SiteValidator<'s> {
    site: &'s Site,
    findings: &'s Findings,
}

impl SiteValidator<'_> {
    /// Each server has at most one entry, and an entry's address implies a position.
    fn check_entries(&self) {
        let mut seen: BTreeMap<&str, String> = BTreeMap::new();
        for (path, machine) in self.entries_with_path() {
            for (key, value) in [("mac", &machine.mac), ("serial", &machine.serial)] {
                let Some(value) = value else { continue };
                let previous = seen.insert(value, path.clone());
                if previous.is_some_and(|other| other != path) {
                    self.findings.report_problem(
                        &format!("{path}.{key}"),
                        format!("this is a second entry for {value}"),
                        "keep one entry for each server",
                    );
                }
            }

            if let Some(address) = machine.address
                && self.site.entry_identity(machine).is_none()
                && !self.findings.has_error("nodes.addresses")
            {
                let founder = self.site.network.founder;
                let wanted = if self.has_address_range() {
                    format!("an address with the same first two numbers as {founder}")
                } else {
                    format!("an address beside {founder}, or position too")
                };
                self.findings
                    .report(&format!("{path}.address"), address, wanted);
            }
        }
    }

    /// An excluded NIC cannot identify a server.
    fn check_excluded_nics(&self) {
        let machines = self
            .entries_with_path()
            .map(|(path, machine)| (format!("{path}.mac"), &machine.mac));
        let founder = ("role.founder.mac".to_owned(), &self.site.role.founder_mac);

        let excluded = &self.site.network.ports.except;
        for (path, mac) in machines.chain([founder]) {
            let Some(mac) = mac else { continue };
            if excluded.contains(&NicSelector::Mac(mac.clone())) {
                let found = format!("{mac}, which network.ports.except takes out");
                let wanted = "a NIC that the server uses, or its serial number";
                self.findings.report(&path, found, wanted);
            }
        }
    }

    /// Guests need bridges of their own only beside a tagged LAN, and the LAN has its bridge.
    fn check_guest_vlans(&self) {
        let key = "network.guest_vlans";
        let network = &self.site.network;
        if network.guest_vlans.is_empty() || self.findings.has_error("network.vlan") {
            return;
        }

        match network.vlan {
            None => self.findings.report_problem(
                key,
                "it needs network.vlan",
                "in an untagged LAN, remove this key and set the VLAN tag on the guest's NIC in \
                 Proxmox VE",
            ),
            Some(vlan) if network.guest_vlans.contains(&vlan) => self.findings.report(
                key,
                format!("{vlan}, which is network.vlan"),
                "other VLANs only: guests reach the LAN through vmbr0",
            ),
            Some(_) if network.vlan_aware => self.findings.report_problem(
                key,
                "it cannot be combined with network.vlan_aware",
                "remove one of them, because a VLAN with a bridge of its own does not reach the \
                 VLAN-aware bridge",
            ),
            Some(_) => {}
        }
    }

    /// The system disk has room for a system.
    fn check_disk_sizes(&self) {
        let size = |name| self.site.install.size_gib(name);

        let taken = size("swapsize").unwrap_or(0) + size("minfree").unwrap_or(0);
        if let Some(hdsize) = size("hdsize").filter(|hdsize| *hdsize <= taken) {
            let wanted = format!("more than swapsize and minfree take together, which is {taken}");
            self.findings.report("install.hdsize", hdsize, wanted);
        }
    }

    /// Reports one of two keys that work only together.
    fn report_half_of_pair(&self, path: &str, problem: &str) {
        self.findings
            .report_problem(path, problem, "set both or neither");
    }

    /// Names another key in a message, with its line if it is in an array of tables.
    fn describe_key(&self, path: &str) -> String {
        let key = display_path(path);
        if path.contains('[') {
            format!("{key} in line {}", self.findings.line_of(path))
        } else {
            key
        }
    }

    fn entries_with_path(&self) -> impl Iterator<Item = (String, &MachineEntry)> {
        let paths = self.site.nodes.machine.iter().enumerate();
        paths.map(|(index, machine)| (format!("nodes.machine[{index}]"), machine))
    }

    /// Whether this is the founder's entry. If the entry and `role.founder` cannot be compared,
    /// because one has a MAC address and the other a serial number, the founder's address decides.
    fn is_founder_entry(&self, machine: &MachineEntry) -> bool {
        let role = &self.site.role;
        let same = |a: &Option<String>, b: &Option<String>| a.is_some() && a == b;
        let is_comparable = (role.founder_mac.is_some() && machine.mac.is_some())
            || (role.founder_serial.is_some() && machine.serial.is_some());
        let is_pinned = role.founder_mac.is_some() || role.founder_serial.is_some();

        same(&role.founder_mac, &machine.mac)
            || same(&role.founder_serial, &machine.serial)
            || (is_pinned && !is_comparable && machine.address == Some(self.site.network.founder))
    }
}
