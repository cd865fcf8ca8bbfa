//! ifupdown 0.7 and udev 175, as Debian 7 has them.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::interfaces::{BOND, BRIDGE};
use cias_host::render::render;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use serde_json::json;

use super::{NetworkDriver, NetworkStack, NicName};

/// The udev rules that name the NICs.
pub const UDEV_RULES_FILE: &str = "/etc/udev/rules.d/70-persistent-net.rules";

pub(super) const IFUPDOWN: NetworkStack = NetworkStack {
    interfaces_template: include_str!("../../../../../overlay/templates/interfaces.j2"),
    included_dir: None,
    nic_name_stem: "eth",
    // Kernel 2.6.32 hands such frames straight to the bond's VLAN (docs/dev/media.md).
    taps_see_stripped_frames: false,
    // The web interface would sort a VLAN's stanza before the bond's (docs/dev/facts.md 9).
    has_vlan_stanzas: false,
    separates_cluster_traffic: false,
    sshd_looks_up_clients: true,
    driver: &Ifupdown,
};

struct Ifupdown;

impl NetworkDriver for Ifupdown {
    fn nic_name_files(&self, names: &[NicName]) -> Result<Vec<(String, String)>> {
        let rules = render(
            "70-persistent-net.rules",
            include_str!("../../../../../overlay/templates/70-persistent-net.rules.j2"),
            json!({ "rules": names }),
        )?;
        Ok(vec![(UDEV_RULES_FILE.to_owned(), rules)])
    }

    fn apply_address(&self, system: &System, _address: Ipv4Addr) -> Result<()> {
        replace_bridge(system, [BRIDGE])
    }

    fn apply_interfaces(&self, system: &System, guest_bridges: &[String]) -> Result<()> {
        let guest_bridges = guest_bridges.iter().map(String::as_str);
        replace_bridge(system, [BOND, BRIDGE].into_iter().chain(guest_bridges))
    }

    fn apply_stanza(&self, system: &System, name: &str) -> Result<()> {
        // This fails for an interface that is down.
        system.runner.output(&Command::new("ifdown").arg(name))?;
        system.runner.run(&Command::new("ifup").arg(name))?;
        Ok(())
    }

    /// cman needs multicast, which the doctor tests directly.
    fn bond_problem(&self, _root: &Sysroot) -> Option<String> {
        None
    }
}

/// Takes the bridge down, and brings the `interfaces` up in their order.
fn replace_bridge<'a>(
    system: &System,
    interfaces: impl IntoIterator<Item = &'a str>,
) -> Result<()> {
    // The bridge may be down already; what counts is that it comes up by the new file.
    system.runner.output(&Command::new("ifdown").arg(BRIDGE))?;
    for interface in interfaces {
        system.runner.run(&Command::new("ifup").arg(interface))?;
    }
    Ok(())
}
