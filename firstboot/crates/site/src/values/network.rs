//! IPv4 addresses and networks, and their validators.

use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::Ipv4Net;
use serde::{Serialize, Serializer};

use super::{Validated, parse_digits};

/// The prefix lengths that a site may use.
pub(crate) const PREFIX_LENGTHS: RangeInclusive<u8> = 8..=30;

/// An IPv4 network such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// The network address, whose host bits are zero.
    pub base: Ipv4Addr,
    pub prefix: u8,
}

impl Network {
    /// The LAN of the standard address plan (docs/dev/facts.md 12).
    pub const DEFAULT_LAN: Self = Self {
        base: Ipv4Addr::new(10, 0, 0, 0),
        prefix: 8,
    };

    /// The network with this prefix length in which `address` lies.
    pub fn containing(address: Ipv4Addr, prefix: u8) -> Self {
        let base = Ipv4Net::new_assert(address, prefix.min(32)).network();
        Self { base, prefix }
    }

    pub(crate) fn to_ipnet(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.base, self.prefix.min(32))
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(other.base) || other.contains(self.base)
    }

    pub fn mask(&self) -> Ipv4Addr {
        self.to_ipnet().netmask()
    }

    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.to_ipnet().contains(&address)
    }

    /// Whether a host can have `address`: it is inside, and neither the first nor the last address.
    pub fn has_host_address(&self, address: Ipv4Addr) -> bool {
        self.contains(address) && address != self.base && address != self.to_ipnet().broadcast()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.base, self.prefix)
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

/// A host's address with its network, such as `192.168.56.101/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub address: Ipv4Addr,
    pub network: Network,
}

impl Serialize for InterfaceAddress {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&format!("{}/{}", self.address, self.network.prefix))
    }
}

/// 0/8 and 127/8 mean the host itself. From 224/4 on, addresses are multicast or reserved.
fn is_unicast(address: Ipv4Addr) -> bool {
    !matches!(address.octets()[0], 0 | 127 | 224..)
}

/// Guesses the address in a text with a prefix, spaces or leading zeros.
fn guess_address(text: &str) -> Option<Ipv4Addr> {
    let numbers = text.split('/').next()?.trim().split('.').map(parse_digits);
    let numbers: Vec<u8> = numbers.collect::<Option<_>>()?;
    <[u8; 4]>::try_from(numbers).ok().map(Ipv4Addr::from)
}

/// Parses a prefix length, which may also be written as a mask.
fn parse_prefix(text: &str) -> Option<u8> {
    let length =
        parse_digits(text).or_else(|| ipnet::ipv4_mask_to_prefix(text.parse().ok()?).ok())?;
    PREFIX_LENGTHS.contains(&length).then_some(length)
}

/// A host's IPv4 address.
pub fn address(text: &str) -> Validated<Ipv4Addr> {
    let Ok(address) = text.parse() else {
        return Err(match guess_address(text) {
            Some(address) => format!("the address alone: {address}"),
            None => "an IPv4 address such as 10.0.0.254".into(),
        });
    };

    if !is_unicast(address) {
        return Err("an address by which other hosts reach it, such as 10.0.0.254: not of 0/8, 127/8 or from 224/4 on".into());
    }
    Ok(address)
}

/// An IPv4 network whose host bits are zero.
pub fn network(text: &str) -> Validated<Network> {
    let wanted = || "an IPv4 network such as 10.0.0.0/8, with a prefix from 8 to 30".to_owned();
    let (base, length) = text.split_once('/').ok_or_else(wanted)?;
    let base: Ipv4Addr = base.parse().map_err(|_| wanted())?;
    let prefix = parse_prefix(length).ok_or_else(wanted)?;
    if !is_unicast(base) {
        return Err(
            "a network of hosts such as 10.0.0.0/8: not of 0/8, 127/8 or from 224/4 on".into(),
        );
    }

    let network = Network::containing(base, prefix);
    if network.base != base {
        return Err(format!("the network's first address: {network}"));
    }
    Ok(network)
}

/// The clients that may use a service: a network, or a single host with or without `/32`.
pub fn client_network(text: &str) -> Validated<Network> {
    if let Ok(host) = address(text.strip_suffix("/32").unwrap_or(text)) {
        return Ok(Network::containing(host, 32));
    }
    if !text.contains('/') {
        return Err(
            "an IPv4 network such as 192.168.56.0/24, or one address such as 192.168.56.7".into(),
        );
    }
    network(text)
}

/// A host's address with its prefix length.
pub fn interface(text: &str) -> Validated<InterfaceAddress> {
    let wanted = || "an address with its prefix, such as 192.168.56.101/24".to_owned();
    let (host, length) = text.split_once('/').ok_or_else(|| match address(text) {
        Ok(host) => format!("an address with its prefix, such as {host}/24"),
        Err(_) => wanted(),
    })?;
    host.parse::<Ipv4Addr>().map_err(|_| wanted())?;
    let prefix = parse_prefix(length).ok_or_else(wanted)?;
    let address = address(host)?;

    let network = Network::containing(address, prefix);
    if !network.has_host_address(address) {
        return Err(format!(
            "the address of one host with its prefix: {address} means the whole network"
        ));
    }
    Ok(InterfaceAddress { address, network })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn parsers_agree_with_bit_arithmetic(bits in 0x0100_0000_u32..0x7f00_0000, prefix in 8_u8..=30) {
            let mask = u32::MAX << (32 - prefix);
            let host = Ipv4Addr::from(bits);
            let base = Ipv4Addr::from(bits & mask);
            let last = Ipv4Addr::from(bits | !mask);
            let expected = Network { base, prefix };

            for length in [prefix.to_string(), Ipv4Addr::from(mask).to_string()] {
                prop_assert_eq!(network(&format!("{base}/{length}")), Ok(expected));
                for candidate in [host, base, last] {
                    let text = format!("{candidate}/{length}");
                    let is_host = candidate != base && candidate != last;
                    prop_assert_eq!(network(&text).is_ok(), candidate == base);
                    let parsed = interface(&text).ok().map(|parsed| parsed.network);
                    prop_assert_eq!(parsed, is_host.then_some(expected));
                }
            }
        }

        #[test]
        fn whatever_is_accepted_round_trips(text in "[+ ]?[0-9]{1,3}(\\.0{1,2}){2,4}/[+0]?[0-9]{0,2}") {
            if let Ok(parsed) = network(&text) {
                prop_assert!(PREFIX_LENGTHS.contains(&parsed.prefix));
                prop_assert_eq!(network(&parsed.to_string()), Ok(parsed));
            }
        }
    }
}
