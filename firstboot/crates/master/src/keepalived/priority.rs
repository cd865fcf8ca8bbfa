//! Computes a node's VRRP priority.
//!
//! Priorities should differ: when the Master dies, nodes with equal priority all begin to
//! advertise, and all but one step back at once (docs/dev/facts.md 17). A priority that the site
//! file or `cias setup` gives to one server is used unchanged. A priority for all servers, or one
//! that follows from the hardware, is spread by address: the founder gets the number itself, and
//! each later address the next lower number that no entry uses.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use anyhow::Result;
use cias_election::founder::ledger::IdentityPool;
use cias_machine::facts::minimum;
use cias_site::{HardwareId, Site};
use cias_state::node::Node;

/// The priority of the `node` with this `hardware`. With 0 it takes no part in VRRP.
///
/// `missing_hardware` lists the minimum requirements that the server fails, and is called only if
/// they matter. A server that is pinned as the founder may be Master with any hardware.
pub(crate) fn vrrp_priority(
    node: &Node,
    hardware: &HardwareId,
    own_priority: Option<u8>,
    missing_hardware: impl FnOnce() -> Result<Vec<String>>,
) -> Result<u8> {
    let site = &node.site;
    if let Some(explicit) = site
        .matching_entry(hardware)?
        .and_then(|machine| machine.priority)
        .or(own_priority)
    {
        return Ok(explicit);
    }

    let range = match site.role.priority {
        Some(highest) => 1..=highest,
        None if site.is_founder(hardware) => minimum::automatic_priorities(&site.role, 0),
        None => minimum::automatic_priorities(&site.role, missing_hardware()?.len()),
    };
    Ok(spread_priority(site, node.identity.address, range))
}

/// A priority in `range` for `address`. The numbers repeat if there are more addresses.
fn spread_priority(site: &Site, address: Ipv4Addr, range: RangeInclusive<u8>) -> u8 {
    let highest = *range.end();
    let taken: BTreeSet<u8> = site
        .nodes
        .machine
        .iter()
        .filter_map(|machine| machine.priority)
        .collect();
    let free: Vec<u8> = range
        .rev()
        .filter(|number| !taken.contains(number))
        .collect();
    if free.is_empty() {
        return highest;
    }
    free[address_index(site, address) % free.len()]
}

/// The position of `address` in the site: first the founder's address, then those that entries fix
/// outside the pool, then the pool.
fn address_index(site: &Site, address: Ipv4Addr) -> usize {
    let fixed = site
        .nodes
        .machine
        .iter()
        .filter_map(|machine| site.entry_identity(machine));
    let outside = fixed
        .map(|identity| identity.address)
        .filter(|fixed| !site.in_pool(*fixed));
    let pool = site
        .positions()
        .into_iter()
        .map(|position| site.address_of(position));
    std::iter::once(site.network.founder)
        .chain(outside)
        .chain(pool)
        .position(|candidate| candidate == address)
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;

    fn priority_of(more: &str, serial: &str, address: [u8; 4], is_weak: bool) -> u8 {
        let node = Node::example(example_with(more)).named("n", address);
        let hardware = HardwareId {
            macs: Vec::new(),
            serial: Some(serial.into()),
        };
        let missing_hardware = || {
            Ok(if is_weak {
                vec!["memory".to_owned()]
            } else {
                Vec::new()
            })
        };
        vrrp_priority(&node, &hardware, None, missing_hardware).unwrap()
    }

    #[test]
    fn the_entry_counts_then_the_role_then_the_hardware() {
        let founder = [10, 254, 0, 1];
        let first = [10, 254, 1, 1];
        let entry = "[[nodes.machine]]\nserial = \"S\"\npriority = 70\n";
        for (more, serial, address, is_weak, wanted) in [
            ("", "S", founder, false, 50),
            ("", "S", first, false, 49),
            ("", "S", first, true, 29),
            ("[role]\nallow_small_master = false\n", "S", first, true, 0),
            (entry, "S", first, true, 70),
            (
                &(entry.to_owned() + "[role]\npriority = 20\n"),
                "S",
                first,
                false,
                70,
            ),
            ("[role]\npriority = 20\n", "S", first, true, 19),
            ("[role]\npriority = 0\n", "S", first, false, 0),
            ("[role]\npriority = 1\n", "S", first, false, 1),
            (
                "[role]\nfounder = { serial = \"S\" }\n",
                "S",
                founder,
                true,
                50,
            ),
            (
                "[role]\nfounder = { serial = \"S\" }\npriority = 0\n",
                "S",
                founder,
                true,
                0,
            ),
            (
                "[role]\nfounder = { serial = \"S\" }\nallow_small_master = false\n",
                "T",
                first,
                true,
                0,
            ),
        ] {
            assert_eq!(
                priority_of(more, serial, address, is_weak),
                wanted,
                "{more} {serial}"
            );
        }
    }

    #[test]
    fn a_small_server_ranks_below_a_sufficient_one_at_any_address() {
        let priorities = |is_weak| -> BTreeSet<u8> {
            (1..=99)
                .map(|pos| priority_of("", "S", [10, 254, 1, pos], is_weak))
                .collect()
        };
        assert_eq!(priorities(true), (21..=30).collect());
        assert_eq!(priorities(false), (31..=50).collect());
    }

    #[test]
    fn fifty_nodes_have_fifty_priorities_and_none_that_an_entry_has() {
        let more = "[role]\nallow_small_master = false\n\
                    [[nodes.machine]]\nserial = \"A\"\npriority = 49\n[[nodes.machine]]\nserial = \"B\"\nposition = \"9-1\"\n";
        let outside = priority_of(more, "B", [10, 254, 9, 1], false);
        let pool = (1..=47).map(|pos| priority_of(more, "C", [10, 254, 1, pos], false));
        let all: BTreeSet<u8> = [
            priority_of(more, "F", [10, 254, 0, 1], false),
            priority_of(more, "A", [10, 254, 1, 48], false),
            outside,
        ]
        .into_iter()
        .chain(pool)
        .collect();
        assert_eq!(
            (all.len(), all.first(), all.last()),
            (50, Some(&1), Some(&50))
        );
        // All numbers are taken, so that the next node shares one.
        assert_eq!(priority_of(more, "C", [10, 254, 1, 48], false), 50);
    }
}
