//! Routes the chunkservers' traffic through the network that carries `MooseFS`.
//!
//! A chunkserver keeps its address in the LAN, by which the metadata server, the firewall and the
//! fencing know it. Only its packets take another way: two rules send those of its port to a table
//! with a route for each node that answers in that network. Without a route they use the LAN, and
//! open connections survive the change. If chunkservers had addresses in that network instead, its
//! failure would stop all writes, while the metadata server saw nothing wrong.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::runner::{Command, Runner};
use cias_host::system::{Sysroot, System};
use cias_site::Site;
use cias_site::networks::Traffic;

use super::{OwnAddress, answering_nodes, own_addresses};
use crate::peers;

/// After a failure of the network, writes wait for this long and for one ping.
pub const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Also the priority of the rules, which come before those of the Master's routes to the WAN.
const ROUTE_TABLE: &str = "7320";

/// Exists from before the first route until the next boot.
const ROUTED_MARKER: &str = "/run/cias/moosefs-routed";

/// Whether the site wants routes, or an earlier site file may have left some.
pub fn are_in_use(root: &Sysroot, site: &Site) -> bool {
    site.subnets_carrying(Traffic::Moosefs).next().is_some() || root.exists(ROUTED_MARKER)
}

/// Brings the routes for the chunkservers' `port` up to date.
pub fn update(system: &System, site: &Site, lan_address: Ipv4Addr, port: u16) -> Result<()> {
    let runner = system.runner;
    files::set_marker(&system.root.path(ROUTED_MARKER), true)?;
    let wanted = wanted_routes(system, site, lan_address)?;
    let found = current_routes(runner)?;

    for node in found.keys().filter(|node| !wanted.contains_key(node)) {
        log::info!("MooseFS's data for {node} goes through the LAN");
        runner.run(&ip(&format!("route del {node}")))?;
    }
    for (node, next_hop) in &wanted {
        if found.get(node) != Some(next_hop) {
            log::info!("MooseFS's data for {node} goes to {next_hop}");
            runner.run(&ip(&format!(
                "route replace {node} via {next_hop} src {lan_address}"
            )))?;
        }
    }

    let rules = runner.run(&ip("rule show"))?.stdout;
    for end in ["dport", "sport"] {
        if !rules.contains(end) {
            runner.run(&ip(&format!(
                "rule add priority {ROUTE_TABLE} ipproto tcp {end} {port}"
            )))?;
        }
    }
    Ok(())
}

/// The next hop for each other node that answers full-sized packets in the network.
fn wanted_routes(
    system: &System,
    site: &Site,
    lan_address: Ipv4Addr,
) -> Result<BTreeMap<Ipv4Addr, Ipv4Addr>> {
    let network = site
        .networks
        .iter()
        .find(|network| network.carries(Traffic::Moosefs));
    let Some((subnet, mtu)) = network.and_then(|network| Some((network.subnet?, network.mtu)))
    else {
        return Ok(BTreeMap::new());
    };
    let address = site.address_in(subnet, lan_address);
    let addresses = own_addresses(system.runner)?;
    let Some(own) = addresses.iter().find(|own| own.address == address) else {
        return Ok(BTreeMap::new());
    };
    accept_lan_senders(&system.root, own)?;

    let mut others = peers::addresses(&system.root)?;
    others.retain(|other| *other != lan_address);
    let answering = answering_nodes(system.runner, site, subnet, &others, mtu)?;
    Ok(answering
        .into_iter()
        .map(|node| (node, site.address_in(subnet, node)))
        .collect())
}

/// A strict reverse path filter would drop the packets of a node that has its route before this
/// one. The loose filter, which is systemd's default, wins over the setting for all interfaces.
fn accept_lan_senders(root: &Sysroot, own: &OwnAddress) -> Result<()> {
    const LOOSE: &str = "2";

    let filter = format!("/proc/sys/net/ipv4/conf/{}/rp_filter", own.interface);
    if root.read_trimmed(&filter).is_some_and(|mode| mode != LOOSE) {
        files::write_kernel_file(&root.path(&filter), LOOSE)?;
    }
    Ok(())
}

fn current_routes(runner: &dyn Runner) -> Result<BTreeMap<Ipv4Addr, Ipv4Addr>> {
    let show = ip("route show");
    let output = runner.output(&show)?;
    let has_no_table_yet = output.stderr.contains("table does not exist");
    ensure!(output.code == 0 || has_no_table_yet, show.failure(&output));

    let parse = |line: &str| {
        let (node, rest) = line.split_once(" via ")?;
        Some((node.parse().ok()?, rest.split(' ').next()?.parse().ok()?))
    };
    Ok(output.stdout.lines().filter_map(parse).collect())
}

/// A call of `ip` for our table.
fn ip(words: &str) -> Command {
    Command::new("ip")
        .args(words.split(' '))
        .args(["table", ROUTE_TABLE])
}
