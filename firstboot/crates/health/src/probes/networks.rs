//! Whether this node has the site's `[[networks]]`, and reaches the other nodes in each and on each
//! link of corosync. corosync and `MooseFS` go on without one, so nothing else would show its loss.

use std::collections::BTreeMap;

use anyhow::Result;
use cias_cluster::networks::{MISSING_NETWORK_REMEDY, answering_nodes, links, own_addresses};
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::site_file::pending_network::{is_pending, is_pending_on, network_key};
use cias_host::parallel::parallel_map;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_platform::cluster::members::Members;
use cias_site::Network;
use cias_site::networks::{DEFAULT_MTU, ExtraNetwork, Traffic};
use cias_state::runtime::GUEST_FILTER_FAILURE;
use cias_status_page::promises::Problem;

use super::{Outcome, ProbedNode, warning};

const MAX_PARALLEL_PINGS: usize = 16;

pub(super) fn check_guest_filter(system: &System, _: &ProbedNode) -> Option<Problem> {
    let failure = system.root.read_trimmed(GUEST_FILTER_FAILURE)?;
    Some(warning("guest-filter", cias_host::text::line(&failure)))
}

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    if node.site.networks.is_empty() && !links::are_redundant(&system.root) {
        return Ok(None);
    }
    let me = &node.identity.name;
    let others = others_in_service(system, node)?;

    let mut problems = Vec::new();
    for network in &node.site.networks {
        let key = network_key(&network.name);
        if is_pending(&system.root, &key) {
            continue;
        }
        let mut comparable = others.clone();
        comparable.retain(|peer| !is_pending_on(&system.root, &peer.name, &key));
        if let Some(fault) = find_fault(system, node, network, &comparable)? {
            let name = &network.name;
            let message = format!("in the network {name}, {me} {fault}");
            problems.push(warning(format!("network:{name}"), message));
        }
    }

    if links::are_redundant(&system.root)
        && let Some(names) = unreachable(system, node, node.site.network.lan, &others, DEFAULT_MTU)?
    {
        let message = format!(
            "{me} reaches {names} by corosync, but not in the LAN: a node without the LAN keeps its guests until you power it off"
        );
        problems.push(warning("lan", message));
    }
    problems.extend(check_added_links(system, node, &others)?);
    Ok(Some(problems))
}

pub(super) fn others_in_service(system: &System, node: &ProbedNode) -> Result<Vec<ClusterPeer>> {
    let me = &node.identity.name;
    let members = Members::read(&system.root)?.unwrap_or_default();
    let mut others = peers::all(&system.root)?;
    others.retain(|peer| peer.name != *me && members.is_online(&peer.name) && !peer.in_maintenance);
    Ok(others)
}

/// Checks the links of corosync that an administrator has added outside the site's networks.
fn check_added_links(
    system: &System,
    node: &ProbedNode,
    others: &[ClusterPeer],
) -> Result<Vec<Problem>> {
    let mut targets = Vec::new();
    for peer in others {
        for (link, address) in links::of_member(&system.root, &peer.name)? {
            let mut subnets = node.site.networks.iter().filter_map(|it| it.subnet);
            if address != peer.address && !subnets.any(|subnet| subnet.contains(address)) {
                targets.push((link, peer.name.as_str(), address));
            }
        }
    }

    let outputs = parallel_map(&targets, MAX_PARALLEL_PINGS, |(_, _, address)| {
        let ping = Command::new("ping").args(["-n", "-c", "1", "-w", "2"]);
        system.runner.output(&ping.arg(address.to_string()))
    });
    let mut dead_links: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for ((link, name, _), output) in targets.into_iter().zip(outputs) {
        if output?.code != 0 {
            dead_links.entry(link).or_default().push(name);
        }
    }

    let mut problems = Vec::new();
    for (link, names) in dead_links {
        let message = format!(
            "corosync's link {link} to {} is dead: check the cables and the switch",
            names.join(", ")
        );
        problems.push(
            warning(format!("corosync-link:{link}"), message).with_command("corosync-cfgtool -n"),
        );
    }
    Ok(problems)
}

