//! Checks the keys by which one server differs from the others: its addresses and its data disks.

use super::SiteValidator;

impl SiteValidator<'_> {
    pub(super) fn check_other_addresses(&self) {
        for (path, entry) in self.entries_with_path() {
            let key = format!("{path}.other_addresses");
            if entry.other_addresses.is_empty() || self.findings.has_any_error(&[&path, "networks"])
            {
                continue;
            }
            let Some(lan_address) = entry.address else {
                let problem = "the other nodes know a server only by its address in the LAN";
                self.findings
                    .report_problem(&key, problem, "set address too");
                continue;
            };

            for &address in &entry.other_addresses {
                let mut networks = self.site.networks.iter();
                if !networks.any(|it| it.address_of(lan_address) == Some(address)) {
                    let wanted = "an address in a subnet of [[networks]], and only one in each";
                    self.findings.report(&key, address, wanted);
                }
            }
        }
    }

    pub(super) fn check_own_disks(&self) {
        let disks = &self.site.disks;
        if self.findings.has_error("disks") {
            return;
        }
        for (path, entry) in self.entries_with_path() {
            let own = &entry.disks;
            for (key, is_alone) in [
                (
                    "zfs_pool",
                    own.zfs_pool.is_some() && disks.zfs_pool.is_none(),
                ),
                (
                    "zfs_match",
                    !own.zfs_match.is_empty() && disks.zfs_match.is_empty(),
                ),
            ] {
                if is_alone {
                    let problem = format!("it replaces disks.{key}, which is not set");
                    let key = format!("{path}.disks.{key}");
                    self.findings.report_problem(
                        &key,
                        problem,
                        "set that key too, or remove this one",
                    );
                }
            }
        }

        let disks_differ = self.site.has_entry_with_data_disks() || !disks.zfs_match.is_empty();
        if disks_differ && !disks.first_setup_only {
            self.findings.report_problem(
                "disks.first_setup_only",
                "after a change of disks.zfs_match or nodes.machine.disks, a node would format disks \
                 that it has spared",
                "set it to true",
            );
        }
    }
}
