//! Finds nodes whose site files differ.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::hex;
use cias_site::schema::Effect;
use cias_site::{Site, changes, region};
use cias_status_page::problem::{FindingKind, Problem};
use serde::{Deserialize, Serialize};

/// The keys that describe one server, and may differ.
const PER_SERVER_KEYS: [&str; 5] = [
    "guests.watchdog",
    "master.watchdog",
    "network.ports",
    "role.founder_mac",
    "role.founder_serial",
];

/// ONLY-FOR-0.5.0: that release has no checksum of this key, which only its installer reads.
const UNCOMPARED_KEY: &str = "site.timezone";

/// A keyed checksum of each value that all nodes should share. Default values are left out, so
/// that a release with more keys gives the same result.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SiteChecksums(BTreeMap<String, String>);

impl SiteChecksums {
    pub(super) fn of(site: &Site) -> Result<Self> {
        let mut defaults = cias_site::defaults();
        defaults.secrets.key.clone_from(&site.secrets.key);

        let mut checksums = BTreeMap::new();
        for change in changes::between(&defaults, site)? {
            let can_be_applied = !matches!(
                change.effect,
                Effect::AtInstallation | Effect::ByRotation | Effect::Never
            );
            let name = change.name.as_str();
            if can_be_applied && !PER_SERVER_KEYS.contains(&name) && name != UNCOMPARED_KEY {
                let value = change.new.unwrap_or_default();
                let key = site.secrets.data_disk_key();
                let hash = region::keyed_hash(key, "cias site value", value.as_bytes())?;
                checksums.insert(change.name, hex::encode(&hash[..8]));
            }
        }
        Ok(Self(checksums))
    }

    fn differing_keys<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let all = self.0.keys().chain(other.0.keys());
        all.filter(|key| self.0.get(*key) != other.0.get(*key))
            .map(String::as_str)
            .collect()
    }
}

/// A finding for each node that differs from most others. No fix is offered, because only the
/// administrator knows which file is right.
pub(super) fn findings(nodes: &[(&str, &SiteChecksums)]) -> Vec<Problem> {
    let dissenters = |own: &SiteChecksums| nodes.iter().filter(|node| node.1.0 != own.0).count();
    let Some((reference, usual)) = nodes.iter().min_by_key(|(_, own)| dissenters(own)) else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    for (name, own) in nodes {
        let keys = Vec::from_iter(own.differing_keys(usual)).join(", ");
        if !keys.is_empty() {
            let message = format!(
                "its site file differs from that of {reference} in {keys}: run `cias site apply /etc/cias/site.toml` on the node whose file is right"
            );
            findings.push(Problem::of_node(FindingKind::SiteFile, name, message));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    /// The findings if node `a` has `more` in its file, and `b` and `c` do not.
    fn lines(more: &str) -> Vec<String> {
        let [odd, usual] = [more, ""].map(|more| SiteChecksums::of(&example_with(more)).unwrap());
        let found = findings(&[("a", &odd), ("b", &usual), ("c", &usual)]);
        found
            .iter()
            .map(|it| format!("{}: {}", it.node, it.message))
            .collect()
    }

    #[test]
    fn the_odd_node_is_named_with_its_keys_but_not_their_values() {
        assert_eq!(
            lines("[disks]\nenable = false\n[notify]\nwebhook = 'https://example.com/secret'\n"),
            [
                "a: its site file differs from that of b in disks.enable, notify.webhook: run \
                 `cias site apply /etc/cias/site.toml` on the node whose file is right"
            ]
        );
    }

    #[test]
    fn comments_defaults_and_a_servers_own_keys_are_no_difference() {
        let more = "# mine\n[disks]\nenable = true\n[master]\nwatchdog = 'off'\n";
        assert_eq!(lines(more), [""; 0]);
    }
}
