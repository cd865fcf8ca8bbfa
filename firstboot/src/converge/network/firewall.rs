//! Blocks outsiders from the TCP ports of `MooseFS`, which ask for no login, and from the failover
//! manager's port.
//!
//! The rules only ever reject. What they let pass goes on to the election daemon's rules and the
//! administrator's.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use cias_host::system::System;
use cias_platform::iptables;
use cias_site::Site;

use crate::cluster::peers;
use crate::services::moosefs::daemon::MfsDaemon;

const ACCESS_CHAIN: &str = "cias-access";

/// The rule of the chain `INPUT`. All rules are spelled as `iptables-save` prints them, so that
/// they can be compared.
const JUMP_RULE: &str = "INPUT -p tcp -m tcp --dport 9419:9425 -j cias-access";

const WEB_VIEW_MATCH: &str = "-p tcp -m tcp --dport 9425";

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
    let in_chain = found
        .iter()
        .filter(|rule| rule.starts_with(&format!("-A {ACCESS_CHAIN} ")));
    Ok(!has_jump(&found) || !in_chain.eq(&wanted_rules(site, &member_addresses(system))))
}

/// Replaces the chain in one transaction, so that the ports are never open in between.
pub(super) fn apply(system: &System, site: &Site) -> Result<()> {
    let mut lines = vec![format!(":{ACCESS_CHAIN} - [0:0]")];
    lines.extend(wanted_rules(site, &member_addresses(system)));
    if !has_jump(&iptables::rules(system)?) {
        lines.push(format!("-I {JUMP_RULE}"));
    }
    iptables::restore(system, &lines)?;

    ensure!(
        !is_due(system, site)?,
        "iptables-save does not show the chain {ACCESS_CHAIN} as it was written"
    );
    Ok(())
}

fn has_jump(rules: &[String]) -> bool {
    rules.contains(&format!("-A {JUMP_RULE}"))
}

fn member_addresses(system: &System) -> Vec<Ipv4Addr> {
    peers::all(&system.root)
        .iter()
        .map(|peer| peer.address)
        .collect()
}

/// The rules of the chain.
fn wanted_rules(site: &Site, members: &[Ipv4Addr]) -> Vec<String> {
    let networks = &site.moosefs.networks;
    let mut allowed = vec!["-i lo".to_owned()];
    allowed.extend(
        networks
            .iter()
            .map(|network| format!("-s {}/{}", network.base, network.prefix)),
    );

    // A member may have an address that was given by hand, or by an earlier site file.
    for address in members.iter().chain([&site.network.vip]) {
        if !networks.iter().any(|network| network.contains(*address)) {
            allowed.push(format!("-s {address}/32"));
        }
    }

    // The gateway VM forwards its administrators to the VIP and keeps their source address, so the
    // destination decides.
    if site.moosefs.wan_web_view {
        allowed.push(WEB_VIEW_MATCH.to_owned());
    } else {
        allowed.push(format!(
            "-d {}/{} {WEB_VIEW_MATCH}",
            site.network.lan.base, site.network.lan.prefix
        ));
    }

    let mut rules: Vec<String> = allowed
        .iter()
        .map(|matches| format!("-A {ACCESS_CHAIN} {matches} -j RETURN"))
        .collect();
    rules.push(format!(
        "-A {ACCESS_CHAIN} -p tcp -j REJECT --reject-with tcp-reset"
    ));
    rules
}
