//! Ends the tracked flows that the active version would not start. The kernel translates a flow as
//! it did its first packet, so a steady UDP sender would otherwise reach a removed guest forever.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::BufRead;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::System;
use ipnet::Ipv4Net;

use crate::forwards::{ForwardTable, PortForward};
use crate::schema::{AccessLevel, RouterConfig};

const CONNTRACK: &str = "conntrack";

/// The commands for `conntrack --load-file`.
const DELETIONS_FILE: &str = "/run/cias-router/stale-flows";

const CONNTRACK_TIMEOUT: Duration = Duration::from_mins(2);

/// An entry of the kernel's connection table. A protocol without ports has the port 0.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Flow {
    protocol: String,
    source: SocketAddrV4,
    destination: SocketAddrV4,
    translated_source: Ipv4Addr,
    translated_destination: SocketAddrV4,
}

impl Flow {
    /// Reads a line of `conntrack --dump`, which has each key first for the original direction
    /// and then for the reply.
    fn parse(line: &str) -> Option<Self> {
        let value = |key: &str, direction: usize| {
            let mut values = line.split(' ').filter_map(|word| word.strip_prefix(key));
            values.nth(direction)
        };
        let endpoint = |address_key, port_key, direction| {
            let address = value(address_key, direction)?.parse().ok()?;
            let port = value(port_key, direction).unwrap_or("0").parse().ok()?;
            Some(SocketAddrV4::new(address, port))
        };

        Some(Self {
            protocol: line.split(' ').next()?.to_owned(),
            source: endpoint("src=", "sport=", 0)?,
            destination: endpoint("dst=", "dport=", 0)?,
            translated_source: value("dst=", 1)?.parse().ok()?,
            translated_destination: endpoint("src=", "sport=", 1)?,
        })
    }
}

/// How the firewall of a version translates the first packet of a flow.
struct Translations<'r> {
    router: &'r RouterConfig,
    table: ForwardTable<'r>,
    /// The machines that do not leave with the address of their index.
    own_wan_addresses: HashMap<Ipv4Addr, Ipv4Addr>,
    admin: Vec<Ipv4Net>,
    workplace: Vec<Ipv4Net>,
}

impl<'r> Translations<'r> {
    fn of(router: &'r RouterConfig) -> Result<Self> {
        let table = ForwardTable::of(router);

        let own_wan_addresses = HashMap::from_iter(table.own_wan_addresses(router));

        Ok(Self {
            router,
            table,
            own_wan_addresses,
            admin: parse_networks(&router.lists.admin)?,
            workplace: parse_networks(&router.lists.workplace)?,
        })
    }

    /// If `flow` is stale, the options of `conntrack` that select it. They also select the flows
    /// that are stale for the same reason, because each deletion reads the whole table.
    fn stale_selector(&self, flow: &Flow) -> Option<String> {
        if flow.translated_destination != flow.destination {
            return self.stale_incoming_selector(flow);
        }

        let (machine, used) = (*flow.source.ip(), flow.translated_source);
        if used == machine || used == self.wan_address_of(machine) {
            return None;
        }

        let selector = format!("--src {machine} --reply-dst {used}");
        if !self.is_shared_address(used) {
            return Some(selector);
        }
        // The old address still works, and only UDP can move to the new one without a break.
        (flow.protocol == "udp").then(|| selector + " --proto udp")
    }

    fn stale_incoming_selector(&self, flow: &Flow) -> Option<String> {
        let (wan, lan) = (flow.destination, flow.translated_destination);
        let mut selector = format!("--dst {} --reply-src {}", wan.ip(), lan.ip());

        let level = if self.is_shared_address(*wan.ip()) && wan.port() != 0 {
            selector = format!(
                "{selector} --proto {} --dport {} --reply-port-src {}",
                flow.protocol,
                wan.port(),
                lan.port()
            );
            self.forward_of(flow).map(|forward| forward.level)
        } else {
            let mut mappings = self.table.direct.iter();
            mappings
                .find(|direct| direct.outside == *wan.ip() && direct.inside == *lan.ip())
                .map(|direct| direct.level)
        };

        let client = *flow.source.ip();
        match level {
            None => Some(selector),
            Some(level) if self.admits(level, client) => None,
            Some(_) => Some(format!("{selector} --src {client}")),
        }
    }

