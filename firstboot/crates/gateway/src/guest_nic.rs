//! Finds a guest's MAC address in its configuration in Proxmox VE.

use anyhow::{Context, Result};
use cias_host::interfaces::BRIDGE;
use cias_host::mac::Mac;
use cias_host::system::Sysroot;
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::{GuestKind, config};

/// The MAC address of the guest's first NIC on the LAN, which is the nodes' bridge without a VLAN
/// tag. The error says why there is none.
pub fn lan_mac(root: &Sysroot, vmid: u32) -> Result<Mac> {
    let not_found = || format!("found no guest {vmid} in Proxmox VE on this machine");
    let (node, kind) = config::find_guest(root, vmid)
        .with_context(not_found)?
        .with_context(not_found)?;
    let settings = GuestSettings::read(root, kind, &kind.config_file(&node, vmid))?;

    nics(kind, &settings)
        .into_iter()
        .find_map(mac_if_on_lan)
        .with_context(|| format!("found no NIC of guest {vmid} on {BRIDGE} without a VLAN tag"))
}

/// The options of each NIC, in the order in which the guest sees the NICs.
fn nics(kind: GuestKind, settings: &GuestSettings) -> Vec<&str> {
    if kind == GuestKind::OpenVz {
        let all = settings.get("NETIF").unwrap_or_default();
        return all.split(';').collect();
    }

    let mut numbered: Vec<(u32, &str)> = settings
        .entries()
        .filter_map(|(key, options)| Some((key.strip_prefix("net")?.parse().ok()?, options)))
        .collect();
    numbered.sort_unstable();
    numbered.into_iter().map(|(_, options)| options).collect()
}

fn mac_if_on_lan(options: &str) -> Option<Mac> {
    let mut mac = None;
    let mut is_on_bridge = false;
    for option in options.split(',') {
        match option.trim().split_once('=') {
            Some(("bridge", bridge)) => is_on_bridge = bridge == BRIDGE,
            Some(("tag", _)) => return None,
            // A container has this for the node's end of the link.
            Some(("host_mac", _)) | None => {}
            // A VM has the address as the value of the NIC's model, such as `virtio`.
            Some((_, value)) => mac = mac.or(value.parse().ok()),
        }
    }
    mac.filter(|_| is_on_bridge)
}
