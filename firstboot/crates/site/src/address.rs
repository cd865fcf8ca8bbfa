//! Matches a server to its entry in the site, and derives its address and names
//! (docs/dev/facts.md 12).

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use serde::{Deserialize, Serialize};

use super::values::expand_name_pattern;
use super::{MachineEntry, Site};

/// What firmware reports when nobody filled in a serial number, reduced to lower-case letters and
/// digits. Many servers share these, so they identify none.
const PLACEHOLDER_SERIALS: [&str; 18] = [
    "none",
    "null",
    "na",
    "oem",
    "empty",
    "default",
    "unknown",
    "invalid",
    "undefined",
    "notset",
    "notspecified",
    "notapplicable",
    "notavailable",
    "noserial",
    "sernum0",
    "mb1234567890",
    "0123456789abcdef",
    "123456789abcdef",
];

/// Fragments of placeholders such as "To Be Filled By O.E.M." and "Chassis Serial Number".
const PLACEHOLDER_FRAGMENTS: [&str; 3] = ["filledby", "serialnum", "defaultstring"];

/// From this length on, a single repeated character is a placeholder.
const MIN_REPETITION_LENGTH: usize = 4;
/// From this length on, consecutive digits are a placeholder.
const MIN_SEQUENCE_LENGTH: usize = 6;

/// Whether `text` is what firmware reports when nobody filled in a value.
pub fn is_placeholder(text: &str) -> bool {
    let text: String = text
        .to_lowercase()
        .chars()
        .filter(|c| c.is_alphanumeric())
        .collect();

    let length = text.chars().count();
    let is_repetition =
        length >= MIN_REPETITION_LENGTH && text.chars().all(|c| text.starts_with(c));
    // Such a sequence begins with 0 or 1, and wraps from 9 to 0.
    let is_sequence = length >= MIN_SEQUENCE_LENGTH
        && text.starts_with(['0', '1'])
        && "0123456789".repeat(8).contains(&text);

    text.is_empty()
        || text == "0"
        || is_repetition
        || is_sequence
        || PLACEHOLDER_SERIALS.contains(&text.as_str())
        || PLACEHOLDER_FRAGMENTS.iter().any(|part| text.contains(part))
}

/// What identifies a server before it has a name: its NICs' permanent MAC addresses and its serial
/// number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardwareId {
    /// In lower case.
    pub macs: Vec<String>,
    /// As the firmware reports it.
    pub serial: Option<String>,
}

impl HardwareId {
    /// Whether `entry` describes this server.
    pub fn matches(&self, entry: &MachineEntry) -> bool {
        self.has_mac(entry.mac.as_ref()) || self.has_serial(entry.serial.as_ref())
    }

    /// A placeholder serial number never matches.
    fn has_serial(&self, serial: Option<&String>) -> bool {
        serial.is_some_and(|serial| self.serial.as_ref() == Some(serial) && !is_placeholder(serial))
    }

    fn has_mac(&self, mac: Option<&String>) -> bool {
        mac.is_some_and(|mac| self.macs.contains(mac))
    }
}

/// A node's address and host name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// The node's own address in the LAN.
    pub address: Ipv4Addr,
    /// Host name, without the domain.
    pub name: String,
    /// Host name with the domain.
    pub fqdn: String,
}

impl Site {
    /// The entry of `[[nodes.machine]]` that matches, if any. Two matches are bad input.
    pub fn matching_entry(&self, hardware: &HardwareId) -> Result<Option<&MachineEntry>> {
        let mut matches = self
            .nodes
            .machine
            .iter()
            .filter(|entry| hardware.matches(entry));
        let first = matches.next();

        if let (Some(a), Some(b)) = (first, matches.next()) {
            let name = |entry: &MachineEntry| entry.mac.clone().or(entry.serial.clone());
            return Err(ErrorClass::BadInput.error(format!(
                "site.toml: nodes.machine has two entries for this server ({} and {}): remove \
                 one of them",
                name(a).unwrap_or_default(),
                name(b).unwrap_or_default()
            )));
        }
        Ok(first)
    }

    /// Whether `role.founder` pins this server.
    pub fn is_founder(&self, hardware: &HardwareId) -> bool {
        hardware.has_mac(self.role.founder_mac.as_ref())
            || hardware.has_serial(self.role.founder_serial.as_ref())
    }

    /// Whether `entry` names its server as `role.founder` does.
    pub fn is_founder_entry(&self, entry: &MachineEntry) -> bool {
        (entry.mac.is_some() && entry.mac == self.role.founder_mac)
            || (entry.serial.is_some() && entry.serial == self.role.founder_serial)
    }

    /// Every serial number that identifies a server, with the path of its key.
    pub(super) fn server_serials(&self) -> impl Iterator<Item = (String, &str)> {
        let entries = self.nodes.machine.iter().enumerate();
        let entries =
            entries.map(|(index, entry)| (format!("nodes.machine[{index}].serial"), &entry.serial));
        std::iter::once(("role.founder.serial".to_owned(), &self.role.founder_serial))
            .chain(entries)
            .filter_map(|(path, serial)| Some((path, serial.as_deref()?)))
    }

    /// The founder's identity, which is permanent. A server whose entry has an address or a name
    /// keeps what the entry fixes, whether or not it wins the election.
    pub fn founder_identity(&self, machine: Option<&MachineEntry>) -> NodeIdentity {
        let is_elected = self.role.founder_mac.is_none() && self.role.founder_serial.is_none();
        machine
            .filter(|machine| is_elected && (machine.address.is_some() || machine.name.is_some()))
            .and_then(|machine| self.entry_identity(machine))
            .unwrap_or_else(|| self.pinned_founder_identity(machine))
    }

