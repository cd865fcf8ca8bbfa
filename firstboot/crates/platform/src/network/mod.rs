//! How a node's network is configured: the dialect of `/etc/network/interfaces`, the files that
//! keep the NICs' names, and the commands that apply a change.

pub mod address_filter;
pub mod extra;
pub mod guest_ports;
mod ifupdown;
mod ifupdown2;
pub mod migration;
pub mod pve_firewall;
pub mod pve_firewall_rules;

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
pub use ifupdown::UDEV_RULES_FILE;
use serde::Serialize;

use crate::Platform;

/// The name that a NIC is to keep, and what the NIC is recognised by.
#[derive(Debug, Serialize)]
pub struct NicName<'a> {
    pub name: String,
    pub driver: &'a str,
    pub mac: Option<&'a str>,
    /// The PCI path, such as `0000:02:00.0`.
    pub path: Option<&'a str>,
}

/// What differs between Debian 7's network and Debian 13's.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct NetworkStack {
    /// The template of `/etc/network/interfaces`.
    pub interfaces_template: &'static str,
    /// The directory of further interface files that the template includes, if it has one.
    pub included_dir: Option<&'static str>,
    /// With a number after it, the name for a NIC that has no usable one.
    pub nic_name_stem: &'static str,
    /// Whether a tap on a member of a bond sees the frames whose VLAN tag the NIC has stripped.
    pub taps_see_stripped_frames: bool,
    /// Whether a VLAN can have its own stanza. Otherwise the stanza of a bridge creates it.
    pub has_vlan_stanzas: bool,
    /// Whether corosync, migrations and `MooseFS` can use other networks than the LAN.
    pub separates_cluster_traffic: bool,
    /// Whether sshd asks a name server about each client, unless it is told not to.
    pub sshd_looks_up_clients: bool,
    pub driver: &'static dyn NetworkDriver,
}

/// The work that each network stack does in its own way.
pub trait NetworkDriver: Sync {
    /// Path and text of the files that give the NICs their `names` from the next boot on.
    fn nic_name_files(&self, names: &[NicName]) -> Result<Vec<(String, String)>>;

    /// Gives the bridge the `address` that its stanza has just got.
    fn apply_address(&self, system: &System, address: Ipv4Addr) -> Result<()>;

    /// Changes from an administrator's interfaces to ours, which have the bond and `guest_bridges`.
    fn apply_interfaces(&self, system: &System, guest_bridges: &[String]) -> Result<()>;

    /// Brings the interface `name` up as its stanza says now, whether or not it is up already.
    fn apply_stanza(&self, system: &System, name: &str) -> Result<()>;

    /// What is wrong with the running bond for the cluster's traffic, and what to do about it.
    fn bond_problem(&self, root: &Sysroot) -> Option<String>;
}

/// The network stack of the machine at `root`.
pub fn of(root: &Sysroot) -> &'static NetworkStack {
    of_platform(Platform::of(root))
}

pub fn of_platform(platform: Platform) -> &'static NetworkStack {
    match platform {
        Platform::Pve3 => &ifupdown::IFUPDOWN,
        Platform::Pve9 => &ifupdown2::IFUPDOWN2,
    }
}