    /// The forward that translates as `flow` is translated.
    fn forward_of(&self, flow: &Flow) -> Option<&PortForward<'r>> {
        let (wan, lan) = (flow.destination, flow.translated_destination);

        // Ranges do not overlap, so only the last one that starts at or below the port can match.
        let end = self
            .table
            .forwards
            .partition_point(|forward| forward.outside <= wan);
        let forward = self.table.forwards[..end]
            .iter()
            .rev()
            .take_while(|forward| forward.outside.ip() == wan.ip())
            .find(|forward| forward.protocol == flow.protocol)?;

        let offset = wan.port() - forward.outside.port();
        let matches = offset < forward.count
            && forward.inside.ip() == lan.ip()
            && forward.inside.port().checked_add(offset) == Some(lan.port());
        matches.then_some(forward)
    }

    fn admits(&self, level: AccessLevel, client: Ipv4Addr) -> bool {
        let is_in = |list: &[Ipv4Net]| list.iter().any(|network| network.contains(&client));
        match level {
            AccessLevel::Public => true,
            AccessLevel::Workplace => is_in(&self.workplace) || is_in(&self.admin),
            AccessLevel::Admin => is_in(&self.admin),
        }
    }

    /// Whether `address` is one of `[external]`, on which many machines have their ports.
    fn is_shared_address(&self, address: Ipv4Addr) -> bool {
        self.router.external.all().any(|shared| shared == address)
    }

    /// The address with which `machine` appears in the WAN.
    fn wan_address_of(&self, machine: Ipv4Addr) -> Ipv4Addr {
        let external = &self.router.external;
        let of_index = match machine.octets() {
            [10, index, _, _] => external.vm.get(&index),
            _ => None,
        };
        let own = self.own_wan_addresses.get(&machine);
        *own.or(of_index).unwrap_or(&external.pve)
    }
}

fn parse_networks(list: &[String]) -> Result<Vec<Ipv4Net>> {
    list.iter().map(|text| Ok(text.parse()?)).collect()
}

/// Ends the flows that contradict `router`, whose firewall is loaded. The version works without
/// this, so a failure is only a warning.
pub(super) fn end_stale(system: &System, router: &RouterConfig) {
    if let Err(error) = try_end_stale(system, router) {
        log::warn!("connections of earlier versions may still be open: {error:#}");
    }
}

fn try_end_stale(system: &System, router: &RouterConfig) -> Result<()> {
    let flows = translated_flows(system, &[])?;
    if flows.is_empty() {
        return Ok(());
    }

    // FTP's data connections follow their control connection rather than a rule.
    let expected = translated_flows(system, &["--status", "EXPECTED"])?;
    let translations = Translations::of(router)?;
    let deletions: BTreeSet<String> = flows
        .difference(&expected)
        .filter_map(|flow| translations.stale_selector(flow))
        .map(|selector| format!("--delete {selector}\n"))
        .collect();
    if deletions.is_empty() {
        return Ok(());
    }

    let path = system.root.path(DELETIONS_FILE);
    files::write(&path, deletions.into_iter().collect::<String>(), 0o600)?;
    let command = Command::new(CONNTRACK)
        .args(["--load-file", DELETIONS_FILE])
        .timeout(CONNTRACK_TIMEOUT);
    system.runner.run(&command)?;
    files::remove(&path)
}

/// The flows with a translated address that match `filter`, which is options of `conntrack`.
fn translated_flows(system: &System, filter: &[&str]) -> Result<HashSet<Flow>> {
    let command = Command::new(CONNTRACK)
        .args(["--dump", "--family", "ipv4"])
        .args(filter.iter().copied())
        .timeout(CONNTRACK_TIMEOUT);
    // A full table is more text than `Runner::run` keeps.
    let mut running = system.runner.converse(&command)?;

    let mut flows = HashSet::new();
    for line in running.output().lines() {
        if let Some(flow) = Flow::parse(&line?)
            && (flow.translated_destination != flow.destination
                || flow.translated_source != *flow.source.ip())
        {
            flows.insert(flow);
        }
    }

    let output = running.end()?;
    ensure!(output.code == 0, command.failure(&output));
    Ok(flows)
}
