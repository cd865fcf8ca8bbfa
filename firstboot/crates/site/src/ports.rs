//! `[network.ports]`: which NICs may go into the LAN's bond.

use std::fmt;

use serde::{Serialize, Serializer};

use super::reader::TableReader;
use super::schema::Effect::{AfterReboot, AtNextUse};
use super::schema::declare;
use super::{HardwareId, MachineEntry, Site, values};

/// With a number after them, the names of interfaces that cannot go into a bond.
const UNUSABLE_NAME_STEMS: &[&str] = &["bond", "rename", "vmbr", "wlan"];

const NAME_A_NIC: &str = "name at least one NIC, or remove the key";

/// A way to identify NICs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NicSelector {
    /// The NIC of this name, or all NICs of this kernel module. Only a server can tell which it
    /// is: `ena` is a driver, and `eno1` a name.
    NameOrDriver(String),
    /// The permanent MAC address, in lower case.
    Mac(String),
    /// The PCI path, such as `0000:02:00.0`.
    Path(String),
}

/// `[network.ports]`
#[derive(Clone, Debug, Default, Serialize)]
pub struct NicRules {
    /// NICs to use although they are skipped by default.
    pub also: Vec<NicSelector>,
    /// NICs to skip although they are used by default.
    pub except: Vec<NicSelector>,
    /// If this is not empty, all other NICs are skipped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<NicSelector>,
    /// The entries of `[[nodes.machine]]` that have their own `ports`.
    #[serde(skip)]
    pub(crate) servers: Vec<MachineEntry>,
    /// The name and the `ports` of each further network. Those NICs never go into the LAN's bond.
    #[serde(skip)]
    pub claimed: Vec<(String, Vec<NicSelector>)>,
}

/// `ports` in `[[nodes.machine]]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ServerNicRules {
    /// If this is not empty, it replaces `network.ports` on this server.
    pub only: Vec<NicSelector>,
    /// Further NICs to skip on this server.
    pub except: Vec<NicSelector>,
}

impl NicRules {
    /// Whether `[network.ports]` itself says nothing.
    pub fn is_empty(&self) -> bool {
        self.also.is_empty() && self.except.is_empty() && self.only.is_empty()
    }

    /// The rules of the server's own entry.
    pub fn of_server(&self, hardware: &HardwareId) -> ServerNicRules {
        let entry = self.servers.iter().find(|entry| hardware.matches(entry));
        entry.map_or_default(|entry| entry.ports.clone())
    }
}

impl ServerNicRules {
    pub fn is_empty(&self) -> bool {
        self.only.is_empty() && self.except.is_empty()
    }
}

/// Reads `[network.ports]`.
pub(crate) fn read(section: &TableReader) -> NicRules {
    let also = declare(section, "also", AfterReboot)
        .means(
            "NICs to bond that are normally left out: USB links to another device, such as the \
             management controller, and virtual functions",
        )
        .list(nic_selector);
    let except = declare(section, "except", AfterReboot)
        .means(
            "NICs not to bond; an entry for one NIC (name, MAC address or PCI path) overrides an \
             entry for a driver",
        )
        .list(nic_selector);
    let only = declare(section, "only", AfterReboot)
        .means(
            "the [NICs to bond](../how-to/choose-nics.md), by name, MAC address, driver or PCI \
             path, without probing",
        )
        .not_empty(NAME_A_NIC)
        .list(nic_selector);

    report_contradiction(section, "only", &only, &except);
    report_contradiction(section, "also", &also, &except);
    if !only.is_empty() && !also.is_empty() {
        section.report_problem(
            "also",
            "it cannot be combined with network.ports.only",
            "move these NICs into that list",
        );
    }
    NicRules {
        also,
        except,
        only,
        ..NicRules::default()
    }
}

/// Reads `[nodes.machine.ports]`.
pub(crate) fn read_for_server(section: &TableReader) -> ServerNicRules {
    let except = declare(section, "except", AtNextUse)
        .means("further NICs not to bond on this server, from its next reboot on")
        .list(nic_selector);
    let only = declare(section, "only", AtNextUse)
        .means("the NICs to bond on this server from its next reboot on, whatever `network.ports` says")
        .not_empty(NAME_A_NIC)
        .list(nic_selector);
    report_contradiction(section, "only", &only, &except);
    ServerNicRules { only, except }
}

