//! Checks that the VLANs and the MTU of the site file are in force, and that the migration network is
//! usable.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::bond;
use cias_cluster::networks::{PING_HEADER_BYTES, own_addresses};
use cias_cluster::site_file::pending_network::{self, is_pending, is_pending_on};
use cias_host::interfaces;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_master::keepalived::hidden_vip;
use cias_platform::network::migration::{self, DATACENTER_CFG};
use cias_status_page::problem::{FindingKind, Problem};

use super::{ProbedNode, networks};

/// Every switch passes packets of this size.
const ETHERNET_MTU: u16 = 1500;

fn network_problem(id: impl Into<String>, message: String) -> Problem {
    Problem::of_kind(FindingKind::Network, id, message)
}

/// Finds a change of the site file that awaits this node's reboot. Until then, the checks of the
/// changed keys have nothing to compare.
pub(super) fn check_pending_change(system: &System, _: &ProbedNode) -> Result<Option<Problem>> {
    Ok(pending_network::reboot_reason(&system.root)?.map(|reason| {
        let message = format!("{reason}, which takes a reboot: the remedy reboots the nodes one by one, or says how to");
        Problem::of_kind(FindingKind::SiteFile, "settings", message)
            .with_command("cias site apply /etc/cias/site.toml --reboot")
    }))
}

/// Finds the VLANs of `network.guest_vlans` that have no bridge on this node, and a missing
/// VLAN-aware bridge.
pub(super) fn check_guest_vlans(system: &System, node: &ProbedNode) -> Vec<Problem> {
    let mut findings = Vec::new();
    for &vlan in &node.site.network.guest_vlans {
        let bridge = interfaces::guest_bridge(vlan);
        let uplink = interfaces::vlan_interface(vlan);
        let port = format!("/sys/class/net/{bridge}/brif/{uplink}");
        if system.root.exists(&port) || is_pending(&system.root, "network.guest_vlans") {
            continue;
        }

        let message = format!(
            "it has no bridge {bridge} on {uplink}, so guests of VLAN {vlan} cannot run there; the remedy also writes the network's files again"
        );
        let remedy = format!("cias run --stage identity --again && ifup {bridge}");
        findings.push(network_problem(format!("vlan:{vlan}"), message).with_command(remedy));
    }

    let bridge = interfaces::vlan_aware_bridge(node.site.network.vlan);
    let filtering = system
        .root
        .read_trimmed(&format!("/sys/class/net/{bridge}/bridge/vlan_filtering"));
    let is_due = node.site.network.vlan_aware && !is_pending(&system.root, "network.vlan_aware");
    if is_due && filtering.as_deref() != Some("1") {
        let message = format!(
            "it has no VLAN-aware bridge {bridge}, which network.vlan_aware asks for: run `cias run --stage identity --again` and reboot"
        );
        findings.push(network_problem("vlan:aware", message));
    }
    findings
}

/// Finds a bond without the site's MTU, and a switch that drops jumbo frames.
pub(super) fn check_mtu(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let Some(wanted) = node.site.network.mtu else {
        return Ok(None);
    };
    if let Some(mismatch) = bond::describe_mtu_mismatch(&system.root, wanted) {
        return Ok(Some(network_problem("mtu", mismatch)));
    }
    if wanted == ETHERNET_MTU || is_pending(&system.root, "network.mtu") {
        return Ok(None);
    }

    let mut others = networks::others_in_service(system, node)?;
    others.retain(|peer| !is_pending_on(&system.root, &peer.name, "network.mtu"));
    let Some(peer) = others.first() else {
        return Ok(None);
    };
    // Two pings fit into the time of one check.
    let seconds = (node.pace.response_timeout() / 2).as_secs().to_string();
    let answers = |packet_bytes: u16| {
        let ping = Command::new("ping")
            .args(["-n", "-c", "1", "-w", &seconds])
            .args(["-s", &(packet_bytes - PING_HEADER_BYTES).to_string()])
            .arg(peer.address.to_string());
        anyhow::Ok(system.runner.output(&ping)?.code == 0)
    };

    // A node that answers no ping at all is another check's finding.
    if answers(wanted)? || !answers(ETHERNET_MTU)? {
        return Ok(None);
    }
    let message = format!(
        "{} answers its packets of {ETHERNET_MTU} bytes, but not those of {wanted}, which slows or hangs MooseFS and migrations: \
         enable jumbo frames on the switch, or take network.mtu back",
        peer.name
    );
    Ok(Some(network_problem("mtu", message)))
}

