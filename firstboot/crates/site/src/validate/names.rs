//! Checks that host names and storage ids are legal and unique.

use std::collections::BTreeMap;

use super::SiteValidator;
use crate::values::dns_label;
use crate::{MachineEntry, NodeIdentity};

/// The longest name that fits in a certificate (docs/dev/facts.md 12), such as the web console's.
const MAX_FQDN_LENGTH: usize = 64;

impl SiteValidator<'_> {
    /// Every name that can come up is legal, and no two servers share one.
    pub(super) fn check_names(&self) {
        let inputs = [
            "site.domain",
            "site.rack",
            "nodes.name_pattern",
            "nodes.addresses",
            "nodes.rows",
            "nodes.positions",
        ];
        if self.findings.has_any_error(&inputs) {
            return;
        }

        self.check_host_name(
            "nodes.name_pattern",
            "site.domain",
            &self.longest_identity(None),
        );
        let fixed_names = self.check_fixed_names();
        if let Some(pool_names) = self.check_pool_names() {
            self.check_nas_names(&fixed_names, &pool_names);
        }
    }

    /// The identity at the pool's last position, which has the longest name.
    fn longest_identity(&self, machine: Option<&MachineEntry>) -> NodeIdentity {
        let position = (self.site.nodes.rows.1, self.site.nodes.positions.1);
        self.site.pool_identity(machine, position)
    }

    /// Returns the names of the founder and of the entries, each with the key that gives it.
    fn check_fixed_names(&self) -> BTreeMap<String, String> {
        let mut names: BTreeMap<String, String> = BTreeMap::new();
        // In a range, the founder takes a name that no entry has.
        if !self.has_address_range()
            && !self
                .entries_with_path()
                .any(|(_, machine)| self.is_founder_entry(machine))
        {
            names.insert(
                self.site.founder_identity(None).name,
                "network.founder".to_owned(),
            );
        }

        for (path, machine) in self.entries_with_path() {
            if self.has_address_range() && self.findings.has_error(&path) {
                continue;
            }

            let fixed = if self.is_founder_entry(machine) {
                Some(self.site.founder_identity(Some(machine)))
            } else {
                self.site.entry_identity(machine)
            };
            let longest = self.longest_identity(Some(machine));
            let key = if machine.name.is_some() {
                "name"
            } else if machine.rack.is_some() {
                "rack"
            } else {
                "position"
            };
            let path = format!("{path}.{key}");
            self.check_host_name(&path, &path, fixed.as_ref().unwrap_or(&longest));

            let Some(name) = fixed
                .map(|identity| identity.name)
                .or_else(|| machine.name.clone())
            else {
                continue;
            };
            if let Some(other) = names.insert(name.clone(), path.clone()) {
                let other = self.describe_key(&other);
                let problem = format!("the name {name:?} also results from {other}");
                self.findings
                    .report_problem(&path, problem, "change one of them");
            }
        }
        names
    }

    /// Returns the pool's names with their positions, or `None` if two are the same.
    fn check_pool_names(&self) -> Option<BTreeMap<String, (u8, u8)>> {
        let nodes = &self.site.nodes;
        let mut pool: BTreeMap<String, (u8, u8)> = BTreeMap::new();
        let positions = nodes.positions.0..=nodes.positions.1;
        let all = (nodes.rows.0..=nodes.rows.1)
            .flat_map(|row| positions.clone().map(move |pos| (row, pos)));

        for (row, pos) in all {
            let name = self.site.pool_identity(None, (row, pos)).name;
            if let Some(other) = pool.insert(name.clone(), (row, pos)) {
                let found = format!("{name:?} for {}-{} and {row}-{pos}", other.0, other.1);
                let wanted = if nodes.name_pattern.contains("{row}") {
                    "a hyphen between {row} and {pos}, so that names are unique"
                } else {
                    "{row} in it too, or a range in nodes.addresses instead of several rows"
                };
                self.findings.report("nodes.name_pattern", found, wanted);
                return None;
            }
        }
        Some(pool)
    }

    /// Reports an illegal name under `path`, and one that is too long with the domain under
    /// `length_path`.
    fn check_host_name(&self, path: &str, length_path: &str, identity: &NodeIdentity) {
        if self.findings.has_any_error(&[path, length_path]) {
            return;
        }

        if let Err(wanted) = dns_label(&identity.name) {
            let found = format!("the name {:?}, which it gives", identity.name);
            self.findings.report(path, found, wanted);
        } else if identity.fqdn.len() > MAX_FQDN_LENGTH {
            let found = format!("{} characters in {:?}", identity.fqdn.len(), identity.fqdn);
            let wanted =
                format!("at most {MAX_FQDN_LENGTH} with the domain (a certificate takes no more)");
            self.findings.report(length_path, found, wanted);
        }
    }

    /// Each storage server has a unique name that Proxmox VE takes as a storage's id
    /// (docs/dev/facts.md 19).
    fn check_nas_names(&self, nodes: &BTreeMap<String, String>, pool: &BTreeMap<String, (u8, u8)>) {
        if self.site.nas.is_empty() {
            return;
        }

        let mut taken = nodes.clone();
        for (name, owner) in [
            ("localhost", "every server"),
            ("local", "a storage of Proxmox VE"),
            ("mfs-backup", "a storage of this program"),
        ] {
            taken.insert(name.to_owned(), owner.to_owned());
        }
        for name in pool.keys() {
            taken
                .entry(name.clone())
                .or_insert_with(|| "nodes.name_pattern".to_owned());
        }

        for (index, nas) in self.site.nas.iter().enumerate() {
            let path = format!("nas[{index}].name");
            let position = format!("nas[{index}].position");
            if self.findings.has_any_error(&[&path, &position]) {
                continue;
            }
            if let Some(other) = taken.get(&nas.name) {
                let other = self.describe_key(other);
                let problem = format!("{:?} is also used by {other}", nas.name);
                self.findings
                    .report_problem(&path, problem, "choose another name");
            } else if nas.name.len() < 2 || !nas.name.starts_with(|c: char| c.is_ascii_lowercase())
            {
                let wanted = "a letter, and at least one more character behind it: Proxmox VE takes no other id of a storage";
                self.findings
                    .report(&path, format!("{:?}", nas.name), wanted);
            }
            taken.insert(nas.name.clone(), path);
        }
    }
}