/// Copies what other sections say about NICs into `network.ports`, so that the rules alone decide.
pub(crate) fn complete_rules(site: &mut Site) {
    let entries = site.nodes.machine.iter();
    let with_ports = entries.filter(|entry| !entry.ports.is_empty());
    site.network.ports.servers = with_ports.cloned().collect();

    let networks = site.networks.iter();
    site.network.ports.claimed = networks
        .map(|network| (network.name.clone(), network.ports.clone()))
        .collect();
}

fn report_contradiction(
    section: &TableReader,
    key: &str,
    chosen: &[NicSelector],
    except: &[NicSelector],
) {
    if let Some(both) = chosen.iter().find(|selector| except.contains(selector)) {
        section.report_problem(
            "except",
            format!("{both} is also in {}", section.path_of(key)),
            "remove it from one of the two lists",
        );
    }
}

impl fmt::Display for NicSelector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::NameOrDriver(text) | Self::Mac(text) | Self::Path(text)) = self;
        out.write_str(text)
    }
}

impl Serialize for NicSelector {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

/// Parses a name, driver, MAC address or PCI path.
pub fn nic_selector(text: &str) -> Result<NicSelector, String> {
    if let Ok(mac) = values::mac(text) {
        return Ok(NicSelector::Mac(mac));
    }
    if let Some(path) = full_pci_path(text) {
        return Ok(NicSelector::Path(path));
    }

    let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
    if stem.len() < text.len() && UNUSABLE_NAME_STEMS.contains(&stem) {
        return Err("a wired NIC, as `cias facts` lists them".into());
    }

    let is_word = (1..=56).contains(&text.len()) && values::is_made_of(text, "_-");
    if !is_word {
        return Err("a name such as enp2s0, a driver such as igb, a MAC address such as 52:54:00:12:34:56 or a PCI path such as 0000:02:00.0".into());
    }
    Ok(NicSelector::NameOrDriver(text.to_owned()))
}

/// Parses a PCI path and adds the domain 0000, which `lspci` leaves out.
fn full_pci_path(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let full = if text.matches(':').count() == 1 {
        format!("0000:{text}")
    } else {
        text
    };
    is_pci_path(&full).then_some(full)
}

/// Whether `text` is `DOMAIN:BUS:DEVICE.FUNCTION`, as sysfs writes it.
pub fn is_pci_path(text: &str) -> bool {
    let is_hex = |part: &str, length: usize| {
        part.len() == length && part.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
    };

    let Some((rest, function)) = text.split_once('.') else {
        return false;
    };
    let parts: Vec<&str> = rest.split(':').collect();
    matches!(parts[..], [domain, bus, device] if is_hex(domain, 4) && is_hex(bus, 2) && is_hex(device, 2))
        && function.len() == 1
        && ("0"..="7").contains(&function)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_a_name_a_driver_a_mac_address_or_a_pci_path() {
        for (text, wanted) in [
            ("igb", Ok(NicSelector::NameOrDriver("igb".into()))),
            ("bnx2", Ok(NicSelector::NameOrDriver("bnx2".into()))),
            ("8139too", Ok(NicSelector::NameOrDriver("8139too".into()))),
            (
                "E4:11:5B:00:01:07",
                Ok(NicSelector::Mac("e4:11:5b:00:01:07".into())),
            ),
            ("0000:02:00.0", Ok(NicSelector::Path("0000:02:00.0".into()))),
            ("0A:00.1", Ok(NicSelector::Path("0000:0a:00.1".into()))),
            ("enp2s0", Ok(NicSelector::NameOrDriver("enp2s0".into()))),
            ("bond0", Err("a wired NIC")),
            ("rename7", Err("a wired NIC")),
            ("", Err("a driver such as igb")),
            ("igb*", Err("a driver such as igb")),
            ("02:00.8", Err("a driver such as igb")),
            ("0000:02:00", Err("a driver such as igb")),
            ("01:00:5e:00:00:01", Err("a driver such as igb")),
        ] {
            match (nic_selector(text), wanted) {
                (Ok(found), Ok(wanted)) => assert_eq!(found, wanted, "{text}"),
                (Err(found), Err(wanted)) => assert!(found.contains(wanted), "{text}: {found}"),
                (found, wanted) => panic!("{text}: found {found:?}, wanted {wanted:?}"),
            }
        }
    }
}
