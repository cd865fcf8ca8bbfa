//! What the cluster does with its networks besides the LAN (docs/how-to/add-networks.md).

pub mod changes;
pub mod links;
pub mod migration;
pub mod moosefs_routes;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::parallel;
use cias_host::runner::{Command, Runner};
use cias_host::system::System;
use cias_platform::network::{self, extra};
use cias_site::{Network, Site};

/// The headers of IPv4 and ICMP, which `ping -s` does not count.
pub const PING_HEADER_BYTES: u16 = 28;

/// What to do about a network of the site that a node lacks.
pub const MISSING_NETWORK_REMEDY: &str = "compare the network's ports with `cias facts`, \
                                                 then run `cias run --stage identity --again` and reboot";

const MAX_PARALLEL_PINGS: usize = 32;

/// An address of this node.
pub struct OwnAddress {
    pub address: Ipv4Addr,
    network: Network,
    interface: String,
}

/// The addresses on the interfaces that are up, which are those that `pvecm` accepts.
pub fn own_addresses(runner: &dyn Runner) -> Result<Vec<OwnAddress>> {
    let parse = |line: &str| {
        let mut words = line.trim().strip_prefix("inet ")?.split_whitespace();
        let (address, prefix) = words.next()?.split_once('/')?;
        let address = address.parse().ok()?;
        Some(OwnAddress {
            address,
            network: Network::containing(address, prefix.parse().ok()?),
            interface: words.next_back()?.to_owned(),
        })
    };
    let output = runner.run(&Command::new("ip").args(["addr", "show", "up"]))?;
    Ok(output.stdout.lines().filter_map(parse).collect())
}

/// Starts the networks' interfaces without a reboot. A failure is only logged: the LAN works
/// without them, and the health probe reports it.
pub fn bring_up(system: &System, site: &Site) -> Result<()> {
    let stack = network::of(&system.root);
    for name in extra::interface_names(stack, site) {
        match stack.driver.apply_stanza(system, &name) {
            Ok(()) => {}
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => log::warn!("{name} may not be up: {error:#}"),
        }
    }
    Ok(())
}

/// Those of the `nodes` that answer a ping of `packet_bytes` in `subnet`. Nodes are given and
/// returned by their addresses in the LAN.
pub fn answering_nodes(
    runner: &dyn Runner,
    site: &Site,
    subnet: Network,
    nodes: &[Ipv4Addr],
    packet_bytes: u16,
) -> Result<BTreeSet<Ipv4Addr>> {
    let answers = parallel::parallel_map(nodes, MAX_PARALLEL_PINGS, |node| {
        let ping = Command::new("ping")
            .args(["-n", "-c", "1", "-w", "2"])
            .args(["-s", &(packet_bytes - PING_HEADER_BYTES).to_string()])
            .arg(site.address_in(subnet, *node).to_string());
        anyhow::Ok((runner.output(&ping)?.code == 0).then_some(*node))
    });
    answers.into_iter().filter_map(Result::transpose).collect()
}

#[cfg(test)]
pub mod tests;
