//! A site whose LAN is a tagged VLAN with jumbo frames.

use anyhow::{Result, ensure};
use toml_edit::{Array, DocumentMut, value};

use crate::backends::qemu::guest::QemuGuest;
use crate::harness::asserts;
use crate::harness::install_run::FOUNDER_ADDRESS;
use crate::harness::ssh_node::SshNode;
use crate::net::LabNetwork;

/// The lab's kernel may lack VLANs, so the lab reaches a lone node at this untagged address.
pub(super) const UNTAGGED_ADDRESS: &str = "192.0.2.1";

/// Pings with packets that fill an MTU of 9000, and forbids fragments.
pub(super) const JUMBO_PING: &str = "ping -n -c 1 -w 30 -M do -s 8972";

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

/// Lets the switch pass jumbo frames, and gives the lab an address beside [`UNTAGGED_ADDRESS`].
pub(super) fn prepare_switch(net: &LabNetwork, guest: &QemuGuest) -> Result<()> {
    for tap in guest.ports() {
        net.ip(&format!("link set {tap} mtu 9000"))?;
    }
    net.ip("address add 192.0.2.254/24 dev lan")
}

/// Checks the interfaces of a node whose two NICs have names that begin with `nic_stem`.
pub(super) fn assert_tagged_interfaces(node: &SshNode, nic_stem: &str) -> Result<()> {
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