    /// The identity of a pinned founder: what its entry leaves open follows from `network.founder`.
    /// An elected founder whose journal holds this identity keeps it.
    pub fn pinned_founder_identity(&self, machine: Option<&MachineEntry>) -> NodeIdentity {
        if let Some(identity) = self.founder_identity_in_range(machine) {
            return identity;
        }

        let [_, _, row, pos] = self.network.founder.octets();
        let position = machine
            .and_then(|machine| machine.position)
            .unwrap_or((row, pos));
        let address = machine
            .and_then(|machine| machine.address)
            .unwrap_or(self.network.founder);
        self.identity_at(machine, position, address)
    }

    /// The identity that a `[[nodes.machine]]` entry fixes, or `None` if it is left to the pool.
    pub fn entry_identity(&self, machine: &MachineEntry) -> Option<NodeIdentity> {
        let position = machine
            .position
            .or_else(|| self.position_of(machine.address?))?;
        let address = machine.address.unwrap_or(self.address_of(position));
        Some(self.identity_at(Some(machine), position, address))
    }

    /// The identity that the pool gives a server at this row and position.
    pub fn pool_identity(
        &self,
        machine: Option<&MachineEntry>,
        position: (u8, u8),
    ) -> NodeIdentity {
        self.identity_at(machine, position, self.address_of(position))
    }

    /// The address that belongs to a row and position.
    pub fn address_of(&self, (row, pos): (u8, u8)) -> Ipv4Addr {
        let [a, b, _, _] = self.network.founder.octets();
        Ipv4Addr::new(a, b, row, pos)
    }

    /// The inverse of [`Site::address_of`]; `None` outside the founder's /16.
    fn position_of(&self, address: Ipv4Addr) -> Option<(u8, u8)> {
        let [_, _, row, pos] = address.octets();
        (address == self.address_of((row, pos))).then_some((row, pos))
    }

    /// Whether the pool hands out `address`.
    pub fn in_pool(&self, address: Ipv4Addr) -> bool {
        let is_within = |(first, last): (u8, u8), number: u8| (first..=last).contains(&number);
        self.position_of(address).is_some_and(|(row, pos)| {
            is_within(self.nodes.rows, row) && is_within(self.nodes.positions, pos)
        })
    }

    /// Pairs `address` with the entry's own host name, or with the one of the position.
    pub(super) fn identity_at(
        &self,
        machine: Option<&MachineEntry>,
        (row, pos): (u8, u8),
        address: Ipv4Addr,
    ) -> NodeIdentity {
        let number = self.number_in_name(pos);
        let rack = machine
            .and_then(|machine| machine.rack.as_deref())
            .unwrap_or(&self.site.rack);
        let name = match machine.and_then(|machine| machine.name.clone()) {
            Some(name) => name,
            None => expand_name_pattern(&self.nodes.name_pattern, rack, row, number),
        };
        NodeIdentity {
            address,
            fqdn: format!("{name}.{}", self.site.domain),
            name,
        }
    }
}

/// The port of Proxmox VE's web console (docs/dev/facts.md 16).
const WEB_CONSOLE_PORT: u16 = 8006;

/// The URL of the web console at this address.
pub fn web_console_url(address: Ipv4Addr) -> String {
    format!("https://{address}:{WEB_CONSOLE_PORT}/")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::from_text;
    use crate::testing::example;

    #[test]
    fn placeholders_are_told_from_real_serial_numbers() {
        for (text, wanted) in [
            ("", true),
            (" ", true),
            ("............", true),
            ("-", true),
            ("0", true),
            ("00000000", true),
            ("XXXXXXXXXX", true),
            ("0123456789", true),
            ("1234567890", true),
            ("123456789", true),
            ("01234567890123456789", true),
            ("0123456789ABCDEF", true),
            ("MB-1234567890", true),
            ("System Serial Number", true),
            ("SystemSerialNumb", true),
            ("Chassis Serial Number", true),
            ("To be filled by O.E.M.", true),
            ("Default string", true),
            ("Not Specified", true),
            ("N/A", true),
            ("None", true),
            ("CZ3104ABCD", false),
            ("C91S000", false),
            ("S", false),
            ("111", false),
            ("LAB-0001", false),
            ("2345678", false),
            ("VMware-56 4d 12", false),
        ] {
            assert_eq!(is_placeholder(text), wanted, "{text:?}");
        }
    }

    #[test]
    fn a_placeholder_serial_is_refused_for_new_sites_and_matches_nothing_on_a_node() {
        let text = example()
            + "[role]\nfounder = { serial = \"0123456789\" }\n[[nodes.machine]]\nserial = \"............\"\nrack = \"b\"\n";
        let findings = from_text(&text).unwrap_err();
        let keys: Vec<_> = findings
            .iter()
            .map(|finding| finding.key.as_str())
            .collect();
        assert_eq!(keys, ["role.founder.serial", "nodes.machine.serial"]);
        assert!(
            findings
                .iter()
                .all(|finding| finding.wanted.contains("MAC address")),
            "{findings:?}"
        );

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("site.toml");
        cias_host::files::write(&path, text, 0o600).unwrap();
        let site = crate::load_on_node(&path).unwrap().site;
        for serial in ["0123456789", "............"] {
            let hardware = HardwareId {
                macs: Vec::new(),
                serial: Some(serial.into()),
            };
            assert!(
                !site.is_founder(&hardware) && site.matching_entry(&hardware).unwrap().is_none(),
                "{serial}"
            );
        }
    }
}
