//! This node's addresses on corosync's links, and what a second link reveals about other nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::pvecm::LinkAddresses;
use cias_platform::cluster::{conf, daemon};
use cias_platform::pmxcfs::synthetic::LOCK_TIMEOUT;
use cias_site::Site;
use cias_site::networks::Traffic;

use super::{MISSING_NETWORK_REMEDY, own_addresses};
use crate::peers;

/// This node's links in a cluster that is made from the site file: the LAN, and each network that
/// carries corosync. Fails if it lacks an address, which `pvecm create` would not notice.
pub fn from_site(runner: &dyn Runner, site: &Site, lan_address: Ipv4Addr) -> Result<LinkAddresses> {
    let mut links = LinkAddresses::new();
    for (subnet, number) in site.subnets_carrying(Traffic::Corosync).zip(1..) {
        links.insert(number, site.address_in(subnet, lan_address));
    }
    require_addresses(runner, &links, MISSING_NETWORK_REMEDY)?;

    if !links.is_empty() {
        links.insert(0, lan_address);
    }
    Ok(links)
}

/// Fails, and advises `remedy`, if this node lacks its address on one of the `links`.
pub fn require_addresses(runner: &dyn Runner, links: &LinkAddresses, remedy: &str) -> Result<()> {
    for (number, &address) in links {
        if own_addresses(runner)?
            .iter()
            .all(|own| own.address != address)
        {
            return Err(ErrorClass::TryLater.error(format!(
                "this node lacks its address {address} for corosync's link {number}: {remedy}"
            )));
        }
    }
    Ok(())
}

/// The links of the member `name` if an administrator has left none on the LAN. Otherwise empty.
pub fn moved_off_lan(root: &Sysroot, name: &str, lan_address: Ipv4Addr) -> Result<LinkAddresses> {
    let nodes = conf::read_local(root).nodes;
    let node = nodes.iter().find(|node| node.name == name);
    let mut hosts = node.iter().flat_map(|node| node.links.values());
    if hosts.any(|host| host == name || resolve(host) == Some(lan_address)) {
        return Ok(LinkAddresses::new());
    }
    of_member(root, name)
}

/// The links of the member `name`, whoever has added them.
pub fn of_member(root: &Sysroot, name: &str) -> Result<LinkAddresses> {
    let mut links = LinkAddresses::new();
    let nodes = conf::read_local(root).nodes;
    // A link that is given by the node's own name is the LAN.
    let is_only_lan = |links: &BTreeMap<u8, String>| {
        links.len() == 1 && links.get(&0).is_some_and(|host| host == name)
    };
    let Some(node) = nodes
        .iter()
        .find(|node| node.name == name && !is_only_lan(&node.links))
    else {
        return Ok(links);
    };

    for (number, host) in &node.links {
        let address = resolve(host).with_context(|| {
            format!("corosync's link {number} of {name} is {host}, which has no IPv4 address: CIAS supports only links with one")
        })?;
        links.insert(*number, address);
    }
    Ok(links)
}

/// The links that a new node needs beside the Master `name`. None are named for link 0 alone on the
/// LAN, which is what `pvecm add` assumes.
pub fn for_joining(root: &Sysroot, name: &str, lan_address: Ipv4Addr) -> Result<LinkAddresses> {
    let mut links = of_member(root, name)?;
    if links == LinkAddresses::from([(0, lan_address)]) {
        links.clear();
    }
    Ok(links)
}

fn resolve(host: &str) -> Option<Ipv4Addr> {
    let mut sockets = (host, 0).to_socket_addrs().ok()?;
    sockets.find_map(|socket| match socket.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    })
}

/// For each of the `master_links`, this node's address in the same subnet.
pub(crate) fn matching(
    runner: &dyn Runner,
    lan_address: Ipv4Addr,
    master_lan_address: Ipv4Addr,
    master_links: &LinkAddresses,
) -> Result<LinkAddresses> {
    let mut links = LinkAddresses::new();
    for (&number, &master) in master_links {
        if master == master_lan_address {
            links.insert(number, lan_address);
            continue;
        }

        let mut candidates = own_addresses(runner)?;
        candidates.retain(|own| own.address != lan_address && own.network.contains(master));
        let Some(own) = candidates.iter().max_by_key(|own| own.network.prefix) else {
            return Err(ErrorClass::TryLater.error(format!(
                "this node has no address for corosync's link {number}, on which the Master is {master}: give it one in that subnet, \
                 in /etc/network/interfaces or by [[networks]] on the install media, and it joins by itself"
            )));
        };
        links.insert(number, own.address);
    }
    Ok(links)
}

/// Whether corosync can reach a node that is cut off from the LAN, and thus from the election: it
/// has several links, or its only one is on another network.
pub fn are_redundant(root: &Sysroot) -> bool {
    let nodes = conf::read_local(root).nodes;
    let peers = peers::all(root).unwrap_or_default();
    nodes.iter().any(|node| {
        let peer = peers.iter().find(|peer| peer.name == node.name);
        let mut addresses = node
            .links
            .values()
            .filter_map(|host| host.parse::<Ipv4Addr>().ok());
        node.links.len() > 1 || peer.is_some_and(|peer| addresses.any(|link| link != peer.address))
    })
}

/// Refuses if the links [`are_redundant`], and corosync reaches a node that `is_taken_for_off`.
pub fn refuse_if_online(root: &Sysroot, is_taken_for_off: impl Fn(&str) -> bool) -> Result<()> {
    // Without corosync, the list of members is out of date.
    if !are_redundant(root) || daemon::has_exited(root) {
        return Ok(());
    }

    let members = Members::read_unless_down(root, LOCK_TIMEOUT)?.unwrap_or_default();
    let online = members.online_nodes();
    match online.iter().find(|name| is_taken_for_off(name)) {
        Some(name) => Err(ErrorClass::Refused.error(format!(
            "refused: {name} is not off, as corosync still reaches it (`corosync-cfgtool -n` shows on which link): \
             repair its connection to the LAN, or power it off"
        ))),
        None => Ok(()),
    }
}
