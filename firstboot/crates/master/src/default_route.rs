//! Routes the connections that the Master opens itself through the upstream router instead of the
//! gateway VM. That lets the Master fetch the gateway's archive, and report that the gateway is
//! down.
//!
//! The main table keeps its default route, because replies to clients that the gateway VM has
//! forwarded must go back through that VM. Replies have a source address, while a new connection
//! has none until its route is chosen. So a rule for the source 0.0.0.0 selects a table with the
//! other default route. For every destination that has its own route in the main table, that table
//! has a `throw` route, which hands the lookup back.
//!
//! A forwarded client may be in the WAN subnet, which the Master reaches directly. A second table
//! routes replies to such a client through the gateway VM too, which gives them the source address
//! that the client connected to.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::interfaces;
use cias_host::runner::{Command, Runner};
use cias_host::system::System;
use cias_site::Site;

use crate::keepalived::BRIDGE;

/// The table for new connections. The number is also the priority of its rule, which comes after
/// the rule of [`super::wan_route`].
const OUTBOUND_TABLE: &str = "7323";

/// The table, and the priority of the rule, for replies to forwarded clients in the WAN subnet.
const REPLY_TABLE: &str = "7324";

/// Does this node hold the WAN address, and lack the right rule or routes?
pub fn needs_update(system: &System, site: &Site) -> Result<bool> {
    Ok(!update_commands(system.runner, site)?.is_empty())
}

/// Brings rule and routes up to date, if this node holds the WAN address.
pub fn update(system: &System, site: &Site) -> Result<()> {
    for command in update_commands(system.runner, site)? {
        system.runner.run(&command)?;
    }
    Ok(())
}

/// Removes rule and routes from a node that has lost the WAN address. `rules` is the output of
/// `ip rule show`.
pub(crate) fn remove(runner: &dyn Runner, rules: &str) -> Result<()> {
    for command in removal_commands(rules) {
        runner.run(&command)?;
    }
    Ok(())
}

/// The commands that remove both rules and their tables, given the output of `ip rule show`.
fn removal_commands(rules: &str) -> Vec<Command> {
    let mut commands = Vec::new();
    for table in [OUTBOUND_TABLE, REPLY_TABLE] {
        let count = rule_count(rules, table);
        commands.extend((0..count).map(|_| ip(["rule", "del", "table", table, "priority", table])));
        if count > 0 {
            commands.push(ip(["route", "flush", "table", table]));
        }
    }
    commands
}

/// The commands that bring rule and routes to what the site asks for.
fn update_commands(runner: &dyn Runner, site: &Site) -> Result<Vec<Command>> {
    let Some((wan, router)) = site.network.wan_address.zip(site.network.wan_gateway) else {
        return Ok(Vec::new());
    };
    if !interfaces::has_address(wan.address)? {
        return Ok(Vec::new());
    }

    let rules = list_rules(runner)?;
    if site.gateway.is_none() {
        // The default route leads to one of the site's own routers, and the upstream router may not
        // know the networks behind that one.
        return Ok(removal_commands(&rules));
    }

    let mut commands = outbound_table_commands(runner, wan.address, router)?;

    let subnet = wan.network.to_string();
    let reply = [
        &subnet,
        "via",
        &site.network.gateway.to_string(),
        "dev",
        BRIDGE,
    ];
    if !has_route(&routes_of_table(runner, REPLY_TABLE)?, &reply) {
        commands.push(
            ip(["route", "replace"])
                .args(reply)
                .args(["table", REPLY_TABLE]),
        );
    }

    let lan = site.network.lan.to_string();
    for (source, table) in [("0.0.0.0/32", OUTBOUND_TABLE), (&lan, REPLY_TABLE)] {
        if rule_count(&rules, table) == 0 {
            commands.push(ip([
                "rule", "add", "from", source, "table", table, "priority", table,
            ]));
        }
    }
    Ok(commands)
}

/// The commands that give [`OUTBOUND_TABLE`] its default route through `router`, and a `throw`
/// route for each route of the main table.
fn outbound_table_commands(
    runner: &dyn Runner,
    wan_address: Ipv4Addr,
    router: Ipv4Addr,
) -> Result<Vec<Command>> {
    let main_routes = runner.run(&ip(["route", "show"]))?.stdout;
    let own_routes = routes_of_table(runner, OUTBOUND_TABLE)?;
    let wanted = destinations(&main_routes);
    let found = destinations(&own_routes);

    let mut commands = Vec::new();
    for destination in wanted.difference(&found) {
        commands.push(ip([
            "route",
            "replace",
            "throw",
            destination,
            "table",
            OUTBOUND_TABLE,
        ]));
    }
    for destination in found.difference(&wanted) {
        commands.push(ip([
            "route",
            "del",
            "throw",
            destination,
            "table",
            OUTBOUND_TABLE,
        ]));
    }

    let router = router.to_string();
    let source = wan_address.to_string();
    let default = ["default", "via", &router, "dev", BRIDGE, "src", &source];
    if !has_route(&own_routes, &default) {
        commands.push(
            ip(["route", "replace"])
                .args(default)
                .args(["table", OUTBOUND_TABLE]),
        );
    }
    Ok(commands)
}

/// The routes of a table. Newer versions of `ip` fail if it was never used.
fn routes_of_table(runner: &dyn Runner, table: &str) -> Result<String> {
    Ok(runner
        .output(&ip(["route", "show", "table", table]))?
        .stdout)
}

fn has_route(routes: &str, words: &[&str]) -> bool {
    routes.lines().any(|line| {
        line.split_whitespace()
            .collect::<Vec<_>>()
            .starts_with(words)
    })
}

/// The destinations in the output of `ip route show`, without the default. A type such as `throw`
/// may come first.
fn destinations(routes: &str) -> BTreeSet<&str> {
    let is_address = |word: &&str| word.starts_with(|first: char| first.is_ascii_digit());
    routes
        .lines()
        .filter_map(|line| line.split(' ').take(2).find(is_address))
        .collect()
}

pub(crate) fn list_rules(runner: &dyn Runner) -> Result<String> {
    Ok(runner.run(&ip(["rule", "show"]))?.stdout)
}

fn rule_count(rules: &str, table: &str) -> usize {
    rules
        .lines()
        .filter(|line| line.trim_end().ends_with(&format!(" lookup {table}")))
        .count()
}

/// The time limit is short, because the kernel answers at once.
pub(crate) fn ip<const N: usize>(words: [&str; N]) -> Command {
    Command::new("ip")
        .args(words)
        .timeout(Duration::from_secs(10))
}

#[cfg(test)]
pub mod tests;
