//! A site whose LAN is a tagged VLAN with jumbo frames.

use anyhow::{Result, ensure};
use cias_host::runner::Command;
use toml_edit::{Array, DocumentMut, value};

use crate::backends::qemu::guest::{self, QemuGuest};
use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::fleet::{self, DiskTemplate, Fleet};
use crate::harness::install_run::{BOOT_TIMEOUT, FOUNDER_ADDRESS};
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::harness::ssh_node::SshNode;
use crate::net::LabNetwork;

/// The lab's kernel may lack VLANs, so the lab reaches the servers at these untagged addresses.
pub(super) const UNTAGGED_ADDRESSES: [&str; 2] = ["192.0.2.1", "192.0.2.2"];

/// Pings with packets that fill an MTU of 9000, and forbids fragments.
const JUMBO_PING: &str = "ping -n -c 1 -w 30 -M do -s 8972";

/// Two servers without an identity find each other in the VLAN, and become one cluster.
pub(crate) fn tagged_lan(lab: &Lab) -> Result<()> {
    let template = DiskTemplate::with_site_change(lab, "tagged", |site| {
        fleet::unpin_founder(site);
        use_tagged_lan(site);
    })?;
    let fleet = Fleet::new(lab, "tagged-lan", &template, 2)?;
    let mut guests = fleet.start(0..2)?;
    prepare_switch(&fleet.net, &guests)?;

    for (guest, address) in guests.iter_mut().zip(UNTAGGED_ADDRESSES) {
        guest.wait_for_login(BOOT_TIMEOUT)?;
        add_untagged_address(guest, address)?;
    }

    let nodes = UNTAGGED_ADDRESSES.map(|address| fleet.node(address));
    for node in &nodes {
        guest::wait_until_all(&mut guests, "node that is done", BOOT_TIMEOUT, |_| {
            Ok(node.is_done()?.then_some(()))
        })?;
    }

    for node in &nodes {
        assert_uses_tagged_lan(node)?;
    }
    for address in &NODE_ADDRESSES[..2] {
        ensure!(
            !fleet.net.answers_ping(address)?,
            "{address} answers outside its VLAN"
        );
    }
    assert_guests_reach_each_other(&nodes)
}

/// Puts the site's LAN into VLAN 20 and guests into VLAN 30, both with jumbo frames.
pub(super) fn use_tagged_lan(site: &mut DocumentMut) {
    site["network"]["vlan"] = value(20);
    site["network"]["guest_vlans"] = value(Array::from_iter([30]));
    site["network"]["mtu"] = value(9000);
}

/// Logs in at the console, and gives the server an address at which the lab reaches it.
pub(super) fn add_untagged_address(guest: &mut QemuGuest, address: &str) -> Result<()> {
    asserts::password_login(guest)?;
    // The agent sets the interfaces up again before it starts Proxmox VE.
    guest.send(&format!(
        "until [ -e /etc/pve/local ]; do sleep 1; done; ip address add {address}/24 dev bond0\n"
    ))
}

/// Lets the switch pass jumbo frames, and gives the lab an address beside [`UNTAGGED_ADDRESSES`].
pub(super) fn prepare_switch(net: &LabNetwork, guests: &[QemuGuest]) -> Result<()> {
    let ip = |line: &str| net.run(&Command::new("ip").args(line.split(' ')));
    for tap in guests.iter().flat_map(QemuGuest::ports) {
        ip(&format!("link set {tap} mtu 9000"))?;
    }
    ip("address add 192.0.2.254/24 dev lan")?;
    Ok(())
}

fn assert_uses_tagged_lan(node: &SshNode) -> Result<()> {
    node.assert_output("grep -c '<clusternode ' /etc/pve/cluster.conf", "2")?;
    assert_tagged_interfaces(node, "eth")?;

    for address in &NODE_ADDRESSES[..2] {
        node.run(&format!("{JUMBO_PING} {address}"))?;
    }
    Ok(())
}

/// Checks the interfaces of a node whose two NICs have names that begin with `nic_stem`.
fn assert_tagged_interfaces(node: &SshNode, nic_stem: &str) -> Result<()> {
    node.assert_output("ls /sys/class/net/vmbr0/brif", "bond0.20")?;
    node.assert_output("ls /sys/class/net/vmbr30/brif", "bond0.30")?;
    node.assert_output_contains("ip -d link show bond0.20", "802.1Q id 20 ")?;
    let interfaces = format!("{nic_stem}0,{nic_stem}1,bond0,bond0.20,bond0.30,vmbr0,vmbr30");
    node.assert_output(
        &format!("cd /sys/class/net && cat {{{interfaces}}}/mtu | sort -u"),
        "9000",
    )
}

/// Checks a single node of Proxmox VE 9. Its second NIC leaves the bond, and stands in for another
/// server on the switch.
pub(super) fn assert_lone_node_uses_tagged_lan(node: &SshNode) -> Result<()> {
    assert_tagged_interfaces(node, "nic")?;
    ensure!(
        !node.net.answers_ping(FOUNDER_ADDRESS)?,
        "{FOUNDER_ADDRESS} answers outside its VLAN"
    );

    // The web interface applies each change of the network so, which may take the lab's address.
    node.run(&format!(
        "ifreload -a; code=$?; ip address replace {}/24 dev bond0; exit $code",
        node.address
    ))?;
    assert_tagged_interfaces(node, "nic")?;

    node.run(
        "ip netns add peer && ip link set nic1 nomaster && ip link set nic1 netns peer && \
         ip -n peer link set nic1 address 52:54:00:ca:00:99 mtu 9000 up && \
         ip address add 198.51.100.1/24 dev vmbr30",
    )?;
    for (vlan, peer, own) in [
        (20, "10.0.0.99/8", FOUNDER_ADDRESS),
        (30, "198.51.100.2/24", "198.51.100.1"),
    ] {
        node.run(&format!(
            "ip -n peer link add link nic1 name vlan{vlan} up type vlan id {vlan} && \
             ip -n peer address add {peer} dev vlan{vlan} && ip netns exec peer {JUMBO_PING} {own}"
        ))?;
    }
    Ok(())
}

/// An address on the bridge stands in for a guest on it.
fn assert_guests_reach_each_other([first, second]: &[SshNode; 2]) -> Result<()> {
    first.run("ip address add 198.51.100.1/24 dev vmbr30")?;
    second.run("ip address add 198.51.100.2/24 dev vmbr30")?;
    first.run(&format!("{JUMBO_PING} 198.51.100.2"))?;
    Ok(())
}
