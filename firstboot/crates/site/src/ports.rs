//! `[network.ports]`: NICs to add to the default choice, and NICs to exclude from it.

use std::fmt;

use serde::{Serialize, Serializer};

use super::values;

/// Prefixes of the interface names that the kernel, udev or an administrator assigns.
const INTERFACE_PREFIXES: &[&str] = &["bond", "em", "eth", "rename", "usb", "vmbr", "wlan"];

/// A stable way to identify NICs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NicSelector {
    /// All NICs that this kernel module drives.
    Driver(String),
    /// The permanent MAC address, in lower case.
    Mac(String),
    /// The PCI path, such as `0000:02:00.0`.
    Path(String),
}

/// `[network.ports]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NicRules {
    /// NICs to use although they are skipped by default.
    pub also: Vec<NicSelector>,
    /// NICs to skip although they are used by default.
    pub except: Vec<NicSelector>,
}

impl NicRules {
    pub fn is_empty(&self) -> bool {
        self.also.is_empty() && self.except.is_empty()
    }
}

impl fmt::Display for NicSelector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Driver(text) | Self::Mac(text) | Self::Path(text)) = self;
        out.write_str(text)
    }
}

impl Serialize for NicSelector {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

/// Parses a driver, MAC address or PCI path. Interface names are refused: they can change at boot.
pub fn nic_selector(text: &str) -> Result<NicSelector, String> {
    if let Ok(mac) = values::mac(text) {
        return Ok(NicSelector::Mac(mac));
    }
    if let Some(path) = full_pci_path(text) {
        return Ok(NicSelector::Path(path));
    }

    let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
    if stem.len() < text.len() && INTERFACE_PREFIXES.contains(&stem) {
        return Err(format!(
            "a driver, MAC address or PCI path: the name {text} may be another NIC's at the next boot, `cias facts` shows what does not change"
        ));
    }

    let is_driver = !text.is_empty()
        && text.len() <= 56
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    if !is_driver {
        return Err("a driver such as igb, a MAC address such as 52:54:00:12:34:56 or a PCI path such as 0000:02:00.0".into());
    }
    Ok(NicSelector::Driver(text.to_owned()))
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
        part.len() == length
            && part
                .chars()
                .all(|c| c.is_ascii_digit() || ('a'..='f').contains(&c))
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
    fn only_stable_nic_selectors_are_accepted() {
        for (text, wanted) in [
            ("igb", Ok(NicSelector::Driver("igb".into()))),
            ("bnx2", Ok(NicSelector::Driver("bnx2".into()))),
            ("8139too", Ok(NicSelector::Driver("8139too".into()))),
            (
                "E4:11:5B:00:01:07",
                Ok(NicSelector::Mac("e4:11:5b:00:01:07".into())),
            ),
            ("0000:02:00.0", Ok(NicSelector::Path("0000:02:00.0".into()))),
            ("0A:00.1", Ok(NicSelector::Path("0000:0a:00.1".into()))),
            ("eth0", Err("another NIC's at the next boot")),
            ("rename7", Err("another NIC's at the next boot")),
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