/// Finds a second address in the migration network. Reads `/etc/pve`.
pub(super) fn check_migration_network(
    system: &System,
    node: &ProbedNode,
) -> Result<Option<Problem>> {
    let Some(network) = migration::configured(&system.root)? else {
        return Ok(None);
    };
    let addresses: BTreeSet<_> = own_addresses(system.runner)?
        .iter()
        .map(|own| own.address)
        .filter(|address| network.contains(*address))
        .collect();
    if addresses.len() < 2 {
        return Ok(None);
    }

    let advice = if !addresses.contains(&node.site.network.vip) {
        "keep only one of them"
    } else if hidden_vip::bridge_answers_for_all_addresses(&system.root) {
        "wait a minute for CIAS to hide the VIP"
    } else {
        "set the sysctl arp_ignore to 0, so that CIAS can hide the VIP"
    };
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let message = format!(
        "Proxmox VE refuses migrations to it, because it has {} in the migration network {network}: {advice}, or remove `network` from \
         the setting `migration` in {DATACENTER_CFG}",
        addresses.join(" and ")
    );
    Ok(Some(network_problem("migration-network", message)))
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::networks::{await_reboots, identity, two_nodes};
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::{Fake, Pve9Fake};
    use cias_site::testing::example_with;

    use super::super::Pace;
    use super::*;

    fn node_with(network_keys: &str) -> ProbedNode {
        let site = example_with(&format!("[network]\n{network_keys}"));
        ProbedNode {
            node: cias_state::node::Node::example(site),
            is_setting_up: false,
            is_master: false,
            pace: Pace::Quick,
        }
    }

    #[test]
    fn only_a_switch_that_drops_large_packets_and_passes_small_ones_is_a_finding() {
        let large_ping = "ping -n -c 1 -w 1 -s 8972 10.254.0.2";
        let (mtu, other) = ("network.mtu", "network.gateway");
        let (lost, small) = (Some("not those of 9000"), Some("found 1500 on bond0"));
        // The fourth value has the keys that await a reboot on this node, and on the other.
        for (keys, bond_mtu, lost_pings, pending, wanted) in [
            ("", 1500, large_ping, [other; 2], None),
            ("mtu = 9000", 9000, "none", [other; 2], None),
            ("mtu = 9000", 9000, "ping", [other; 2], None),
            ("mtu = 9000", 9000, large_ping, [other; 2], lost),
            ("mtu = 9000", 9000, large_ping, [other, mtu], None),
            ("mtu = 9000", 1500, "none", [other; 2], small),
            ("mtu = 9000", 1500, large_ping, [mtu, other], None),
        ] {
            let tree = two_nodes(1);
            put(
                &tree.root().path("/sys/class/net/bond0/mtu"),
                bond_mtu.to_string(),
            );
            await_reboots(&tree.root(), pending);
            let mut node = node_with(keys);
            node.node.identity = identity();
            let fake = Pve9Fake::default().fails(lost_pings, 1, "");
            let found = check_mtu(&fake.on(tree.root()), &node).unwrap();

            assert_eq!(found.is_some(), wanted.is_some(), "{found:?}");
            if let Some((found, wanted)) = found.zip(wanted) {
                assert!(found.message.contains(wanted), "{found:?}");
            }
        }
    }

    #[test]
    fn a_second_address_in_the_migration_network_is_a_finding() {
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/m\n{DATACENTER_CFG} = migration: secure,network=10.0.0.0/8\n\
             /proc/sys/net/ipv4/conf/all/arp_ignore = 1\n"
        ));
        let findings_with = |second: &str| {
            let listing = format!("inet 10.254.0.1/8 vmbr0\ninet {second}/32 vmbr0\n");
            let fake = Fake::default().prints("ip addr show up", &listing);
            Vec::from_iter(check_migration_network(&fake.on(tree.root()), &node_with("")).unwrap())
        };

        assert_eq!(findings_with("192.168.56.101"), []);
        assert!(
            findings_with("10.1.1.1")[0]
                .message
                .contains("keep only one")
        );
        assert!(
            findings_with("10.254.0.254")[0]
                .message
                .contains("arp_ignore")
        );
    }

    #[test]
    fn a_bridge_that_is_not_yet_vlan_aware_is_a_finding() {
        for (filtering, wanted) in [(0, 1), (1, 0)] {
            let tree = Tree::from_text(&format!(
                "/sys/class/net/vmbr0/bridge/vlan_filtering = {filtering}\n"
            ));
            let node = node_with("vlan_aware = true");
            let findings = check_guest_vlans(&Fake::default().on(tree.root()), &node);
            assert_eq!(findings.len(), wanted, "{findings:?}");
        }
    }

    #[test]
    fn a_guests_vlan_without_its_bridge_is_a_finding() {
        let tree = Tree::from_text("/sys/class/net/vmbr30/brif/bond0.30/\n");
        let node = node_with("vlan = 20\nguest_vlans = [30, 40]");
        let findings = check_guest_vlans(&Fake::default().on(tree.root()), &node);

        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(findings[0].message.contains("vmbr40 on bond0.40"));
    }
}
