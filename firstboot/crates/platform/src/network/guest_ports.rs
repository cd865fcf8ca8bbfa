//! The ports that Proxmox VE makes for guests' NICs, and where their frames go
//! (docs/dev/facts-pve-9.md 6.3).

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use serde_json::Value;

/// How the port of a VM and that of a container are named, before the guest's id.
pub(super) const GUEST_PORT_PREFIXES: [&str; 2] = ["tap", "veth"];

/// The VLAN of untagged frames, unless a VLAN-aware bridge is told otherwise.
const DEFAULT_VLAN: u16 = 1;

/// The node's end of a guest's NIC, such as `tap100i0`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestPort {
    pub(super) name: String,
    /// The kernel's index, which changes when the guest is started again.
    pub(super) index: String,
    /// `None` for a port that Proxmox VE has not made, such as one of Docker's.
    pub(super) guest: Option<u32>,
    /// The bridge in the guest's configuration, not the one of Proxmox's firewall in between.
    pub(super) bridge: String,
    /// The VLAN into which that bridge puts the guest's untagged frames.
    pub(super) untagged_vlan: u16,
}

/// The guests' ports that are connected to a bridge.
pub fn guest_ports(system: &System) -> Result<Vec<GuestPort>> {
    let root = &system.root;
    let mut vlans = UntaggedVlans::default();
    let mut ports = Vec::new();
    for name in root.try_list_dir("/sys/class/net")? {
        let mut prefixes = GUEST_PORT_PREFIXES.iter();
        let Some(numbers) = prefixes.find_map(|prefix| name.strip_prefix(prefix)) else {
            continue;
        };
        // The name becomes part of a script.
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        let connection = connection_of(root, &name).filter(|_| name.chars().all(is_plain));
        let Some((link, bridge)) = connection else {
            continue;
        };

        let guest = numbers.split_once(['i', '.']);
        let index = root.read_trimmed(&format!("/sys/class/net/{name}/ifindex"));
        ports.push(GuestPort {
            index: index.unwrap_or_default(),
            guest: guest.and_then(|(id, _)| id.parse().ok()),
            untagged_vlan: vlans.of(system, &bridge, &link)?,
            bridge,
            name,
        });
    }
    Ok(ports)
}

/// The interface through which the frames of `port` enter their bridge, and that bridge. With
/// Proxmox's firewall, `tap100i0` is in `fwbr100i0`, which `fwpr100p0` connects to the bridge.
fn connection_of(root: &Sysroot, port: &str) -> Option<(String, String)> {
    let first_bridge = bridge_of(root, port)?;
    let Some(numbers) = first_bridge.strip_prefix("fwbr") else {
        return Some((port.to_owned(), first_bridge));
    };
    let link = format!("fwpr{}", numbers.replace('i', "p"));
    // Open vSwitch has no such link, and none of the nodes' networks.
    let bridge = bridge_of(root, &link).unwrap_or(first_bridge);
    Some((link, bridge))
}

pub(super) fn bridge_of(root: &Sysroot, interface: &str) -> Option<String> {
    let link = root.path(&format!("/sys/class/net/{interface}/brport/bridge"));
    let bridge = std::fs::read_link(link).ok()?;
    Some(bridge.file_name()?.to_str()?.to_owned())
}

/// What `bridge -json vlan show` has printed, once a VLAN-aware bridge has made it necessary.
#[derive(Default)]
pub(super) struct UntaggedVlans(Option<Vec<Value>>);

impl UntaggedVlans {
    /// The VLAN of the untagged frames of `interface`, which is `bridge` or one of its ports.
    pub(super) fn of(&mut self, system: &System, bridge: &str, interface: &str) -> Result<u16> {
        let setting = format!("/sys/class/net/{bridge}/bridge/vlan_filtering");
        if system.root.read_trimmed(&setting).as_deref() != Some("1") {
            return Ok(DEFAULT_VLAN);
        }
        if self.0.is_none() {
            let show = Command::new("bridge").args(["-compressvlans", "-json", "vlan", "show"]);
            let listing = serde_json::from_str(&system.runner.run(&show)?.stdout);
            self.0 = Some(listing.context("reading what `bridge vlan show` has printed")?);
        }

        let listed = self.0.iter().flatten();
        let own = listed.filter(|it| it["ifname"] == interface);
        let mut vlans = own.filter_map(|it| it["vlans"].as_array()).flatten();
        let untagged = vlans.find(|it| it["flags"][0] == "PVID");
        let id = untagged.and_then(|it| it["vlan"].as_u64()?.try_into().ok());
        Ok(id.unwrap_or(DEFAULT_VLAN))
    }
}
