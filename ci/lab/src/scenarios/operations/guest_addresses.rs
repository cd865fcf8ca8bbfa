//! A guest tries to take the VIP. A network namespace behind a port with Proxmox's name stands in for it.

use anyhow::Result;
use cias_platform::Platform;

use crate::harness::cluster::NODE_ADDRESSES;
use crate::node_shell::IS_REACHABLE_BY_SSH;
use crate::rack::Rack;

const HOST: usize = 1;

/// A bridge takes the lowest MAC address of its ports.
const START_GUEST: &str = "ip netns add guest && ip link add tap901i0 address fe:00:00:00:09:01 up master vmbr0 \
    type veth peer name lan address 02:00:00:00:09:01 netns guest && ip -n guest link set lan up";

/// Not every kernel that runs the lab has this action of `tc`, which the nodes of 3.2 need.
const HAS_TC_DROP: &str = "unshare --net sh -c \
    'tc qdisc add dev lo ingress && tc filter add dev lo parent ffff: u32 match u8 0 0 action drop'";

/// Succeeds if the node learns from the guest's ARP that the guest has `address`.
fn claim(address: &str) -> String {
    format!(
        "ip -n guest address flush dev lan && ip -n guest address add {address}/8 dev lan \
         && {{ ip netns exec guest ping -c 1 -w 2 {}; ip neigh show {address} | grep 02:00:00:00:09:01; }}",
        NODE_ADDRESSES[HOST]
    )
}

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    let server = &rack.servers[HOST];
    start_guest(rack)?;
    if rack.platform == Platform::Pve3 && server.run(HAS_TC_DROP).is_err() {
        rack.note("this kernel cannot filter as on 3.2, so only the node's complaint is checked");
        return rack.wait_for_mail(&["[guest-filter@", "could not keep guests"]);
    }
    check_filter(rack)?;

    server.run("nft delete table bridge cias || tc qdisc del dev tap901i0 ingress")?;
    check_filter(rack)?;

    server.sync_disks()?;
    server.power_off()?;
    server.power_on()?;
    rack.wait_on(HOST, IS_REACHABLE_BY_SSH)?;
    rack.wait_until_healthy(3)?;
    start_guest(rack)?;
    check_filter(rack)
}

fn start_guest(rack: &Rack) -> Result<()> {
    let server = &rack.servers[HOST];
    server.run(START_GUEST)?;
    // A container's `/sys` lists only the interfaces that are linked there, and 3.2 filters port by port.
    if rack.platform == Platform::Pve3 {
        server.run("ln -s /sys/.kernel/class/net/tap901i0 /sys/class/net")?;
    }
    Ok(())
}

fn check_filter(rack: &Rack) -> Result<()> {
    let server = &rack.servers[HOST];
    let has_rules = "nft list table bridge cias || tc filter show dev tap901i0 ingress | grep drop";
    rack.wait_on(HOST, has_rules)?;
    rack.wait_on(HOST, &claim("10.254.1.77"))?;

    for address in [rack.vip(), NODE_ADDRESSES[2]] {
        server.run_expecting(&claim(address), 1, &["100% packet loss"])?;
    }
    // While the rules are flushed, a guest that kept this address would answer for the node.
    server.run("ip -n guest address flush dev lan")?;
    Ok(())
}
