//! Warnings about values that are allowed but may not be intended.

use super::SiteValidator;

impl SiteValidator<'_> {
    pub(super) fn add_warnings(&self) {
        self.warn_about_bond_mode();
        self.warn_about_empty_enrol_list();
    }

    /// The nodes find each other by multicast, which is known to work only with active-backup
    /// (docs/facts.md 9 and 16).
    fn warn_about_bond_mode(&self) {
        let key = "network.bond_mode";
        let mode = self.site.network.bond_mode.as_str();
        if mode == "active-backup" || self.findings.has_error(key) {
            return;
        }

        let caveat = match mode {
            "802.3ad" => "needs a switch with LACP on these ports",
            "balance-tlb" | "balance-alb" => {
                "changes MAC addresses, which does not go well with the guests' bridge"
            }
            _ => "needs a switch with these ports in one static group",
        };
        let consequence = format!(
            "{mode} {caveat}, and the cluster's multicast is known to pass active-backup only: take that, unless you have tested this one"
        );
        self.findings.warn(key, &consequence);
    }

    /// With an empty list, nobody can join.
    fn warn_about_empty_enrol_list(&self) {
        let key = "enrol.mode";
        if self.site.enrol.mode == "list"
            && self
                .entries_with_path()
                .all(|(_, machine)| self.is_founder_entry(machine))
            && !self.findings.has_error(key)
        {
            self.findings.warn(
                key,
                "\"list\" lets in the servers of [[nodes.machine]] alone, and there is none beside the founder's: nobody can join it",
            );
        }
    }
}
