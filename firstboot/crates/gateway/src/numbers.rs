//! The numbering scheme that ties a guest's id to its LAN address and its WAN ports.
//!
//! The VMID `NCDD` has the address `10.N.C.D`, and the block of a hundred ports `CDDxx` on the WAN
//! address with index N. N is 0 to 250 and omitted if 0, C is 1 to 5, and D is 1 to 99.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

pub(crate) const MAX_GUEST_INDEX: u8 = 250;

/// The first port of the block that is forwarded to the Master's VIP.
pub const MASTER_PORT_BLOCK: u16 = 60_000;

/// The HTTPS port of the admin page. The original module has Zentyal's interface there.
pub const ADMIN_PAGE_PORT: u16 = 64_443;

/// Where the admin page listens for the proxy, which does its TLS.
pub const ADMIN_PAGE_BACKEND: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 7792);

/// The last position in row 0 that has a block: Zentyal uses the ports from 64400 on.
const LAST_OF_ROW_ZERO: u8 = 43;

/// The SSH port of a Zentyal 3 that has the CIAS module.
const ZENTYAL_SSH_PORT: u16 = 6422;

/// A guest id that fits the scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vmid {
    index: u8,
    row: u8,
    position: u8,
}

impl Vmid {
    /// Describes a valid id, for error messages.
    pub const WANTED: &str = "a VMID such as 101 or 10501: an index up to 250 or none, a digit from 1 to 5, and 01 to 99";

    fn from_parts(index: u8, row: u8, position: u8) -> Option<Self> {
        (index <= MAX_GUEST_INDEX && has_block(row, position)).then_some(Self {
            index,
            row,
            position,
        })
    }

    pub fn new(number: u32) -> Option<Self> {
        let part = |part: u32| u8::try_from(part).ok();
        Self::from_parts(
            part(number / 1000)?,
            part(number / 100 % 10)?,
            part(number % 100)?,
        )
    }

    /// The guest with this address.
    pub(crate) fn from_address(address: Ipv4Addr) -> Option<Self> {
        let [10, index, row, position] = address.octets() else {
            return None;
        };
        Self::from_parts(index, row, position)
    }

    /// The guest of this index in whose block `port` lies.
    pub(crate) fn from_port(index: u8, port: u16) -> Option<Self> {
        Self::new(u32::from(index) * 1000 + u32::from(port / 100))
    }

    pub fn number(self) -> u32 {
        u32::from(self.index) * 1000 + u32::from(self.row) * 100 + u32::from(self.position)
    }

    /// The index, which selects the WAN address.
    pub fn index(self) -> u8 {
        self.index
    }

    /// The LAN address.
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, self.index, self.row, self.position)
    }
}

impl fmt::Display for Vmid {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(out)
    }
}

fn has_block(row: u8, position: u8) -> bool {
    (1..=5).contains(&row) && (1..=99).contains(&position)
}

/// The first of the hundred ports of the guest or NAS at `address`.
pub fn port_block(address: Ipv4Addr) -> Option<u16> {
    let [_, _, row, position] = address.octets();
    has_block(row, position).then(|| u16::from(row) * 10_000 + u16::from(position) * 100)
}

/// As [`port_block`], for a node. The blocks of row 0, the founder's row, follow the Master's
/// block.
pub fn node_port_block(address: Ipv4Addr) -> Option<u16> {
    match address.octets() {
        [_, _, 0, position @ 1..=LAST_OF_ROW_ZERO] => {
            Some(MASTER_PORT_BLOCK + u16::from(position) * 100)
        }
        _ => port_block(address),
    }
}

/// Whether this port is reserved on every WAN address, for the gateway, the Master or row 0.
pub(crate) fn is_reserved(port: u16) -> bool {
    !(1024..MASTER_PORT_BLOCK).contains(&port) || port == ZENTYAL_SSH_PORT
}

/// Whether the proxy may listen on this port: it is below all blocks, and not that of SSH or DNS.
pub(crate) fn suits_proxy(port: u16) -> bool {
    port <= 10_099 && ![22, 53].contains(&port)
}

/// Whether none of these ports is reserved or lies in a block.
pub(crate) fn is_free_range(first: u16, last: u16) -> bool {
    let has_free_ends = !is_reserved(first) && !is_reserved(last);
    let is_in_block = |hundred: u16| Vmid::from_port(0, hundred * 100).is_some();
    has_free_ends
        && !(first..=last).contains(&ZENTYAL_SSH_PORT)
        && !(first / 100..=last / 100).any(is_in_block)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_documented_examples_hold() {
        for (number, address, first) in [
            (101, "10.0.1.1", 10_100),
            (199, "10.0.1.99", 19_900),
            (205, "10.0.2.5", 20_500),
            (599, "10.0.5.99", 59_900),
            (1101, "10.1.1.1", 10_100),
            (10_501, "10.10.5.1", 50_100),
            (250_599, "10.250.5.99", 59_900),
        ] {
            let found = Vmid::new(number).unwrap().address();
            assert_eq!(
                (found, port_block(found)),
                (address.parse().unwrap(), Some(first)),
                "{number}"
            );
        }
        for number in [
            0,
            99,
            100,
            200,
            500,
            600,
            999,
            1000,
            1100,
            251_101,
            256_101,
            u32::MAX,
        ] {
            assert_eq!(Vmid::new(number), None, "{number}");
        }
    }

    #[test]
    fn ids_addresses_and_port_blocks_map_one_to_one() {
        let mut blocks = BTreeSet::new();
        for (number, vmid) in (0..300_000).filter_map(|number| Some((number, Vmid::new(number)?))) {
            let first = port_block(vmid.address()).unwrap();
            assert_eq!(
                (vmid.number(), Vmid::from_address(vmid.address())),
                (number, Some(vmid))
            );
            for port in [first, first + 99] {
                assert!(
                    Vmid::from_port(vmid.index(), port) == Some(vmid) && !is_reserved(port),
                    "{number}"
                );
            }
            assert!(blocks.insert((vmid.index(), first)), "{number}");
        }
        assert_eq!(blocks.len(), 124_245);
    }

    #[test]
    fn only_nodes_have_blocks_in_row_zero() {
        for (address, of_node, of_other) in [
            ("10.254.0.1", Some(60_100), None),
            ("10.254.0.43", Some(64_300), None),
            ("10.254.0.44", None, None),
            ("10.254.1.2", Some(10_200), Some(10_200)),
            ("10.254.1.100", None, None),
            ("10.254.6.1", None, None),
        ] {
            let address = address.parse().unwrap();
            assert_eq!(
                (
                    node_port_block(address),
                    port_block(address),
                    Vmid::from_address(address)
                ),
                (of_node, of_other, None)
            );
        }
    }
}
