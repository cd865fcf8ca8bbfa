//! The physical network interfaces, from sysfs as kernel 2.6.32 shows it.

use std::collections::BTreeMap;

use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_site::ports::is_pci_path;
use cias_site::{NicSelector, Site};
use serde::{Deserialize, Serialize};

use crate::install::auto_installer::pinned_nic_name;

/// ARP hardware type of Ethernet, in `/sys/class/net/*/type`.
const ARP_TYPE_ETHERNET: &str = "1";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NicKind {
    #[default]
    Ethernet,
    /// A part of an Ethernet NIC that is split off for a guest (SR-IOV).
    VirtualFunction,
    Wireless,
    /// Another type of network, such as `InfiniBand`.
    Other,
}

/// A network interface with hardware behind it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// The kernel's name, such as `eth0`.
    pub name: String,
    /// Proxmox's installer renames `enp1s0` to `nic0`. A site may use either name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_names: Vec<String>,
    /// The permanent MAC address in lower case, even while a bond has given the NIC another.
    pub mac: String,
    /// The kernel module.
    pub driver: Option<String>,
    /// Whether there is a link; unknown while the interface is down.
    pub carrier: Option<bool>,
    /// In Mbit/s; unknown without a link.
    pub speed: Option<u32>,
    /// The PCI path, such as `0000:02:00.0`. For a USB NIC it is that of the USB controller.
    pub path: Option<String>,
    /// The vendor ID of a USB NIC, such as `0bda`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usb_vendor: Option<String>,
    pub kind: NicKind,
    /// Why the NIC may not go into the LAN's bond, if it may not.
    #[serde(rename = "unused")]
    pub unused_reason: Option<String>,
    /// Whether the MAC address identifies the server although the NIC is not for the LAN.
    #[serde(skip)]
    pub is_set_aside: bool,
    /// Whether a list `only` names the NIC, which is then bonded without probing.
    #[serde(skip)]
    pub is_chosen: bool,
}

impl Nic {
    /// Whether probing decides if the NIC is in the LAN's bond. In other modes the switch groups
    /// the ports, and passes no frame from one of them to another.
    pub fn is_probed(&self, site: &Site) -> bool {
        site.network.bond_mode == "active-backup" && self.unused_reason.is_none() && !self.is_chosen
    }

    /// Whether `selector` names this NIC or its driver.
    pub fn matches(&self, selector: &NicSelector) -> bool {
        self.is_named_by(selector) || self.has_driver(selector)
    }

    pub(super) fn is_named_by(&self, selector: &NicSelector) -> bool {
        match selector {
            NicSelector::NameOrDriver(name) => {
                self.name == *name || self.other_names.contains(name)
            }
            NicSelector::Mac(mac) => self.mac == *mac,
            NicSelector::Path(path) => self.path.as_ref() == Some(path),
        }
    }

    pub(super) fn has_driver(&self, selector: &NicSelector) -> bool {
        matches!(selector, NicSelector::NameOrDriver(driver) if self.driver.as_ref() == Some(driver))
    }
}

/// All physical NICs, sorted by name. Bridges and bonds are left out.
pub(super) fn read_nics(root: &Sysroot, runner: &dyn Runner) -> Vec<Nic> {
    let bonded = bonded_macs(root);
    let mut nics: Vec<Nic> = root
        .list_dir("/sys/class/net")
        .into_iter()
        .filter(|name| root.exists(&format!("/sys/class/net/{name}/device")))
        .filter_map(|name| read_nic(root, runner, &bonded, name))
        .collect();
    nics.sort_by_key(|nic| natural_order(&nic.name));
    nics
}

/// Reads one NIC; `None` if it has no MAC address at all. `bonded` has the permanent addresses of
/// the NICs in a bond.
fn read_nic(
    root: &Sysroot,
    runner: &dyn Runner,
    bonded: &BTreeMap<String, String>,
    name: String,
) -> Option<Nic> {
    let sysfs = |attribute: &str| format!("/sys/class/net/{name}/{attribute}");
    let kind = nic_kind(root, &sysfs);

    let mut permanent_mac = bonded.get(&name).cloned();
    if permanent_mac.is_none() && kind != NicKind::Other {
        permanent_mac = query_permanent_mac(runner, &name);
    }
    let mac = permanent_mac.or_else(|| root.read_trimmed(&sysfs("address")))?;

    Some(Nic {
        mac: mac.to_ascii_lowercase(),
        driver: root.link_target_name(&sysfs("device/driver")),
        carrier: root.read_trimmed(&sysfs("carrier")).map(|text| text == "1"),
        speed: link_speed(root, &name),
        path: pci_path(root, &sysfs("device")),
        kind,
        usb_vendor: root.read_trimmed(&sysfs("device/../idVendor")),
        other_names: other_names(root, &name),
        name,
        ..Nic::default()
    })
}

