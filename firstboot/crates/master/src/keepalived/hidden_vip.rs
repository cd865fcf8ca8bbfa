//! Hides the VIP from Proxmox VE while the migration network contains it.
//!
//! Proxmox refuses a migration to a node with two addresses in that network, but counts only the
//! interfaces that are up (docs/dev/facts-pve-9.md 6.3). So keepalived puts the VIP on one that stays
//! down. Linux still answers for the address on the bridge, where the failover manager announces it.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::network::migration;

use super::BRIDGE;
use super::conf::{GENERATED_HEADER, KEEPALIVED_CONF, VipInterface};

/// A bridge without ports, because that needs no further kernel module. When keepalived starts,
/// `overlay/systemd/keepalived.conf` creates it.
pub const HIDDEN_VIP_INTERFACE: &str = "cias-vip";

/// This file exists while the migration network contains the VIP. Configuring keepalived must not
/// depend on `/etc/pve`.
const VIP_IN_MIGRATION_NETWORK_MARKER: &str = "/var/lib/cias/vip-in-migration-network";

/// Records whether the migration network contains the VIP. Reads `/etc/pve`.
pub(crate) fn record_migration_network(root: &Sysroot, vip: Ipv4Addr) -> Result<()> {
    let contains_vip = migration::configured(root)?.is_some_and(|network| network.contains(vip));
    files::set_marker(&root.path(VIP_IN_MIGRATION_NETWORK_MARKER), contains_vip)
}

pub(super) fn wanted_interface(root: &Sysroot) -> VipInterface {
    if root.exists(VIP_IN_MIGRATION_NETWORK_MARKER) && bridge_answers_for_all_addresses(root) {
        VipInterface::Hidden
    } else {
        VipInterface::Bridge
    }
}

/// With an administrator's `arp_ignore`, nobody would reach a hidden VIP.
pub fn bridge_answers_for_all_addresses(root: &Sysroot) -> bool {
    ["all", BRIDGE].iter().all(|name| {
        root.read_trimmed(&format!("/proc/sys/net/ipv4/conf/{name}/arp_ignore"))
            .is_some_and(|value| value == "0")
    })
}

/// `None` without a configuration of ours.
fn configured_interface(root: &Sysroot) -> Option<VipInterface> {
    let config = root.read_text(KEEPALIVED_CONF).ok()?;
    if !config.starts_with(GENERATED_HEADER) {
        None
    } else if config.contains(&format!(" dev {HIDDEN_VIP_INTERFACE} ")) {
        Some(VipInterface::Hidden)
    } else {
        Some(VipInterface::Bridge)
    }
}

/// Whether keepalived is configured with the wrong interface.
pub fn must_move(root: &Sysroot) -> bool {
    configured_interface(root).is_some_and(|configured| configured != wanted_interface(root))
}

/// Call this before a reload, because keepalived refuses a configuration with a missing interface.
pub(super) fn create_interface_if_needed(system: &System) -> Result<()> {
    let root = &system.root;
    if configured_interface(root) == Some(VipInterface::Hidden)
        && !root.exists(&format!("/sys/class/net/{HIDDEN_VIP_INTERFACE}"))
    {
        // Without `arp off`, keepalived would try to announce the VIP there.
        let command = Command::new("ip").args(["link", "add", HIDDEN_VIP_INTERFACE]);
        system
            .runner
            .run(&command.args(["arp", "off", "type", "bridge"]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::network::migration::DATACENTER_CFG;

    use super::*;

    const VIP: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 254);

    fn node() -> Tree {
        Tree::from_text(&format!(
            "/etc/pve/local -> nodes/m\n{VIP_IN_MIGRATION_NETWORK_MARKER} = x\n\
             /proc/sys/net/ipv4/conf/all/arp_ignore = 0\n/proc/sys/net/ipv4/conf/vmbr0/arp_ignore = 0\n"
        ))
    }

    #[test]
    fn the_vip_is_hidden_only_while_the_migration_network_contains_it() {
        let tree = node();
        let root = tree.root();
        for (line, wanted) in [
            ("migration: secure", VipInterface::Bridge),
            ("migration: secure,network=10.0.0.0/8", VipInterface::Hidden),
            (
                "migration: secure,network=10.254.1.0/24",
                VipInterface::Bridge,
            ),
            (
                "migration: network=10.254.0.1/8,type=secure",
                VipInterface::Hidden,
            ),
            ("migration: secure,network=fd00::/64", VipInterface::Bridge),
        ] {
            put(&root.path(DATACENTER_CFG), line);
            record_migration_network(&root, VIP).unwrap();
            assert_eq!(wanted_interface(&root), wanted, "{line}");
        }
    }

    #[test]
    fn the_vip_stays_hidden_while_pmxcfs_is_down() {
        let tree = node();
        std::fs::remove_file(tree.root().path("/etc/pve/local")).unwrap();
        record_migration_network(&tree.root(), VIP).unwrap_err();
        assert_eq!(wanted_interface(&tree.root()), VipInterface::Hidden);
    }

    #[test]
    fn arp_ignore_brings_the_vip_back_to_the_bridge() {
        for name in ["all", BRIDGE] {
            let tree = node();
            let root = tree.root();
            put(
                &root.path(KEEPALIVED_CONF),
                format!("{GENERATED_HEADER}\n{VIP}/32 dev cias-vip no_track"),
            );
            assert!(!must_move(&root));

            put(
                &root.path(&format!("/proc/sys/net/ipv4/conf/{name}/arp_ignore")),
                "1",
            );
            assert!(must_move(&root));
        }
    }
}
