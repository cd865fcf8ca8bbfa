//! Checks the keys by which one server differs from the others: its addresses and its data disks.

use super::SiteValidator;
use crate::SystemFilesystem;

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
        let mut has_own_disks = !disks.zfs_match.is_empty();
        for (path, entry) in self.entries_with_path() {
            let report = |key: &str| {
                let problem = format!("it replaces {key}, which is not set");
                let fix = "set that key too, or remove this one";
                self.findings
                    .report_problem(&format!("{path}.{key}"), problem, fix);
            };
            if entry.disks.zfs_pool.is_some() && disks.zfs_pool.is_none() {
                report("disks.zfs_pool");
            }
            if !entry.disks.zfs_match.is_empty() && disks.zfs_match.is_empty() {
                report("disks.zfs_match");
            }
            // On a mirror, a later disk may be meant to replace a system disk.
            has_own_disks |= !entry.disks.is_empty()
                || entry.filesystem.is_some_and(SystemFilesystem::is_mirror);
        }

        if has_own_disks && !disks.first_setup_only {
            let problem = "with disks.zfs_match, or an entry's own disks or mirror, a later boot \
                           could format a disk that is meant for something else";
            self.findings
                .report_problem("disks.first_setup_only", problem, "set it to true");
        }
    }
}
