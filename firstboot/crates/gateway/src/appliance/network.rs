//! Configures the appliance's NICs: addresses, default route and sysctls.

use std::fmt::Write;

use anyhow::{Context, Result};
use cias_host::mac::Mac;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_host::{files, interfaces};

use super::run_program;
use crate::render::{NetworkPlan, NicPlan};

/// Both NICs may be on one segment. Each must then answer ARP only for its own addresses, and
/// accept only traffic that it would route back. A NIC announces itself when it comes up, as it
/// does on another node after a failover. Removing an address must not remove the others of its
/// network.
const NIC_SYSCTLS: [(&str, &str); 7] = [
    ("arp_ignore", "1"),
    ("arp_announce", "2"),
    ("arp_notify", "1"),
    ("rp_filter", "1"),
    ("promote_secondaries", "1"),
    ("accept_redirects", "0"),
    ("send_redirects", "0"),
];

const MAX_WAN_MTU: u32 = 1500;

/// Fails unless all these NICs exist.
pub(crate) fn require_nics(nics: &[&NicPlan]) -> Result<()> {
    for nic in nics {
        if nix::net::if_::if_nametoindex(&*nic.device).is_err() {
            anyhow::bail!(
                "there is no NIC {}: correct lan.device or wan.device",
                nic.device
            );
        }
    }
    Ok(())
}

/// Gives both NICs their addresses, and enables forwarding between them.
pub(crate) fn configure_routing(system: &System, network: &NetworkPlan) -> Result<()> {
    let (lan, wan) = (&network.lan, &network.wan);
    limit_wan_mtu(system, wan)?;
    let default_route = format!(
        "route replace default via {} dev {} src {}\n",
        network.gateway, wan.device, wan.addresses[0]
    );
    bring_up(system, &[lan, wan], &default_route)?;

    for nic in [lan, wan] {
        if let Err(error) = refresh_neighbours(system, nic) {
            log::warn!("announcing the addresses of {}: {error:#}", nic.device);
        }
    }
    if let Err(error) = disable_checksum_offload(system, lan) {
        log::warn!("old DHCP clients may ignore this gateway: {error:#}");
    }

    files::write_kernel_file(&system.root.path("/proc/sys/net/ipv4/ip_forward"), "1")?;
    // A container may not set this, and works with the size that it has.
    let conntrack_max = system.root.path("/proc/sys/net/netfilter/nf_conntrack_max");
    if let Err(error) = files::write_kernel_file(&conntrack_max, "262144") {
        log::debug!("gateway: keeping the connection table's size: {error:#}");
    }

    let resolver = format!("nameserver {}\n", lan.addresses[0]);
    files::write_if_changed(&system.root.path("/etc/resolv.conf"), resolver, 0o644)?;
    Ok(())
}

/// On Proxmox VE 9 a virtio NIC inherits the jumbo frames of its bridge, which the upstream router
/// would drop. A lower MTU is the administrator's, and stays.
fn limit_wan_mtu(system: &System, wan: &NicPlan) -> Result<()> {
    let link = |verb| Command::new("ip").args(["link", verb, "dev", &wan.device]);
    let shown = system.runner.run(&link("show"))?.stdout;
    let mut words = shown.split_whitespace().skip_while(|word| *word != "mtu");
    let mtu: Option<u32> = words.nth(1).and_then(|number| number.parse().ok());
    if mtu.is_none_or(|mtu| mtu > MAX_WAN_MTU) {
        system
            .runner
            .run(&link("set").args(["mtu", &MAX_WAN_MTU.to_string()]))?;
    }
    Ok(())
}

/// Announces all addresses of `nic` by gratuitous ARP, and forgets its neighbours. An address may
/// have come from another machine, and a guest may have a new NIC. With `arp_notify` the kernel
/// does both when the MAC address is set, even to the one that the NIC has.
fn refresh_neighbours(system: &System, nic: &NicPlan) -> Result<()> {
    let mac = nix::ifaddrs::getifaddrs()?
        .filter(|entry| entry.interface_name == nic.device)
        .find_map(|entry| entry.address?.as_link_addr()?.addr())
        .context("found no MAC address")?;
    let mac = Mac(mac).to_string();

    let arguments = ["link", "set", "dev", &nic.device, "address", &mac];
    run_program(system, "ip", &arguments)
}

/// Has the kernel finish all checksums. Between the virtio NICs of one node nobody else does, and
/// the DHCP clients of Debian 7 and 8 drop an answer with an unfinished one.
fn disable_checksum_offload(system: &System, nic: &NicPlan) -> Result<()> {
    run_program(system, "ethtool", &["--offload", &nic.device, "tx", "off"])
}

/// Gives each NIC exactly its addresses, without disturbing those that it already has, and brings
/// it up. `last_command` is appended to the batch for `ip`.
pub(crate) fn bring_up(system: &System, nics: &[&NicPlan], last_command: &str) -> Result<()> {
    let configured = interfaces::local_addresses();
    for device in nics.iter().map(|nic| &*nic.device).chain(["all"]) {
        for (name, value) in NIC_SYSCTLS {
            let path = format!("/proc/sys/net/ipv4/conf/{device}/{name}");
            files::write_kernel_file(&system.root.path(&path), value)?;
        }
    }

    let mut batch = String::new();
    for existing in configured {
        let is_wanted = |nic: &&NicPlan| {
            existing.interface == nic.device
                && existing.prefix == u32::from(nic.prefix)
                && nic.addresses.contains(&existing.address)
        };
        // A NIC that had this role in an earlier version would still attract the network's traffic.
        let is_ours = |nic: &&NicPlan| {
            existing.interface == nic.device
                || cias_site::Network::containing(nic.addresses[0], nic.prefix)
                    .contains(existing.address)
        };
        if nics.iter().any(is_ours) && !nics.iter().any(is_wanted) {
            let address = format!("{}/{}", existing.address, existing.prefix);
            writeln!(batch, "address delete {address} dev {}", existing.interface)?;
        }
    }

    for nic in nics {
        let (device, prefix) = (&nic.device, nic.prefix);
        for address in &nic.addresses {
            writeln!(batch, "address replace {address}/{prefix} dev {device}")?;
        }
        writeln!(batch, "link set dev {device} up")?;
    }

    system.runner.run(
        &Command::new("ip")
            .args(["-batch", "-"])
            .stdin(batch + last_command),
    )?;
    Ok(())
}
