//! Finds the MAC address of a client.

use std::net::IpAddr;
use std::path::PathBuf;

/// The kernel's ARP table. Source: proc(5).
const ARP_TABLE: &str = "/proc/net/arp";
/// The flags of an entry whose host has not answered.
const INCOMPLETE_FLAGS: &str = "0x0";

/// The hosts that are in the same network as one interface.
#[derive(Clone, Debug)]
pub(crate) struct Neighbours {
    pub(crate) arp_table: PathBuf,
    pub(crate) interface: String,
}

impl Neighbours {
    pub(crate) fn of_interface(interface: &str) -> Self {
        Self {
            arp_table: ARP_TABLE.into(),
            interface: interface.to_owned(),
        }
    }

    /// The MAC address of a client, from the kernel's ARP table. A client cannot choose it in its
    /// request, only by sending frames with another server's address. A client behind a router or
    /// on another interface has none.
    pub(crate) fn mac_of(&self, client: IpAddr) -> Option<String> {
        let table = std::fs::read_to_string(&self.arp_table)
            .inspect_err(|error| log::warn!("can't read {}: {error}", self.arp_table.display()))
            .ok()?;

        for line in table.lines().skip(1) {
            let columns: Vec<&str> = line.split_whitespace().collect();
            if let [address, _type, flags, mac, _mask, interface] = columns[..]
                && address.parse() == Ok(client)
                && flags != INCOMPLETE_FLAGS
                && interface == self.interface
            {
                return Some(mac.to_owned());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_neighbour_on_the_interface_has_a_mac_address() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let table = "IP address  HW type  Flags  HW address  Mask  Device\n\
                     10.0.1.5  0x1  0x2  52:54:00:ca:00:0b  *  wan\n\
                     10.0.1.5  0x1  0x2  52:54:00:ca:00:0a  *  lan\n\
                     10.0.1.6  0x1  0x0  00:00:00:00:00:00  *  lan\n\
                     10.0.1.7  0x1  0x2  52:54:00:ca:00:0c  *  wan\n";
        std::fs::write(file.path(), table).unwrap();
        let neighbours = Neighbours {
            arp_table: file.path().into(),
            interface: "lan".into(),
        };

        let mac_of = |client: &str| neighbours.mac_of(client.parse().unwrap());
        assert_eq!(mac_of("10.0.1.5").as_deref(), Some("52:54:00:ca:00:0a"));
        for stranger in ["10.0.1.50", "10.0.1.6", "10.0.1.7"] {
            assert_eq!(mac_of(stranger), None, "{stranger}");
        }
    }
}