/// The rest of a sentence that begins with this node's name.
fn find_fault(
    system: &System,
    node: &ProbedNode,
    network: &ExtraNetwork,
    others: &[ClusterPeer],
) -> Result<Option<String>> {
    if let Some(bridge) = network.bridge()
        && network.carries(Traffic::Guests)
        && !system.root.exists(&format!("/sys/class/net/{bridge}"))
    {
        return Ok(Some(format!(
            "lacks the bridge {bridge}: {MISSING_NETWORK_REMEDY}"
        )));
    }

    let Some(subnet) = network.subnet else {
        return Ok(None);
    };
    let address = node.site.address_in(subnet, node.identity.address);
    if own_addresses(system.runner)?
        .iter()
        .all(|own| own.address != address)
    {
        return Ok(Some(format!(
            "lacks its address {address}: {MISSING_NETWORK_REMEDY}"
        )));
    }

    if let Some(names) = unreachable(system, node, subnet, others, network.mtu.min(DEFAULT_MTU))? {
        return Ok(Some(format!(
            "does not reach {names}: check the cables and the switch"
        )));
    }
    let mtu = network.mtu;
    if mtu <= DEFAULT_MTU {
        return Ok(None);
    }
    Ok(unreachable(system, node, subnet, others, mtu)?.map(|names| {
        format!(
            "does not reach {names} with packets of {mtu} bytes: enable jumbo frames on the switch"
        )
    }))
}

/// The names of the `nodes` that do not answer, if there are any.
fn unreachable(
    system: &System,
    me: &ProbedNode,
    subnet: Network,
    nodes: &[ClusterPeer],
    packet_bytes: u16,
) -> Result<Option<String>> {
    let addresses: Vec<_> = nodes.iter().map(|node| node.address).collect();
    let answering = answering_nodes(system.runner, &me.site, subnet, &addresses, packet_bytes)?;
    let names: Vec<&str> = nodes
        .iter()
        .filter(|node| !answering.contains(&node.address))
        .map(|node| node.name.as_str())
        .collect();
    Ok((!names.is_empty()).then(|| names.join(", ")))
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::networks::{await_reboots, commands, identity, site, two_nodes};
    use cias_platform::programs::Pve9Fake;

    use super::super::{example_node, summary};
    use super::*;

    #[test]
    fn a_link_of_corosync_is_checked_although_the_site_file_lacks_it() {
        let dead = || commands().fails("ping -n -c 1 -w 2 172.16.0.2", 1, "");
        for (fake, b_online, wanted) in [
            (commands(), 1, ""),
            (dead(), 1, "warning corosync-link:1"),
            (dead(), 0, ""),
        ] {
            let tree = two_nodes(b_online);
            assert_eq!(
                summary(check(&fake.on(tree.root()), &example_node())),
                wanted
            );
        }
    }

    #[test]
    fn only_the_network_that_awaits_a_reboot_goes_unchecked() {
        let node = ProbedNode {
            node: cias_state::node::Node {
                identity: identity(),
                ..cias_state::node::Node::example(site(""))
            },
            ..example_node()
        };
        let (this, other) = (&*network_key(&node.site.networks[0].name), "networks.new");
        for (pending, wanted) in [([other; 2], 1), ([this, other], 0), ([other, this], 0)] {
            let tree = two_nodes(1);
            await_reboots(&tree.root(), pending);
            let fake = commands().fails("ping -n -c 1 -w 2 -s 1472 172.16.0.2", 1, "");
            let problems = check(&fake.on(tree.root()), &node).unwrap().unwrap();
            assert_eq!(problems.len(), wanted, "{pending:?}: {problems:?}");
        }
    }

    #[test]
    fn each_fault_is_told_from_the_others() {
        let tree = two_nodes(1);
        let node = ProbedNode {
            node: cias_state::node::Node::new(&tree.root(), site("mtu = 9000"), identity()),
            is_master: false,
            ..super::super::example_node()
        };
        let problems = |fake: &Pve9Fake| check(&fake.on(tree.root()), &node).unwrap().unwrap();
        assert_eq!(problems(&commands()), []);

        let losing = |ping: &str| commands().fails(&format!("ping -n -c 1 -w 2 -s {ping}"), 1, "");
        for (fake, wanted) in [
            (Pve9Fake::default(), "a lacks its address 172.16.0.1"),
            (losing("1472 172.16.0.2"), "a does not reach b: check"),
            (losing("8972"), "with packets of 9000 bytes"),
            (
                losing("1472 10.254.0.2"),
                "a reaches b by corosync, but not",
            ),
        ] {
            let found = problems(&fake);
            assert!(
                found.len() == 1 && found[0].message.contains(wanted),
                "{found:?}"
            );
        }
    }
}
