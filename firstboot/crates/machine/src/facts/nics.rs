//! Network ports with hardware behind them, from sysfs as kernel 2.6.32 shows it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_site::ports::is_pci_path;

/// ARP hardware type of Ethernet, in `/sys/class/net/*/type`.
const ETHERNET: &str = "1";

/// What kind of port it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// An Ethernet port.
    #[default]
    Ethernet,
    /// A part of an Ethernet port that the card splits off for a guest (SR-IOV).
    VirtualFunction,
    /// A wireless card.
    Wireless,
    /// Of another network, such as `InfiniBand`.
    Other,
}

/// A network port with hardware behind it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// The kernel's name, as `eth0`.
    pub name: String,
    /// The address burnt into the card, in lower case, also while a bond has given it another.
    pub mac: String,
    /// The kernel module that drives it.
    pub driver: Option<String>,
    /// Is there a link? Unknown while the port is down.
    pub carrier: Option<bool>,
    /// In Mbit/s; unknown without a link.
    pub speed: Option<u32>,
    /// Its PCI path, such as `0000:02:00.0`; for a port on USB, that of the USB controller.
    pub path: Option<String>,
    /// What kind of port it is.
    pub kind: Kind,
    /// Why this machine does not use it; nothing, if it does.
    pub unused: Option<String>,
}

/// All ports with hardware behind them, sorted by name; no bridges and bonds.
pub(super) fn read(root: &Sysroot, runner: &dyn Runner) -> Vec<Nic> {
    let bonded = permanent_addresses(root);
    let mut nics: Vec<Nic> = root
        .names("/sys/class/net")
        .into_iter()
        .filter(|name| root.has(&format!("/sys/class/net/{name}/device")))
        .filter_map(|name| {
            let at = |attribute: &str| format!("/sys/class/net/{name}/{attribute}");
            let kind = kind(root, &at);
            let burnt_in = || {
                (kind != Kind::Other)
                    .then(|| burnt_in(runner, &name))
                    .flatten()
            };
            let mac = bonded
                .get(&name)
                .cloned()
                .or_else(burnt_in)
                .or_else(|| root.attribute(&at("address")))?;
            Some(Nic {
                mac: mac.to_ascii_lowercase(),
                driver: root.link_name(&at("device/driver")),
                carrier: root.attribute(&at("carrier")).map(|text| text == "1"),
                // Without a link drivers say -1, 65535 or 4294967295.
                speed: root
                    .attribute(&at("speed"))
                    .and_then(|text| text.parse().ok())
                    .filter(|mbit| (1..=1_000_000).contains(mbit) && *mbit != 65535),
                path: path(root, &at("device")),
                kind,
                unused: None,
                name,
            })
        })
        .collect();
    nics.sort_by_key(|nic| order(&nic.name));
    nics
}

fn kind(root: &Sysroot, at: &dyn Fn(&str) -> String) -> Kind {
    if root.attribute(&at("type")).as_deref() != Some(ETHERNET) {
        Kind::Other
    } else if root.has(&at("wireless")) || root.has(&at("phy80211")) {
        Kind::Wireless
    } else if root.has(&at("device/physfn")) {
        Kind::VirtualFunction
    } else {
        Kind::Ethernet
    }
}

/// The innermost PCI device on the way to what the link `device` points to.
fn path(root: &Sysroot, device: &str) -> Option<String> {
    let link = root.path(device);
    let target = std::fs::canonicalize(&link)
        .or_else(|_| std::fs::read_link(&link))
        .ok()?;
    let parts = target
        .components()
        .rev()
        .filter_map(|part| part.as_os_str().to_str());
    parts
        .into_iter()
        .find(|part| is_pci_path(part))
        .map(ToOwned::to_owned)
}

/// `eth10` comes after `eth9`.
fn order(name: &str) -> (String, u32) {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem.to_owned(), name[stem.len()..].parse().unwrap_or(0))
}

/// The burnt-in address of each port that is in a bond: there sysfs shows the bond's.
fn permanent_addresses(root: &Sysroot) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for bond in root.names("/proc/net/bonding") {
        let text = root
            .attribute(&format!("/proc/net/bonding/{bond}"))
            .unwrap_or_default();
        let mut port = None;
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("Slave Interface: ") {
                port = Some(name.trim().to_owned());
            }
            let mac = line.strip_prefix("Permanent HW addr: ");
            if let (Some(mac), Some(name)) = (mac, &port) {
                found.insert(name.clone(), mac.trim().to_owned());
            }
        }
    }
    found
}

/// The burnt-in address as the driver reports it. Some drivers of 2.6.32 only answer with zeros, and ethtool
/// may not be installed.
fn burnt_in(runner: &dyn Runner, name: &str) -> Option<String> {
    let output = runner
        .run(&Command::new("ethtool").args(["-P", name]))
        .ok()?;
    let mac = output
        .stdout
        .trim()
        .strip_prefix("Permanent address: ")?
        .to_owned();
    (mac.len() == 17 && mac != "00:00:00:00:00:00").then_some(mac)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    #[test]
    fn ports_with_hardware_are_found_in_their_natural_order_with_their_kind_and_place() {
        let tree = Tree::of("server-two-bnx2");
        let fake = Fake::default()
            .prints("ethtool -P eth0", "Permanent address: E4:11:5B:AA:00:01\n")
            .fails(
                "ethtool",
                71,
                "Cannot read permanent address: Operation not supported",
            );
        let nics = read(&tree.root(), &fake);
        let brief: Vec<_> = nics
            .iter()
            .map(|nic| (nic.name.as_str(), nic.mac.as_str(), nic.carrier, nic.speed))
            .collect();
        assert_eq!(
            brief[..3],
            [
                ("eth0", "e4:11:5b:aa:00:01", Some(true), Some(1000)),
                ("eth2", "e4:11:5b:aa:00:02", None, None),
                ("eth10", "00:1b:21:00:00:03", Some(false), None),
            ]
        );
        let kinds: Vec<_> = nics[3..]
            .iter()
            .map(|nic| (nic.name.as_str(), nic.kind))
            .collect();
        assert_eq!(
            kinds,
            [("wlan0", Kind::Wireless)],
            "a port without any address is nobody's"
        );
        assert_eq!(nics[0].driver.as_deref(), Some("bnx2"));
        assert_eq!(nics[0].path.as_deref(), Some("0000:03:00.0"));
    }

    #[test]
    fn a_port_in_a_bond_keeps_its_own_address() {
        let tree = Tree::of("node-bonded-virtio");
        let nics = read(&tree.root(), &Fake::default());
        let brief: Vec<_> = nics
            .iter()
            .map(|nic| (nic.name.as_str(), nic.mac.as_str()))
            .collect();
        assert_eq!(
            brief,
            [("eth0", "52:54:00:00:00:01"), ("eth1", "52:54:00:00:00:02")]
        );
    }
}
