//! What a bond hides: a NIC that has lost its link, and one that is slower than the others.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::bond;
use cias_cluster::bond::nic_record::PREFER_FASTEST_MARKER;
use cias_cluster::bond::speeds::uneven_bonds;
use cias_host::system::System;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_status_page::problem::{FindingKind, Problem};

use super::{Outcome, ProbedNode, warning};

/// The NICs in a bond that have ever had a link. The LAN's bond also has those without a cable.
static CABLED_NICS_FILE: JsonFile<BTreeSet<String>, Lenient> =
    JsonFile::local("/var/lib/cias/bond-links.json", 0o644);

pub(super) fn check(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    // A damaged record is replaced by the links as they are now.
    let cabled_before = CABLED_NICS_FILE.read_or_default(root);
    let bonds = root.read_trimmed("/sys/class/net/bonding_masters");

    let mut cabled = cabled_before.clone();
    let mut problems = Vec::new();
    for bond in bonds.unwrap_or_default().split_whitespace() {
        let nics = root.read_text(&format!("/sys/class/net/{bond}/bonding/slaves"))?;
        for nic in nics.split_whitespace() {
            if bond::has_link(root, nic) {
                cabled.insert(nic.to_owned());
            } else if cabled.contains(nic) {
                let message = format!(
                    "{nic} in {bond} has lost its link: check its cable and its switch port"
                );
                problems.push(
                    warning(format!("link:{nic}"), message)
                        .with_command(format!("cat /proc/net/bonding/{bond}")),
                );
            }
        }
    }

    if cabled != cabled_before {
        let saved = CABLED_NICS_FILE.write(root, &cabled);
        // A full disk must not hide a dead link.
        if problems.is_empty() {
            saved?;
        }
    }
    // A single link is no redundancy that could be called ok.
    Ok((cabled.len() > 1).then_some(problems))
}

/// Reports an uneven bond even while it is on its fastest NIC, because the next boot may differ.
pub(super) fn check_speeds(system: &System, node: &ProbedNode) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !system.root.exists(PREFER_FASTEST_MARKER) {
        for bond in uneven_bonds(&system.root, &node.site) {
            let message = format!(
                "the NICs in {} differ in speed, and it uses whichever gets a link first: create \
                 {PREFER_FASTEST_MARKER} on this node, so that it prefers {}",
                bond.name, bond.fastest
            );
            let id = format!("bond-speed:{}", bond.name);
            problems.push(Problem::of_kind(FindingKind::Network, id, message));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn an_uneven_bond_is_reported_until_the_node_prefers_its_fastest_nic() {
        let tree = Tree::from_text(
            "/etc/cias/\n/sys/class/net/bond0/bonding/mode = active-backup 1\n\
             /sys/class/net/bond0/bonding/slaves = eth0 eth1\n\
             /sys/class/net/bond0/bonding/active_slave = eth1\n\
             /sys/class/net/eth0/carrier = 1\n/sys/class/net/eth0/speed = 1000\n\
             /sys/class/net/eth1/carrier = 1\n/sys/class/net/eth1/speed = 10000\n",
        );
        let run = || {
            summary(check_speeds(
                &Fake::default().on(tree.root()),
                &example_node(),
            ))
        };
        assert_eq!(run(), "warning bond-speed:bond0");
        put(&tree.root().path(PREFER_FASTEST_MARKER), "");
        assert_eq!(run(), "");
    }

    #[test]
    fn only_a_nic_that_has_had_a_link_can_lose_it() {
        let tree = Tree::from_text(
            "/var/lib/cias/\n/sys/class/net/bonding_masters = bond0\n\
             /sys/class/net/bond0/bonding/slaves = eth0 eth1\n/sys/class/net/eth0/carrier = 1\n",
        );
        let lost = "warning link:eth1";
        for (carrier, wanted) in [("0", ""), ("1", ""), ("0", lost), ("0", lost), ("1", "")] {
            put(&tree.root().path("/sys/class/net/eth1/carrier"), carrier);
            let outcome = check(&Fake::default().on(tree.root()), &example_node());
            assert_eq!(summary(outcome), wanted);
        }
    }
}
