//! The appliance's cards: addresses, default route, and what the kernel has to know.

use std::fmt::Write;

use anyhow::Result;

use crate::render::{Card, Network};
use crate::values::mask;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_host::{files, port};

/// Both cards may be on one wire. Each must then answer ARP for its own addresses only, and take only what it
/// would send back itself. It announces itself when it comes up, as on another node after a failover. An
/// address that is removed must not take the others of its network with it.
const OF_CARDS: [(&str, &str); 7] = [
    ("arp_ignore", "1"),
    ("arp_announce", "2"),
    ("arp_notify", "1"),
    ("rp_filter", "1"),
    ("promote_secondaries", "1"),
    ("accept_redirects", "0"),
    ("send_redirects", "0"),
];

/// Are these cards there?
pub fn check(cards: &[&Card]) -> Result<()> {
    for card in cards {
        if nix::net::if_::if_nametoindex(&*card.device).is_err() {
            anyhow::bail!(
                "found no network card {}, wanted those of lan.device and wan.device",
                card.device
            );
        }
    }
    Ok(())
}

/// Gives both cards their addresses, and forwards between them.
pub fn route(system: &System, network: &Network) -> Result<()> {
    let Network {
        lan, wan, gateway, ..
    } = network;
    raise(
        system,
        &[lan, wan],
        &format!(
            "route replace default via {gateway} dev {} src {}\n",
            wan.device, wan.addresses[0]
        ),
    )?;
    files::tell_kernel(&system.root.path("/proc/sys/net/ipv4/ip_forward"), "1")?;
    // A container may not set it, and works with the size that it has.
    let _ = files::tell_kernel(
        &system.root.path("/proc/sys/net/netfilter/nf_conntrack_max"),
        "262144",
    );
    let resolver = format!("nameserver {}\n", lan.addresses[0]);
    files::write_if_changed(&system.root.path("/etc/resolv.conf"), resolver, 0o644).map(drop)
}

/// Gives each card just its addresses, without touching those that it has already, and brings it up. `then`
/// is a further line for `ip`.
pub fn raise(system: &System, cards: &[&Card], then: &str) -> Result<()> {
    let found = port::addresses();
    let mut lines = String::new();
    for device in cards.iter().map(|card| &*card.device).chain(["all"]) {
        for (name, value) in OF_CARDS {
            files::tell_kernel(
                &system
                    .root
                    .path(&format!("/proc/sys/net/ipv4/conf/{device}/{name}")),
                value,
            )?;
        }
    }
    for own in found {
        let is_wanted = |card: &&Card| {
            own.port == card.device
                && own.prefix == u32::from(card.prefix)
                && card.addresses.contains(&own.address)
        };
        // A card that had this part in an earlier version would still draw the network's traffic.
        let is_ours = |card: &&Card| {
            own.port == card.device
                || own.address & mask(card.prefix) == card.addresses[0] & mask(card.prefix)
        };
        if cards.iter().any(is_ours) && !cards.iter().any(is_wanted) {
            writeln!(
                lines,
                "address delete {}/{} dev {}",
                own.address, own.prefix, own.port
            )?;
        }
    }
    for Card {
        device,
        prefix,
        addresses,
    } in cards
    {
        for address in addresses {
            writeln!(lines, "address replace {address}/{prefix} dev {device}")?;
        }
        writeln!(lines, "link set dev {device} up")?;
    }
    system
        .runner
        .run(&Command::new("ip").args(["-batch", "-"]).stdin(lines + then))
        .map(drop)
}
