//! Blocks outsiders from the TCP ports of `MooseFS`, most of which ask for no login, and from the
//! failover manager's port.
//!
//! The rules only ever reject. What they let pass goes on to the election daemon's rules and the
//! administrator's.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use cias_cluster::peers;
use cias_host::interfaces::BRIDGE;
use cias_host::system::System;
use cias_master::management_files::wan;
use cias_platform::iptables;
use cias_site::Site;
use cias_storage::moosefs::daemon::MfsDaemon;

use super::admitted_nodes;

const ACCESS_CHAIN: &str = "cias-access";

/// Has [`ACCESS_CHAIN`] check what this node forwards to other nodes. They cannot do that, because
/// a guest behind NAT reaches them with this node's address.
const FORWARD_CHAIN: &str = "cias-forward";

// All rules are spelled as `iptables-save` prints them, so that they can be compared.
const ALL_PORTS_MATCH: &str = "-p tcp -m tcp --dport 9419:9425";
const MOUNT_MATCH: &str = "-p tcp -m tcp --dport 9421:9422";
const FAILOVER_MATCH: &str = "-p tcp -m tcp --dport 9424";
const WEB_VIEW_MATCH: &str = "-p tcp -m tcp --dport 9425";
const ALL_BUT_WEB_VIEW_MATCH: &str = "-p tcp -m tcp --dport 9419:9424";

const REJECT: &str = "-p tcp -j REJECT --reject-with tcp-reset";

/// One of our chains, as it should be.
struct OwnChain {
    name: &'static str,
    /// The built-in chain that jumps to this one.
    parent: &'static str,
    rules: Vec<String>,
}

impl OwnChain {
    fn jump(&self) -> String {
        format!("{} {ALL_PORTS_MATCH} -j {}", self.parent, self.name)
    }

    /// An empty chain needs no jump.
    fn lacks_jump(&self, found: &[String]) -> bool {
        !self.rules.is_empty() && !found.contains(&format!("-A {}", self.jump()))
    }

    fn differs_from(&self, found: &[String]) -> bool {
        let prefix = format!("-A {} ", self.name);
        let rules = found.iter().filter_map(|rule| rule.strip_prefix(&prefix));
        self.lacks_jump(found) || !rules.eq(&self.rules)
    }
}

/// Do the kernel's rules differ from those that the site asks for?
pub(super) fn is_due(system: &System, site: &Site) -> Result<bool> {
    let root = &system.root;
    if !MfsDaemon::Master.is_installed(root) && !MfsDaemon::Chunkserver.is_installed(root) {
        return Ok(false);
    }
    ensure!(
        iptables::is_installed(root),
        "found no iptables, so every guest can reach MooseFS: install the package iptables"
    );

    let found = iptables::rules(system)?;
    let chains = wanted_chains(system, site);
    Ok(chains.iter().any(|chain| chain.differs_from(&found)))
}

/// Replaces the chains in one transaction, so that the ports are never open in between.
pub(super) fn apply(system: &System, site: &Site) -> Result<()> {
    let chains = wanted_chains(system, site);
    let found = iptables::rules(system)?;
    let mut lines = Vec::new();
    for chain in chains.iter().filter(|chain| chain.differs_from(&found)) {
        let name = chain.name;
        lines.push(format!(":{name} - [0:0]"));
        lines.extend(chain.rules.iter().map(|rule| format!("-A {name} {rule}")));
        if chain.lacks_jump(&found) {
            lines.push(format!("-I {}", chain.jump()));
        }
    }
    iptables::restore(system, &lines)?;

    let written = iptables::rules(system)?;
    for chain in chains {
        ensure!(
            !chain.differs_from(&written),
            "iptables-save does not show the chain {} as it was written",
            chain.name
        );
    }
    Ok(())
}

fn member_addresses(system: &System) -> Vec<Ipv4Addr> {
    peers::all_or_warn(&system.root)
        .iter()
        .map(|peer| peer.address)
        .collect()
}

