//! The filter of Proxmox VE 9: a table of our own, which neither of Proxmox's firewalls touches.
//!
//! The rules hold for every guest's port except those that are known to lead elsewhere. So a guest
//! that has just started or arrived is filtered from its first frame on.

use std::fmt::Write;

use anyhow::{Result, ensure};
use cias_host::runner::Command;
use cias_host::system::System;

use super::{AddressFilter, AddressRules, ProtectedNetwork};
use crate::network::guest_ports::{GUEST_PORT_PREFIXES, GuestPort, UntaggedVlans, bridge_of};

const TABLE: &str = "table bridge cias";

/// The types of the two kinds of VLAN tag, the place of the outer tag's id, and that of the type behind it.
const TAG_TYPES: &str = "{ 0x8100, 0x88a8 }";
const TAG_ID: &str = "@ll,116,12";
const INNER_TYPE: &str = "@ll,128,16";

pub(super) struct Nftables;

impl AddressFilter for Nftables {
    fn script(&self, system: &System, rules: &AddressRules) -> Result<String> {
        if !system.root.exists("/usr/sbin/nft") {
            ensure!(
                rules.proxmox_ports().next().is_none(),
                "found no nft: install the package nftables"
            );
            return Ok(String::new());
        }

        let mut chains = String::new();
        let mut claims = String::new();
        for (number, network) in rules.networks.iter().enumerate() {
            let verdict = verdict_rules(system, network, &rules.ports)?;
            writeln!(chains, "chain network{number} {{\n{verdict}}}")?;

            // The kernel sets one tag aside. Behind two, the addresses are not found, and what
            // `meta protocol` says depends on the kernel's version. So such a frame counts as a claim.
            let addresses = set_of(&network.addresses);
            for claim in [
                format!("meta protocol arp arp saddr ip {addresses}"),
                format!("meta protocol ip ip saddr {addresses} ip daddr {addresses}"),
                format!("ether type {TAG_TYPES} {INNER_TYPE} {TAG_TYPES}"),
            ] {
                writeln!(claims, "{claim} jump network{number}")?;
            }
        }

        let mut ports = String::new();
        for prefix in GUEST_PORT_PREFIXES {
            for guest in &rules.exempt_guests {
                writeln!(ports, "iifname \"{prefix}{guest}i*\" accept")?;
            }
            writeln!(ports, "iifname \"{prefix}*\" goto claims")?;
        }

        // A table can be deleted only if it exists, and the whole script is one transaction.
        Ok(format!(
            "add {TABLE}\ndelete {TABLE}\n{TABLE} {{\n{chains}chain claims {{\n{claims}}}\n\
             chain ports {{\ntype filter hook prerouting priority -310;\n{ports}}}\n}}\n"
        ))
    }

    fn load(&self, system: &System, _: &AddressRules, script: &str) -> Result<()> {
        let load = Command::new("nft")
            .args(["-f", "-"])
            .stdin(script.to_owned());
        system.runner.run(&load).map(drop)
    }

    /// Without the table, nft fails and prints nothing.
    fn listing(&self, system: &System, _: &AddressRules) -> Result<String> {
        let list = Command::new("nft").arg("list").args(TABLE.split(' '));
        Ok(system.runner.output(&list)?.stdout)
    }
}

/// The rules that drop a frame if it is in `network`. A guest reaches that through the network's own
/// bridge, or with its tag through a bridge that has the whole bond.
fn verdict_rules(
    system: &System,
    network: &ProtectedNetwork,
    ports: &[GuestPort],
) -> Result<String> {
    let mut entrances = Vec::new();
    if let Some(bridge) = &network.bridge {
        let vlan = UntaggedVlans::default().of(system, bridge, bridge)?;
        entrances.push((bridge.clone(), vlan));
    }
    entrances.extend(bridge_of(&system.root, &network.bond).zip(network.vlan));
    if entrances.is_empty() {
        return Ok(String::new());
    }

    let mut unrelated = Vec::new();
    let mut in_other_vlans = Vec::new();
    for port in ports {
        let name = format!("\"{}\"", port.name);
        match entrances.iter().find(|(bridge, _)| *bridge == port.bridge) {
            _ if port.guest.is_none() => unrelated.push(name),
            None => unrelated.push(name),
            Some((_, vlan)) if *vlan != port.untagged_vlan => in_other_vlans.push(name),
            Some(_) => {}
        }
    }

    let spare = |names: &[String]| match names {
        [] => String::new(),
        _ => format!("iifname {} return\n", set_of(names)),
    };
    let own_tags = set_of(entrances.iter().map(|(_, vlan)| vlan));
    // A frame with the tag 0 counts as untagged.
    Ok(format!(
        "{}ether type {TAG_TYPES} {TAG_ID} {own_tags} drop\n\
         ether type {TAG_TYPES} {TAG_ID} != 0 return\n{}drop\n",
        spare(&unrelated),
        spare(&in_other_vlans)
    ))
}

fn set_of(elements: impl IntoIterator<Item = impl ToString>) -> String {
    let elements: Vec<String> = elements.into_iter().map(|it| it.to_string()).collect();
    format!("{{ {} }}", elements.join(", "))
}