/// The speed of a NIC in Mbit/s. Without a link, drivers report -1, 65535 or 4294967295.
pub fn link_speed(root: &Sysroot, nic: &str) -> Option<u32> {
    root.read_trimmed(&format!("/sys/class/net/{nic}/speed"))
        .and_then(|text| text.parse().ok())
        .filter(|mbit| (1..=1_000_000).contains(mbit) && *mbit != 65535)
}

/// The names that systemd's udev has worked out for a NIC, and the one that Proxmox's installer
/// will give it.
fn other_names(root: &Sysroot, name: &str) -> Vec<String> {
    let properties = root
        .read_trimmed(&format!("/sys/class/net/{name}/ifindex"))
        .and_then(|index| root.read_trimmed(&format!("/run/udev/data/n{index}")))
        .unwrap_or_default();
    properties
        .lines()
        .filter_map(|line| line.strip_prefix("E:ID_NET_NAME_")?.split_once('='))
        .map(|(_, other)| other.to_owned())
        .chain(pinned_nic_name(root, name))
        .filter(|other| other != name)
        .collect()
}

fn nic_kind(root: &Sysroot, sysfs: &dyn Fn(&str) -> String) -> NicKind {
    if root.read_trimmed(&sysfs("type")).as_deref() != Some(ARP_TYPE_ETHERNET) {
        NicKind::Other
    } else if root.exists(&sysfs("wireless")) || root.exists(&sysfs("phy80211")) {
        NicKind::Wireless
    } else if root.exists(&sysfs("device/physfn")) {
        NicKind::VirtualFunction
    } else {
        NicKind::Ethernet
    }
}

/// The innermost PCI device in the path that the link `device` points to.
fn pci_path(root: &Sysroot, device: &str) -> Option<String> {
    let link = root.path(device);
    let target = std::fs::canonicalize(&link)
        .or_else(|_| std::fs::read_link(&link))
        .ok()?;
    let mut parts = target.iter().filter_map(|part| part.to_str());
    parts.rfind(|part| is_pci_path(part)).map(ToOwned::to_owned)
}

/// `eth10` comes after `eth9`, and `enp10s0` after `enp9s0`.
fn natural_order(name: &str) -> Vec<(usize, Vec<u8>)> {
    let runs = name
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let with_digit_count = |run: &[u8]| {
        let digits = run.iter().filter(|byte| byte.is_ascii_digit()).count();
        (digits, run.to_vec())
    };
    runs.map(with_digit_count).collect()
}

/// The permanent MAC address of each NIC in a bond, for which sysfs shows the bond's.
fn bonded_macs(root: &Sysroot) -> BTreeMap<String, String> {
    let mut addresses = BTreeMap::new();
    for bond in root.list_dir("/proc/net/bonding") {
        let text = root
            .read_trimmed(&format!("/proc/net/bonding/{bond}"))
            .unwrap_or_default();
        let mut interface = None;
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("Slave Interface: ") {
                interface = Some(name.trim().to_owned());
            }
            let mac = line.strip_prefix("Permanent HW addr: ");
            if let (Some(mac), Some(name)) = (mac, &interface) {
                addresses.insert(name.clone(), mac.trim().to_owned());
            }
        }
    }
    addresses
}

/// The permanent MAC address as the driver reports it. Failure is normal: some drivers of 2.6.32
/// answer only with zeroes, and ethtool may not be installed.
fn query_permanent_mac(runner: &dyn Runner, name: &str) -> Option<String> {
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
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn physical_nics_are_found_in_natural_order_with_kind_and_pci_path() {
        let tree = Tree::from_fixture("server-two-bnx2");
        let fake = Fake::default()
            .prints("ethtool -P eth0", "Permanent address: E4:11:5B:AA:00:01\n")
            .fails(
                "ethtool",
                71,
                "Cannot read permanent address: Operation not supported",
            );
        let nics = read_nics(&tree.root(), &fake);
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
            [("wlan0", NicKind::Wireless)],
            "a NIC without any address is left out"
        );
        assert_eq!(nics[0].driver.as_deref(), Some("bnx2"));
        assert_eq!(nics[0].path.as_deref(), Some("0000:03:00.0"));
    }

    #[test]
    fn every_number_in_a_name_is_sorted_by_its_value() {
        let sorted = ["eno1", "enp9s0f1", "enp10s0f0", "nic2", "nic10"];
        assert!(sorted.is_sorted_by_key(|name| natural_order(name)));
    }

    #[test]
    fn a_nic_in_a_bond_keeps_its_own_address() {
        let tree = Tree::from_fixture("node-bonded-virtio");
        let nics = read_nics(&tree.root(), &Fake::default());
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
