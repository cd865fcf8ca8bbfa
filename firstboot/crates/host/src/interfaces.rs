//! The node's network interfaces, their addresses and carrier, as kernel 2.6.32 shows them in
//! sysfs.

use std::net::Ipv4Addr;

use anyhow::Context;

use super::system::Sysroot;

/// The bond of all of a node's NICs.
pub const BOND: &str = "bond0";

/// The bridge on top of the bond, for the guests.
pub const BRIDGE: &str = "vmbr0";

/// The interface that the agent uses, or why there is none. Once the bond is in the bridge, it
/// receives nothing itself, so the bridge is used.
pub fn lan_interface(root: &Sysroot) -> Result<&'static str, String> {
    let is_bridged = root.exists(&format!("/sys/class/net/{BRIDGE}/brif/{BOND}"));
    let name = if is_bridged { BRIDGE } else { BOND };
    let Some(flags) = root.read_trimmed(&format!("/sys/class/net/{name}/flags")) else {
        return Err(format!(
            "there is no {name} yet, which `cias run --stage identity` sets up: `cias status` shows how far that is"
        ));
    };
    if !is_up(&flags) {
        return Err(format!("{name} is down: `ifup {name}` brings it up"));
    }
    Ok(name)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAddress {
    pub interface: String,
    pub address: Ipv4Addr,
    pub prefix: u32,
}

/// All IPv4 addresses of this machine.
pub fn local_addresses() -> Vec<LocalAddress> {
    let entries = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let to_local = |entry: nix::ifaddrs::InterfaceAddress| {
        let netmask = entry
            .netmask
            .and_then(|netmask| Some(netmask.as_sockaddr_in()?.ip()));
        Some(LocalAddress {
            address: entry.address?.as_sockaddr_in()?.ip(),
            prefix: netmask.map_or(Ipv4Addr::BITS, |netmask| netmask.to_bits().count_ones()),
            interface: entry.interface_name,
        })
    };
    entries.filter_map(to_local).collect()
}

/// Whether this machine currently has the address.
pub fn has_address(address: Ipv4Addr) -> anyhow::Result<bool> {
    let entries = nix::ifaddrs::getifaddrs().context("listing the addresses of this node")?;
    let mut addresses = entries.filter_map(|entry| Some(entry.address?.as_sockaddr_in()?.ip()));
    Ok(addresses.any(|found| found == address))
}

/// Tests `IFF_UP`, the lowest flag; see netdevice(7).
fn is_up(flags: &str) -> bool {
    u32::from_str_radix(flags.trim_start_matches("0x"), 16).is_ok_and(|flags| flags & 1 == 1)
}

/// A bridge in kernel 2.6.32 always reports carrier, so the bond below it is checked too.
pub fn has_carrier(root: &Sysroot, name: &str) -> bool {
    [name, BOND].iter().all(|name| {
        root.read_trimmed(&format!("/sys/class/net/{name}/carrier"))
            .is_some_and(|carrier| carrier == "1")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    #[test]
    fn the_bridge_is_used_once_the_bond_is_in_it() {
        let bond = |flags: &str| {
            format!("/sys/class/net/bond0/flags = {flags}\n/sys/class/net/bond0/carrier = 1\n")
        };
        let bridge = |flags: &str| {
            format!("/sys/class/net/vmbr0/flags = {flags}\n/sys/class/net/vmbr0/carrier = 1\n")
        };
        let bond_in_bridge = "/sys/class/net/vmbr0/brif/bond0/\n";
        for (text, wanted) in [
            (String::new(), Err("there is no bond0")),
            (bond("0x1002"), Err("bond0 is down")),
            (bond("0x1403"), Ok("bond0")),
            (bond("0x1403") + &bridge("0x1003"), Ok("bond0")),
            (
                bond("0x1403") + &bridge("0x1003") + bond_in_bridge,
                Ok("vmbr0"),
            ),
            (
                bond("0x1403") + &bridge("0x1002") + bond_in_bridge,
                Err("vmbr0 is down"),
            ),
        ] {
            let found = lan_interface(&Tree::from_text(&text).root());
            match (&found, wanted) {
                (Ok(name), Ok(wanted)) => assert_eq!(*name, wanted, "{text}"),
                (Err(reason), Err(wanted)) => assert!(reason.starts_with(wanted), "{reason}"),
                _ => panic!("{text}: {found:?}"),
            }
        }
    }

    #[test]
    fn a_bridge_has_a_link_only_if_its_bond_has() {
        let of = |bond: &str, bridge: &str| {
            Tree::from_text(&format!(
                "/sys/class/net/bond0/carrier = {bond}\n/sys/class/net/vmbr0/carrier = {bridge}\n"
            ))
        };
        assert!(has_carrier(&of("1", "1").root(), "vmbr0"));
        assert!(!has_carrier(&of("0", "1").root(), "vmbr0"));
        assert!(!has_carrier(&of("1", "0").root(), "vmbr0"));
        assert!(has_carrier(&of("1", "0").root(), "bond0"));
    }

    #[test]
    fn the_addresses_are_those_of_this_machine() {
        assert!(has_address(Ipv4Addr::LOCALHOST).unwrap());
        assert!(!has_address([192, 0, 2, 77].into()).unwrap());
    }
}
