//! Reads `[network]` and `[enrol]`.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use crate::reader::TableReader;
use crate::schema::Effect::{AfterReboot, AtOnce, Never};
use crate::schema::declare;
use crate::{EnrolConfig, Network, NetworkConfig, ports, values};

/// The gateway VM's address in the standard address plan.
pub(super) const DEFAULT_GATEWAY: &str = "10.0.0.254";

pub(crate) const BOND_MODES: &[&str] = &[
    "balance-rr",
    "active-backup",
    "balance-xor",
    "broadcast",
    "802.3ad",
    "balance-tlb",
    "balance-alb",
];

/// TCP ports of a node on which something else listens: ssh, portmap, the SPICE proxy, the web
/// console, `MooseFS`, and dlm.
const RESERVED_TCP_PORTS: &[u16] = &[
    22, 111, 3128, 8006, 9419, 9420, 9421, 9422, 9423, 9424, 9425, 21064,
];

/// The IDs that IEEE 802.1Q does not reserve.
pub(crate) const VLAN_IDS: RangeInclusive<i64> = 1..=4094;

/// Corosync, the discovery of servers and the guests all send frames of up to 1500 bytes.
const LAN_MTU_BYTES: RangeInclusive<i64> = 1500..=MAX_MTU_BYTES;

/// The limit of Proxmox's own network settings.
pub(crate) const MAX_MTU_BYTES: i64 = 65_520;

pub(super) fn network(section: &TableReader) -> NetworkConfig {
    let gateway = declare(section, "gateway", AfterReboot)
        .means("default route of the nodes")
        .text_or(DEFAULT_GATEWAY, values::address);
    let dns = declare(section, "dns", AtOnce)
        .means("one to three name servers, none of them a node; by default `network.gateway`")
        .list_or(vec![gateway], values::address);
    let count = section.list_length("dns").unwrap_or(1);
    if !(1..=3).contains(&count) {
        section.report(
            "dns",
            format!("a list of {count}"),
            "one to three addresses (the resolver reads no more)",
        );
    }

    NetworkConfig {
        gateway,
        dns,
        lan: declare(section, "lan", Never)
            .means("the nodes' network")
            .text_or("10.0.0.0/8", values::network),
        vip: declare(section, "vip", Never)
            .means("the virtual IP address (VIP) at which the Master is reached")
            .with_example("10.254.0.254")
            .text_or("10.254.0.254", values::address),
        vrid: declare(section, "vrid", AtOnce)
            .means(
                "distinguishes the site's VRRP messages from others on the LAN; by default derived \
                 from the site key",
            )
            .number(1..=255),
        founder: declare(section, "founder", Never)
            .means("the founder's own address, which it keeps when another node becomes Master")
            .with_example("10.254.0.1")
            .text_or("10.254.0.1", values::address),
        bond_mode: declare(section, "bond_mode", AfterReboot)
            .means("how the NICs share the load")
            .text_or("active-backup", values::one_of(BOND_MODES)),
        bond_miimon: declare(section, "bond_miimon", AfterReboot)
            .means("milliseconds between two checks of the links")
            .number_or(100, 10..=10000),
        ports: section.read_section("ports", ports::read),
        wan_address: declare(section, "wan_address", AtOnce)
            .means("the Master's address on the WAN")
            .text(values::interface),
        wan_gateway: declare(section, "wan_gateway", AtOnce)
            .means("the upstream router on the WAN")
            .with_example("192.168.56.1")
            .text(values::address),
        witness: declare(section, "witness", AtOnce)
            .means(
                "the host that runs `cias witness`, the third voter when two nodes elect their \
                 Master; on Proxmox VE 9, restarting their guests also needs `qdevice`",
            )
            .with_example("192.168.56.7")
            .text(values::address),
        qdevice: declare(section, "qdevice", AtOnce)
            .means(
                "the host that runs `corosync-qnetd`, the [third vote](../how-to/add-a-qdevice.md) \
                 for the quorum of two nodes; only on Proxmox VE 9",
            )
            .with_example("10.0.0.7")
            .with_caveat("once all nodes are online, and the Master can log in to that host")
            .text(values::address),
        vlan: declare(section, "vlan", Never)
            .means(
                "the LAN's [VLAN](../how-to/add-networks.md#vlans-and-jumbo-frames), if the switch \
                 carries it tagged",
            )
            .number(VLAN_IDS),
        guest_vlans: declare(section, "guest_vlans", AfterReboot)
            .means(
                "further VLANs for guests, beside a tagged LAN; VLAN 30 gets the bridge `vmbr30`",
            )
            .numbers(VLAN_IDS)
            .into_iter()
            .collect(),
        vlan_aware: declare(section, "vlan_aware", AfterReboot)
            .means(
                "whether guests get a [VLAN-aware \
                 bridge](../how-to/add-networks.md#vlans-and-jumbo-frames); only on Proxmox VE 9",
            )
            .flag_or(false),
        mtu: declare(section, "mtu", AfterReboot)
            .means("MTU of the NICs, the bond and the bridges; by default 1500")
            .with_caveat("safely only if every switch passes such frames, and in a running guest only when it restarts")
            .number(LAN_MTU_BYTES),
        ntp: declare(section, "ntp", AtOnce)
            .means("time servers for the nodes; by default Debian's pool")
            .list(values::time_server),
    }
}

pub(super) fn enrol(section: &TableReader) -> EnrolConfig {
    let mode = declare(section, "mode", AtOnce)
        .means("which servers may join")
        .text_or(
            "open",
            values::one_of(&["open", "window", "list", "approve"]),
        );
    let port = declare(section, "port", AtOnce)
        .means("TCP port of the enrolment service")
        .number_or(7322, 1..=65535);
    if RESERVED_TCP_PORTS.contains(&port) {
        let wanted = "a port that no other service of a node uses, such as 7322";
        section.report("port", port, wanted);
    }
    EnrolConfig { mode, port }
}

/// The nodes' network. In a LAN wider than /16 this is the founder's /16, so that other hosts, such
/// as guests, cannot mount `MooseFS`.
pub(crate) fn node_network(lan: Network, founder: Ipv4Addr) -> Network {
    if lan.prefix < 16 {
        Network::containing(founder, 16)
    } else {
        lan
    }
}
