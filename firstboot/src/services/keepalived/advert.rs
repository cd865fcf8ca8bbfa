//! Recognizes VRRP messages of others that use this site's virtual router id. Pure functions.
//!
//! Each of them makes keepalived 1.2.2 wait anew for a Master, even with a wrong password, so that the site
//! stays without one (docs/facts.md 17).

use std::net::Ipv4Addr;

use anyhow::Result;

use super::conf::vrid;
use crate::site::Site;

/// VRRP's protocol number in IPv4.
pub const PROTOCOL: u32 = 112;

/// The multicast address of all messages.
pub const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);

/// The length of a message without addresses and password.
const HEAD: usize = 8;

/// The length of a password, which is padded with zeros.
const PASSWORD: usize = 8;

/// What is known of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advert {
    /// Who sent it.
    pub source: Ipv4Addr,
    /// Its virtual router id.
    vrid: u8,
    /// Its password, if it was sent in the clear.
    password: Option<[u8; PASSWORD]>,
}

impl Advert {
    /// Reads an IPv4 packet with its header; nothing if it is no complete VRRP message.
    pub fn read(packet: &[u8]) -> Option<Self> {
        let head = usize::from(packet.first()? & 0x0f) * 4;
        let source = <[u8; 4]>::try_from(packet.get(12..16)?).ok()?;
        let message = packet
            .get(head..)
            .filter(|message| head >= 20 && message.len() >= HEAD)?;
        let is_clear = message[0] == 0x21 && message[4] == 1;
        let at = HEAD + 4 * usize::from(message[3]);
        let password = message.get(at..at + PASSWORD).filter(|_| is_clear);
        Some(Self {
            source: source.into(),
            vrid: message[1],
            password: password.and_then(|bytes| bytes.try_into().ok()),
        })
    }
}

/// What identifies a site's own messages.
#[derive(Clone, Debug)]
pub struct Own {
    site: Site,
    vrid: u8,
    password: [u8; PASSWORD],
}

impl Own {
    /// Of this site.
    pub fn of(site: &Site) -> Result<Self> {
        let mut password = [0; PASSWORD];
        for (to, from) in password.iter_mut().zip(site.secrets.vrrp_password.bytes()) {
            *to = from;
        }
        Ok(Self {
            site: site.clone(),
            vrid: vrid(site)?,
            password,
        })
    }

    /// A warning about a message that has this site's virtual router id but does not come from this site.
    pub fn foreign(&self, advert: &Advert) -> Option<String> {
        if advert.vrid != self.vrid {
            return None;
        }
        let site = &self.site;
        let fixed = site
            .nodes
            .machine
            .iter()
            .filter_map(|machine| site.entry_place(machine));
        let is_node = advert.source == site.network.founder
            || site.in_pool(advert.source)
            || fixed
                .into_iter()
                .any(|place| place.address == advert.source);
        let what = match (is_node, advert.password == Some(self.password)) {
            (true, true) => return None,
            (_, false) => "another password",
            (false, true) => "this site's password, and is no address of its nodes",
        };
        Some(format!(
            "{} sends VRRP messages with this site's number {} and {what}, which can keep this site without a Master",
            advert.source, self.vrid
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::testing::example_with;

    const NUMBER: u8 = 51;

    /// As keepalived sends it: one address, priority 50.
    fn packet(source: [u8; 4], version: u8, vrid: u8, password: &[u8]) -> Vec<u8> {
        let mut ip = vec![0x45, 0xc0, 0, 40, 0, 1, 0, 0, 255, 112, 0, 0];
        ip.extend(source);
        ip.extend(GROUP.octets());
        ip.extend([version << 4 | 1, vrid, 50, 1, 1, 1, 0, 0, 10, 254, 0, 254]);
        ip.extend(password);
        ip
    }

    #[test]
    fn what_has_our_number_is_foreign_unless_address_and_password_are_ours() {
        let more = "[network]\nvrid = 51\n[[nodes.machine]]\nserial = \"B\"\nposition = \"99-1\"\n";
        let site = example_with(more);
        let own = Own::of(&site).unwrap();
        let ours = own.password;
        let [founder, node, fixed, other] = [
            [10, 254, 0, 1],
            [10, 254, 1, 7],
            [10, 254, 99, 1],
            [192, 168, 7, 9],
        ];
        for (source, version, vrid, password, wanted) in [
            (founder, 2, NUMBER, &ours[..], None),
            (node, 2, NUMBER, &ours, None),
            (fixed, 2, NUMBER, &ours, None),
            (other, 2, NUMBER + 1, b"someelse", None),
            (
                node,
                2,
                NUMBER,
                b"someelse",
                Some(
                    "10.254.1.7 sends VRRP messages with this site's number 51 and another password",
                ),
            ),
            (node, 2, NUMBER, b"", Some("another password")),
            (other, 3, NUMBER, &ours, Some("another password")),
            (other, 2, NUMBER, &ours, Some("is no address of its nodes")),
        ] {
            let advert = Advert::read(&packet(source, version, vrid, password)).unwrap();
            let found = own.foreign(&advert);
            let fits = match (&found, wanted) {
                (Some(found), Some(wanted)) => found.contains(wanted),
                (found, wanted) => found.is_none() && wanted.is_none(),
            };
            assert!(
                fits,
                "{source:?} {vrid}: found {found:?}, wanted {wanted:?}"
            );
        }
    }

    #[test]
    fn what_is_cut_off_is_no_message() {
        let whole = packet([10, 254, 0, 1], 2, NUMBER, b"password");
        for length in 0..28 {
            assert_eq!(Advert::read(&whole[..length]), None, "{length}");
        }
        // A message without a password counts as one with a wrong password.
        for length in 28..whole.len() {
            assert_eq!(
                Advert::read(&whole[..length]).unwrap().password,
                None,
                "{length}"
            );
        }
        assert_eq!(
            Advert::read(&whole).unwrap().password.as_ref(),
            Some(b"password")
        );
        let mut short_head = whole;
        short_head[0] = 0x41;
        assert_eq!(Advert::read(&short_head), None);
    }
}