fn wanted_chains(system: &System, site: &Site) -> [OwnChain; 2] {
    let mut access = OwnChain {
        name: ACCESS_CHAIN,
        parent: "INPUT",
        rules: vec!["-i lo -j RETURN".to_owned()],
    };
    let mut forward = OwnChain {
        name: FORWARD_CHAIN,
        parent: "FORWARD",
        rules: Vec::new(),
    };

    if site.moosefs.is_closed() {
        let mut nodes = Vec::from_iter(admitted_nodes::addresses(&system.root));
        nodes.push(site.network.vip);
        access.rules.extend(closed_storage_rules(site, &nodes));
        for node in nodes {
            forward
                .rules
                .push(format!("-d {node}/32 -j {ACCESS_CHAIN}"));
        }
    } else {
        access
            .rules
            .extend(open_storage_rules(site, &member_addresses(system)));
    }

    let nat_addresses = wan::read_nat_addresses(&system.root, site);
    access.rules.extend(web_view_rules(site, &nat_addresses));
    access.rules.push(REJECT.to_owned());
    [access, forward]
}

/// Opens the ports to the `nodes`, and those that a mount needs to `moosefs.clients`.
fn closed_storage_rules(site: &Site, nodes: &[Ipv4Addr]) -> Vec<String> {
    let mut allowed = Vec::new();
    // `FORWARD_CHAIN` knows only the nodes' addresses in the LAN.
    for node in nodes {
        allowed.push(format!("-s {node}/32 -d {} -j RETURN", site.network.lan));
    }
    for client in &site.moosefs.clients {
        allowed.push(format!("-s {client} {MOUNT_MATCH} -j RETURN"));
    }
    // The failover manager checks signatures, and a takeover must not depend on the list of nodes.
    for network in &site.moosefs.networks {
        allowed.push(format!("-s {network} {FAILOVER_MATCH} -j RETURN"));
    }
    allowed
}

/// Opens the ports to the nodes and to `moosefs.networks`.
fn open_storage_rules(site: &Site, members: &[Ipv4Addr]) -> Vec<String> {
    let networks = &site.moosefs.networks;
    let mut allowed = Vec::new();
    for network in networks {
        // The router's network is not the nodes' alone: guests get their addresses there too.
        if network.contains(site.network.gateway) {
            allowed.push(format!("-s {network} {ALL_BUT_WEB_VIEW_MATCH} -j RETURN"));
        } else {
            allowed.push(format!("-s {network} -j RETURN"));
        }
    }

    // A member may have an address that was given by hand, or by an earlier site file.
    for address in members.iter().chain([&site.network.vip]) {
        if !networks.iter().any(|network| network.contains(*address)) {
            allowed.push(format!("-s {address}/32 -j RETURN"));
        }
    }
    allowed
}

/// Opens the web view to administrators. Its links change the storage without a login.
fn web_view_rules(site: &Site, nat_addresses: &[Ipv4Addr]) -> Vec<String> {
    let lan = site.network.lan;
    let is_on_wan = site.moosefs.wan_web_view;
    let admin_networks = site.status_page.admin_networks.iter();
    let mut sources: Vec<String> = admin_networks
        .map(|network| format!("-s {network}"))
        .collect();

    // The gateway VM forwards only its own administrators: those in the WAN subnet from its LAN
    // address, and the others from theirs.
    if site.gateway.is_some() {
        sources.push(format!("-s {}/32", site.network.gateway));
    }

    let mut rules = Vec::new();
    let destination = if is_on_wan {
        WEB_VIEW_MATCH.to_owned()
    } else {
        format!("-d {lan} {WEB_VIEW_MATCH}")
    };
    if is_on_wan {
        for address in nat_addresses {
            rules.push(format!("-s {address}/32 {REJECT}"));
        }
    }
    for source in sources {
        rules.push(format!("{source} {destination} -j RETURN"));
    }
    if is_on_wan {
        rules.push(format!("! -s {lan} {WEB_VIEW_MATCH} -j RETURN"));
    } else if site.gateway.is_some() && site.moosefs.is_closed() {
        // The guests on this node's other bridges have addresses outside the LAN too.
        rules.push(format!(
            "! -s {lan} -d {lan} -i {BRIDGE} {WEB_VIEW_MATCH} -j RETURN"
        ));
    } else if site.gateway.is_some() {
        rules.push(format!("! -s {lan} {destination} -j RETURN"));
    }
    rules
}
