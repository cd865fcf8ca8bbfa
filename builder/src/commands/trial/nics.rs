//! The NICs of a VM that fit the site's rules: one for each bond. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use cias_site::{MachineEntry, NicSelector, Site, values};

/// The drivers that are named like the device which QEMU has for them.
const EMULATED_DRIVERS: [&str; 4] = ["e1000", "e1000e", "igb", "vmxnet3"];

/// LACP uses only a NIC that knows its speed.
const VIRTIO_NIC: &str = "virtio-net-pci,speed=1000,duplex=full";

/// The chipset and the video card have the slots below this one on bus 0.
const FIRST_FREE_SLOT: u8 = 3;

/// Above the slots of most NICs on bus 0, and below that of `enp0s31f6`.
const FIRST_BRIDGE_SLOT: u8 = 26;

/// Each NIC before `eth7` or `nic7` takes a slot.
const MAX_POSITION: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PciAddress {
    bus: u8,
    slot: u8,
    /// `None` for a device with a single function, whose name has no `f0`.
    function: Option<u8>,
}

#[derive(Debug, Default)]
pub(super) struct NicPlan {
    /// The number of the NIC's bond. Each has its own Ethernet segment, and 0 is the LAN.
    pub(super) bond: usize,
    mac: Option<String>,
    driver: Option<String>,
    /// The number in a name such as `eth1`.
    position: Option<usize>,
    /// The number in a name such as `eno1`.
    onboard_index: Option<u16>,
    address: Option<PciAddress>,
}

impl NicPlan {
    /// A NIC that `selector` matches, if QEMU can make one. Source: systemd.net-naming-scheme(7).
    fn matching(selector: &NicSelector) -> Option<Self> {
        let mut nic = Self::default();
        match selector {
            NicSelector::Mac(mac) => nic.mac = Some(mac.clone()),
            NicSelector::Path(path) => {
                nic.address = Some(parse_address(path.strip_prefix("0000:")?, [':', '.'], 16)?);
            }
            NicSelector::NameOrDriver(name) => match name.split_at_checked(3)? {
                _ if name == "virtio_net" => {}
                _ if EMULATED_DRIVERS.contains(&name.as_str()) => nic.driver = Some(name.clone()),
                ("eth" | "nic", number) => {
                    nic.position = Some(number.parse().ok().filter(|it| *it <= MAX_POSITION)?);
                }
                ("eno", number) => nic.onboard_index = Some(number.parse().ok()?),
                ("enp", rest) => nic.address = Some(parse_address(rest, ['s', 'f'], 10)?),
                ("ens", rest) => {
                    nic.address = Some(parse_address(&format!("0s{rest}"), ['s', 'f'], 10)?);
                }
                ("enx", digits) => nic.mac = Some(values::mac(digits).ok()?),
                _ => return None,
            },
        }
        Some(nic)
    }

    /// The value of `-device`, without the backend.
    pub(super) fn device(&self) -> String {
        let mut properties = vec![format!(
            "{},romfile=",
            self.driver.as_deref().unwrap_or(VIRTIO_NIC)
        )];
        properties.extend(self.mac.iter().map(|it| format!("mac={it}")));
        properties.extend(self.onboard_index.map(|it| format!("acpi-index={it}")));
        properties.extend(self.address.map(PciAddress::properties));
        properties.join(",")
    }
}

impl PciAddress {
    fn properties(self) -> String {
        let Self {
            bus,
            slot,
            function,
        } = self;
        match function {
            Some(function) => format!("bus=pci.{bus},addr={slot:x}.{function},multifunction=on"),
            None => format!("bus=pci.{bus},addr={slot:x}"),
        }
    }
}

fn parse_address(text: &str, separators: [char; 2], radix: u32) -> Option<PciAddress> {
    let numbers = text
        .split(separators)
        .map(|it| u8::from_str_radix(it, radix).ok());
    let numbers: Vec<u8> = numbers.collect::<Option<_>>()?;
    let address = PciAddress {
        bus: *numbers.first()?,
        slot: *numbers.get(1)?,
        function: numbers.get(2).copied(),
    };
    (address.bus > 0 || address.slot >= FIRST_FREE_SLOT).then_some(address)
}

