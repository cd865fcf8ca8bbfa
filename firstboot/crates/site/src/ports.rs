//! `[network.ports]`: which network ports a node uses beside the usual ones, and which of those it does not.

use std::fmt;

use serde::{Serialize, Serializer};

use super::values;

/// Beginnings of names that the kernel, udev or an administrator gives to ports.
const PORT_NAMES: &[&str] = &["bond", "em", "eth", "rename", "usb", "vmbr", "wlan"];

/// What a port is known by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortMark {
    /// The kernel module that drives it: all ports of that kind.
    Driver(String),
    /// Its burnt-in address, in lower case.
    Mac(String),
    /// Where it sits, as `0000:02:00.0`.
    Path(String),
}

/// `[network.ports]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PortRules {
    /// Ports that are used although they usually are not.
    pub also: Vec<PortMark>,
    /// Ports that are not used although they usually are.
    pub except: Vec<PortMark>,
}

impl PortRules {
    /// Is all as usual?
    pub fn is_empty(&self) -> bool {
        self.also.is_empty() && self.except.is_empty()
    }
}

impl fmt::Display for PortMark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Driver(text) | Self::Mac(text) | Self::Path(text)) = self;
        out.write_str(text)
    }
}

impl Serialize for PortMark {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

/// A port by its driver, MAC address or PCI path; a name may be another port's at the next boot.
pub fn mark(text: &str) -> Result<PortMark, String> {
    if let Ok(mac) = values::mac(text) {
        return Ok(PortMark::Mac(mac));
    }
    if let Some(path) = path(text) {
        return Ok(PortMark::Path(path));
    }
    let stem = text.trim_end_matches(|c: char| c.is_ascii_digit());
    if stem.len() < text.len() && PORT_NAMES.contains(&stem) {
        return Err(format!(
            "a driver, MAC address or PCI path: the name {text} may be another port's at the next boot, `cias facts` shows what does not change"
        ));
    }
    let is_driver = !text.is_empty()
        && text.len() <= 56
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    is_driver.then(|| PortMark::Driver(text.to_owned())).ok_or_else(|| {
        "a driver such as igb, a MAC address such as 52:54:00:12:34:56 or a PCI path such as 0000:02:00.0"
            .into()
    })
}

/// A PCI path in full; `lspci` leaves the domain out where it is 0000.
fn path(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let full = if text.matches(':').count() == 1 {
        format!("0000:{text}")
    } else {
        text
    };
    is_pci_path(&full).then_some(full)
}

/// Is this `DOMAIN:BUS:DEVICE.FUNCTION`, as sysfs writes it?
pub fn is_pci_path(text: &str) -> bool {
    let hex = |part: &str, length: usize| {
        part.len() == length
            && part
                .chars()
                .all(|c| c.is_ascii_digit() || ('a'..='f').contains(&c))
    };
    let Some((rest, function)) = text.split_once('.') else {
        return false;
    };
    let parts: Vec<&str> = rest.split(':').collect();
    matches!(parts[..], [domain, bus, device] if hex(domain, 4) && hex(bus, 2) && hex(device, 2))
        && function.len() == 1
        && ("0"..="7").contains(&function)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_named_by_what_does_not_change() {
        for (text, wanted) in [
            ("igb", Ok(PortMark::Driver("igb".into()))),
            ("bnx2", Ok(PortMark::Driver("bnx2".into()))),
            ("8139too", Ok(PortMark::Driver("8139too".into()))),
            (
                "E4:11:5B:00:01:07",
                Ok(PortMark::Mac("e4:11:5b:00:01:07".into())),
            ),
            ("0000:02:00.0", Ok(PortMark::Path("0000:02:00.0".into()))),
            ("0A:00.1", Ok(PortMark::Path("0000:0a:00.1".into()))),
            ("eth0", Err("another port's at the next boot")),
            ("rename7", Err("another port's at the next boot")),
            ("", Err("a driver such as igb")),
            ("igb*", Err("a driver such as igb")),
            ("02:00.8", Err("a driver such as igb")),
            ("0000:02:00", Err("a driver such as igb")),
            ("01:00:5e:00:00:01", Err("a driver such as igb")),
        ] {
            match (mark(text), wanted) {
                (Ok(found), Ok(wanted)) => assert_eq!(found, wanted, "{text}"),
                (Err(found), Err(wanted)) => assert!(found.contains(wanted), "{text}: {found}"),
                (found, wanted) => panic!("{text}: found {found:?}, wanted {wanted:?}"),
            }
        }
    }
}
