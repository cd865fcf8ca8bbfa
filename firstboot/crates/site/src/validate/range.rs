//! Checks `nodes.addresses` against the LAN and the servers' entries.

use super::SiteValidator;

const RANGE_KEY: &str = "nodes.addresses";

impl SiteValidator<'_> {
    pub(super) fn check_address_range(&self) {
        let Some(range) = self.site.nodes.addresses else {
            return;
        };

        let lan = self.site.network.lan;
        let is_in_lan = lan.has_host_address(range.first) && lan.has_host_address(range.last);
        if !is_in_lan && !self.findings.has_error("network.lan") {
            let wanted = format!("addresses of hosts inside network.lan, {lan}");
            self.findings.report(RANGE_KEY, range, wanted);
            return;
        }

        for (path, machine) in self.entries_with_path() {
            if machine.position.is_some() {
                self.findings.report_problem(
                    &format!("{path}.position"),
                    "it cannot be combined with nodes.addresses, which has no rows",
                    "set address or name instead",
                );
            } else if let Some(address) = machine.address
                && !self.site.in_pool(address)
                && !self.findings.is_set(&format!("{path}.name"))
            {
                self.findings.report(
                    &format!("{path}.address"),
                    address,
                    format!(
                        "an address in nodes.addresses, {range}, or a name for this server too"
                    ),
                );
            }
        }

        let mut entries = self.site.nodes.machine.iter();
        let founder = entries.find(|machine| self.is_founder_entry(machine));
        if self.findings.is_set("role.founder") && !self.site.has_address_for_founder(founder) {
            self.findings.report_problem(
                RANGE_KEY,
                format!("the entries of nodes.machine use up {range}"),
                "add one more address, for the server that role.founder pins",
            );
        }
    }

    /// Whether the file has a range, valid or not. `network.founder`, the rows and the positions
    /// then follow from it, and get no findings of their own.
    pub(super) fn has_address_range(&self) -> bool {
        self.findings.is_set(RANGE_KEY)
    }
}

#[cfg(test)]
mod tests {
    use crate::from_text;
    use crate::testing::example;

    const RANGE: &str = "192.0.2.21..192.0.2.22";

    fn valid_site() -> String {
        format!(
            "{}[network]\nlan = '192.0.2.16/28'\ngateway = '192.0.2.17'\nvip = '192.0.2.30'\n\
             [nodes]\naddresses = '{RANGE}'\n[[nodes.machine]]\nserial = 'A'\nname = 'oak'\n",
            example()
        )
    }

    /// Asserts that replacing `old` by `new` gives exactly one finding, which is for `key`.
    #[track_caller]
    fn assert_finding(old: &str, new: &str, key: &str, wanted: &str) {
        let findings = from_text(&valid_site().replace(old, new)).unwrap_err();
        assert_eq!(findings.len(), 1, "{new}: {findings:#?}");
        assert_eq!(findings[0].key, key, "{new}");
        assert!(findings[0].wanted.contains(wanted), "{findings:?}");
    }

    #[test]
    fn a_wrong_range_gets_one_finding() {
        for (range, wanted) in [
            ("192.0.2.21-22", "FIRST..LAST"),
            ("192.0.2.22..192.0.2.21", RANGE),
            ("192.0.2.21..192.0.3.22", "their last number"),
            ("192.0.2.21..192.0.2.31", "inside network.lan"),
            ("10.1.1.1..10.1.1.9", "inside network.lan"),
        ] {
            assert_finding(RANGE, range, "nodes.addresses", wanted);
        }
    }

    #[test]
    fn keys_that_contradict_a_range_get_one_finding() {
        assert_finding("2.30", "2.21", "network.vip", "outside nodes.addresses");
        assert_finding("[nodes]", "[nodes]\nrows = '2..2'", "nodes.rows", "one of");
        assert_finding(
            "[nodes]",
            "founder = '192.0.2.20'\n[nodes]",
            "network.founder",
            "remove it, because the founder",
        );
        for pattern in ["pve", "{pos}", "pve{pos:2}"] {
            let line = format!("[nodes]\nname_pattern = '{pattern}'");
            assert_finding("[nodes]", &line, "nodes.name_pattern", "pve{pos:02}");
        }

        let full =
            "'pve1'\n[[nodes.machine]]\nserial = 'B'\nname = 'pve2'\n[role]\nfounder.serial = 'C'";
        assert_finding("'oak'", full, "nodes.addresses", "one more address");
    }

    #[test]
    fn a_wrong_entry_gets_one_finding() {
        let twice = "name = 'oak'\n[[nodes.machine]]\nserial = 'B'\nname = 'oak'";
        for (line, key, wanted) in [
            ("name = 'oak.lan'", "name", "without its domain"),
            ("name = 'o_k'", "name", "inner hyphens"),
            ("name = '12'", "name", "a letter"),
            ("name = 'localhost'", "name", "another name"),
            (twice, "name", "change one of them"),
            ("position = '2-22'", "position", "address or name"),
            ("address = '192.0.2.25'", "address", "or a name"),
        ] {
            assert_finding(
                "name = 'oak'",
                line,
                &format!("nodes.machine.{key}"),
                wanted,
            );
        }
    }
}