/// The NICs of the server `number`. `used_macs` are those that belong to a server already.
pub(super) fn plan_nics(
    site: &Site,
    entry: &MachineEntry,
    number: usize,
    used_macs: &mut BTreeSet<String>,
) -> Result<Vec<NicPlan>> {
    let mut bonds = BTreeMap::from([(0, lan_selectors(site, entry))]);
    for network in site.networks.iter().filter(|it| it.bond_number > 0) {
        bonds.insert(network.bond_number, network.ports.clone());
    }

    let mut nics = Vec::new();
    for (&bond, selectors) in &bonds {
        let is_own = |nic: &NicPlan| nic.mac.is_some() && nic.mac == entry.mac;
        let nic = selectors
            .iter()
            .filter_map(NicPlan::matching)
            .filter(|nic| is_own(nic) || nic.mac.as_ref().is_none_or(|it| !used_macs.contains(it)))
            .min_by_key(|nic| !is_own(nic))
            .with_context(|| {
                let names: Vec<String> = selectors.iter().map(ToString::to_string).collect();
                format!("no NIC of QEMU fits the ports {}", names.join(", "))
            })?;
        used_macs.extend(nic.mac.clone());
        nics.push(NicPlan { bond, ..nic });
    }

    if entry.mac.is_some() && nics.iter().all(|nic| nic.mac != entry.mac) {
        match nics.iter_mut().find(|nic| nic.mac.is_none()) {
            Some(nic) => nic.mac.clone_from(&entry.mac),
            None => nics.push(NicPlan {
                mac: entry.mac.clone(),
                ..NicPlan::default()
            }),
        }
    }
    let last_position = nics.iter().filter_map(|nic| nic.position).max();
    for position in 0..last_position.unwrap_or(0) {
        if nics.iter().all(|nic| nic.position != Some(position)) {
            let names_it =
                |it| NicPlan::matching(it).is_some_and(|nic| nic.position == Some(position));
            let owner = bonds
                .iter()
                .rfind(|(_, selectors)| selectors.iter().any(names_it));
            nics.push(NicPlan {
                bond: owner.map_or(0, |(bond, _)| *bond),
                position: Some(position),
                ..NicPlan::default()
            });
        }
    }

    // QEMU gives each device without an address the next free slot.
    nics.sort_by_key(|nic| (nic.address.is_none(), nic.position.is_none(), nic.position));
    for (index, nic) in nics.iter_mut().enumerate() {
        nic.mac
            .get_or_insert(format!("52:54:00:c1:{number:02x}:{index:02x}"));
    }
    Ok(nics)
}

/// The NICs that the site chooses for the LAN, or else those names that it has no other use for.
fn lan_selectors(site: &Site, entry: &MachineEntry) -> Vec<NicSelector> {
    let rules = &site.network.ports;
    if !entry.ports.only.is_empty() {
        return entry.ports.only.clone();
    }

    let claimed = site.networks.iter().flat_map(|network| &network.ports);
    let excluded: Vec<_> = claimed
        .chain(&rules.except)
        .chain(&entry.ports.except)
        .collect();
    let mut selectors = rules.only.clone();
    if selectors.is_empty() {
        let name = |stem, position| NicSelector::NameOrDriver(format!("{stem}{position}"));
        let positions = (0..=MAX_POSITION).filter(|it| !excluded.contains(&&name("eth", *it)));
        selectors.extend(positions.map(|it| name("nic", it)));
    }
    selectors.retain(|selector| !excluded.contains(&selector));
    selectors
}

/// The values of `-device` without which the `nics` cannot have their PCI addresses.
pub(super) fn supporting_devices(nics: &[NicPlan]) -> Vec<String> {
    let addresses: Vec<PciAddress> = nics.iter().filter_map(|nic| nic.address).collect();
    let mut buses: BTreeSet<u8> = addresses
        .iter()
        .map(|it| it.bus)
        .filter(|bus| *bus > 0)
        .collect();
    if !buses.is_empty() {
        buses.insert(1);
    }

    // The firmware numbers the bridges' buses from 1, and skips as many as a bridge reserves.
    let mut devices = Vec::new();
    for (slot, bus) in (FIRST_BRIDGE_SLOT..).zip(&buses) {
        let gap = buses
            .iter()
            .find(|next| *next > bus)
            .map_or(0, |next| next - bus - 1);
        devices.push(format!(
            "pci-bridge,id=pci.{bus},bus=pci.0,addr={slot:x},chassis_nr={bus},shpc=off,bus-reserve={gap}"
        ));
    }

    // Linux finds a slot's other functions only beside function 0.
    for address in &addresses {
        let first = PciAddress {
            function: Some(0),
            ..*address
        };
        let device = format!("pci-testdev,{}", first.properties());
        if address.function.is_some() && !addresses.contains(&first) && !devices.contains(&device) {
            devices.push(device);
        }
    }
    devices
}
