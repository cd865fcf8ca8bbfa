//! A trial's network, and the way into it. One more QEMU, without a guest, is the forwarder in
//! the site's LAN: its restricted user-mode network lets connections in, and none out.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;

use anyhow::{Context, Result};
use cias_site::Site;
use serde_json::json;

use super::router::FakeRouter;
use super::server::start_qemu;
use super::switch::{FORWARDER, LAN_BOND, VirtualSwitch};
use super::{TryArgs, repositories};
use crate::qemu::{QemuArgs, QemuProcess};

pub(super) struct TrialNetwork {
    pub(super) switch: VirtualSwitch,
    forwarder: QemuProcess,
    /// The loopback port that leads to each port of a node.
    forwards: BTreeMap<SocketAddrV4, SocketAddrV4>,
}

impl TrialNetwork {
    pub(super) fn start(site: &Site, trial: &TryArgs, scratch: &Path) -> Result<Self> {
        let mut spare = spare_addresses(site)?.into_iter();
        let mut take_address = || {
            spare
                .next()
                .context("network.lan has no address left for the trial")
        };
        let forwarder = take_address()?;
        let relay = trial.allow_repositories.then(take_address).transpose()?;

        // QEMU wants its unused DNS and DHCP servers inside the network.
        let lan = site.network.lan;
        let base = lan.base;
        let mut user_network = vec![format!(
            "user,id=user,restrict=on,ipv6=off,net={lan},host={forwarder},dns={base},dhcpstart={}",
            site.network.vip
        )];
        let mut debian_hosts = Vec::new();
        if let Some(relay) = relay {
            debian_hosts = repositories::debian_hosts(&trial.iso)?;
            user_network.push(format!(
                "guestfwd=tcp:{relay}:80-cmd:/proc/{}/exe repository-relay {}",
                std::process::id(),
                debian_hosts.join(" ")
            ));
        }

        let router = FakeRouter {
            addresses: router_addresses(site),
            forwarder,
            relay,
            debian_hosts,
        };
        let switch = VirtualSwitch::new(site.network.vlan, router, scratch);
        let mut args = QemuArgs(Vec::new());
        args.add("-M", "none");
        args.add("-display", "none");
        args.add("-netdev", user_network.join(","));
        args.add("-netdev", switch.add_port(FORWARDER, LAN_BOND)? + ",id=lan");
        for backend in ["user", "lan"] {
            args.add(
                "-netdev",
                format!("hubport,id=to-{backend},hubid=0,netdev={backend}"),
            );
        }

        let network = Self {
            switch,
            forwarder: start_qemu(&args, &scratch.join("network"))?,
            forwards: BTreeMap::new(),
        };
        // QEMU opens its monitor before it sets up the network, and answers only afterwards.
        network.monitor("info usernet")?;
        Ok(network)
    }

    /// The port of the loopback address that leads to `port` of `address`.
    pub(super) fn forward(&mut self, address: Ipv4Addr, port: u16) -> Result<SocketAddrV4> {
        let target = SocketAddrV4::new(address, port);
        if let Some(local) = self.forwards.get(&target) {
            return Ok(*local);
        }

        let refusal = self.monitor(&format!("hostfwd_add user tcp:127.0.0.1:0-{target}"))?;
        let table = self.monitor("info usernet")?;
        let local = table.lines().find_map(|row| forwarded_port(row, target));
        let local =
            local.with_context(|| format!("QEMU forwards no port to {target}: {refusal}"))?;
        let local = SocketAddrV4::new(Ipv4Addr::LOCALHOST, local);
        self.forwards.insert(target, local);
        Ok(local)
    }

    fn monitor(&self, line: &str) -> Result<String> {
        let answer = self
            .forwarder
            .qmp("human-monitor-command", &json!({"command-line": line}))
            .with_context(|| {
                format!("the QEMU of the VMs' network: {}", self.forwarder.errors())
            })?;
        Ok(answer.as_str().unwrap_or_default().to_owned())
    }
}

/// The local port in a `row` of QEMU's `info usernet`, if the row forwards to `target`.
fn forwarded_port(row: &str, target: SocketAddrV4) -> Option<u16> {
    match row.split_whitespace().collect::<Vec<_>>()[..] {
        ["TCP[HOST_FORWARD]", _, _, local, host, port, ..]
            if format!("{host}:{port}") == target.to_string() =>
        {
            local.parse().ok()
        }
        _ => None,
    }
}

fn router_addresses(site: &Site) -> Vec<Ipv4Addr> {
    let network = &site.network;
    let mut addresses = [&network.dns[..], &site.power.targets, &[network.gateway]].concat();
    addresses.extend(network.wan_gateway);

    let mut cluster_addresses = site.possible_node_addresses();
    cluster_addresses.insert(network.vip);
    if site.gateway.is_some() {
        cluster_addresses.insert(network.gateway);
    }
    addresses.retain(|address| !cluster_addresses.contains(address));
    addresses
}

/// The addresses that the status page admits and the site does not name. Those that a node could
/// get come last, beginning with the least likely.
fn spare_addresses(site: &Site) -> Result<Vec<Ipv4Addr>> {
    // Many keys and storage options hold an address, so every string of the site is tried as one.
    let settings = serde_json::to_string(site)?;
    let named: Vec<Ipv4Addr> = settings
        .split(['"', '/'])
        .filter_map(|it| it.parse().ok())
        .collect();
    let node_addresses = site.possible_node_addresses();

    let admitted = site.status_page_networks()[0];
    let all = admitted.base..(admitted.base | !admitted.mask());
    let mut spare: Vec<_> = all
        .rev()
        .filter(|it| *it != admitted.base && !named.contains(it))
        .collect();
    spare.sort_by_key(|address| node_addresses.contains(address));
    Ok(spare)
}
