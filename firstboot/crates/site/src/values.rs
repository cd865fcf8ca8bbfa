//! Judges single values of a site file: each function returns the value, or what would have been right.

mod disk;
mod hash;
mod ups;

use std::net::Ipv4Addr;

use serde::{Serialize, Serializer};

pub use disk::{disk, installable, vendor_takes, whole_serial, world_wide_name};
pub use hash::password_hash;
pub use ups::ups_name;

use super::address::is_placeholder;
use super::shown::visible;

type Judged<T> = Result<T, String>;

/// An IPv4 network such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// The first address.
    pub base: Ipv4Addr,
    /// The length of the prefix in bits, 8 to 30.
    pub prefix: u8,
}

impl Network {
    /// The segment of the plan, 10.0.0.0/8 (docs/facts.md 12).
    pub const LAN: Self = Self {
        base: Ipv4Addr::new(10, 0, 0, 0),
        prefix: 8,
    };

    /// Have both networks an address in common?
    pub fn overlaps(&self, other: &Self) -> bool {
        let mask = u32::from(self.mask()) & u32::from(other.mask());
        u32::from(self.base) & mask == u32::from(other.base) & mask
    }

    /// The mask, as `255.0.0.0`.
    pub fn mask(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::MAX << (32 - u32::from(self.prefix)))
    }

    /// Does `address` lie in this network?
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        u32::from(address) & u32::from(self.mask()) == u32::from(self.base)
    }

    /// Can `address` be given to a host of this network?
    pub fn holds(&self, address: Ipv4Addr) -> bool {
        let last = Ipv4Addr::from(u32::from(self.base) | !u32::from(self.mask()));
        self.contains(address) && address != self.base && address != last
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&format!("{}/{}", self.base, self.prefix))
    }
}

/// An address with the network in which it lies, such as `192.168.56.101/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interface {
    /// The host's own address.
    pub address: Ipv4Addr,
    /// Its network.
    pub network: Network,
}

impl Serialize for Interface {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&format!("{}/{}", self.address, self.network.prefix))
    }
}

/// A number of digits alone: Rust's own parser takes a sign too.
fn digits<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse()
        .ok()
        .filter(|_| text.chars().all(|c| c.is_ascii_digit()))
}

/// Visible text on one line, without blanks at its ends, with which it would match nothing.
pub fn line(text: &str) -> Judged<String> {
    let good = !text.is_empty() && text.trim() == text && visible(text) == text;
    good.then(|| text.to_owned())
        .ok_or_else(|| "text on one line, without blanks at its ends".into())
}

/// The serial number of a server; [`own_serial`] refuses those that many servers share.
pub fn serial(text: &str) -> Judged<String> {
    if text.trim().is_empty() {
        own_serial(text).map(ToOwned::to_owned)
    } else {
        line(text)
    }
}

/// A serial number of one server: not a placeholder that the firmware writes.
pub fn own_serial(text: &str) -> Judged<&str> {
    (!is_placeholder(text)).then_some(text).ok_or_else(|| {
        "a serial number that one server alone has, and firmware writes this where it knows none: name the server by a MAC address instead, as \
         mac = \"52:54:00:12:34:56\""
            .into()
    })
}

/// Can a host have this address? 0/8 and 127/8 mean the host itself; from 224/4 on, an address means many
/// hosts or none.
fn of_a_host(address: Ipv4Addr) -> bool {
    !matches!(address.octets()[0], 0 | 127 | 224..)
}

/// The address in a text with a prefix, blanks or leading zeroes, to suggest it alone.
fn address_in(text: &str) -> Option<Ipv4Addr> {
    let numbers = text.split('/').next()?.trim().split('.').map(digits);
    let numbers: Vec<u8> = numbers.collect::<Option<_>>()?;
    <[u8; 4]>::try_from(numbers).ok().map(Ipv4Addr::from)
}

/// An IPv4 address of a host.
pub fn address(text: &str) -> Judged<Ipv4Addr> {
    let address: Ipv4Addr = text.parse().map_err(|_| match address_in(text) {
        Some(address) => format!("the address alone: {address}"),
        None => "an IPv4 address such as 10.0.0.254".into(),
    })?;
    of_a_host(address).then_some(address).ok_or_else(|| {
        "an address by which other hosts reach it, such as 10.0.0.254: not of 0/8, 127/8 or from 224/4 on"
            .into()
    })
}

/// The length of a prefix from 8 to 30, which may be written as its mask.
fn prefix(text: &str) -> Option<u8> {
    let of_mask = |mask: Ipv4Addr| {
        let length = u32::from(mask).leading_ones();
        (u32::from(mask).count_ones() == length).then_some(length)
    };
    let length = digits(text).or_else(|| of_mask(text.parse().ok()?))?;
    u8::try_from(length)
        .ok()
        .filter(|length| (8..=30).contains(length))
}

/// An IPv4 network whose host bits are zero.
pub fn network(text: &str) -> Judged<Network> {
    let wanted = || "an IPv4 network such as 10.0.0.0/8, with a prefix from 8 to 30".to_owned();
    let (base, length) = text.split_once('/').ok_or_else(wanted)?;
    let base: Ipv4Addr = base.parse().map_err(|_| wanted())?;
    let prefix = prefix(length).ok_or_else(wanted)?;
    let network = Network { base, prefix };
    if !of_a_host(base) {
        return Err(
            "a network of hosts such as 10.0.0.0/8: not of 0/8, 127/8 or from 224/4 on".into(),
        );
    }
    let first = Ipv4Addr::from(u32::from(base) & u32::from(network.mask()));
    if first == base {
        Ok(network)
    } else {
        Err(format!("the network's first address: {first}/{prefix}"))
    }
}

/// A host's address with the length of its network's prefix.
pub fn interface(text: &str) -> Judged<Interface> {
    let wanted = || "an address with its prefix, such as 192.168.56.101/24".to_owned();
    let (host, length) = text.split_once('/').ok_or_else(|| match address(text) {
        Ok(host) => format!("an address with its prefix, such as {host}/24"),
        Err(_) => wanted(),
    })?;
    host.parse::<Ipv4Addr>().map_err(|_| wanted())?;
    let prefix = prefix(length).ok_or_else(wanted)?;
    let address = address(host)?;
    let mask = Network {
        base: address,
        prefix,
    }
    .mask();
    let network = Network {
        base: Ipv4Addr::from(u32::from(address) & u32::from(mask)),
        prefix,
    };
    network
        .holds(address)
        .then_some(Interface { address, network })
        .ok_or_else(|| {
            format!("the address of one host with its prefix: {address} means the whole network")
        })
}

/// The name of a file, without a folder.
pub fn file_name(text: &str) -> Judged<String> {
    let good = (1..=255).contains(&text.len())
        && !text.contains('/')
        && !text.chars().any(char::is_control)
        && text != "."
        && text != "..";
    good.then(|| text.to_owned())
        .ok_or_else(|| "the name of a file, without a folder".into())
}

/// A host by address or by name.
pub fn host(text: &str) -> Judged<String> {
    if text.parse::<Ipv4Addr>().is_ok() {
        return address(text).map(|_| text.to_owned());
    }
    dotted(&text.to_ascii_lowercase())
        .map_err(|_| "an IPv4 address or a host name such as mail.example.com".into())
}

/// A user of a mail relay. It has no colon, because one ends the user in postfix's table of passwords.
pub fn relay_user(text: &str) -> Judged<String> {
    let good =
        (1..=128).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic() && c != ':');
    good.then(|| text.to_owned()).ok_or_else(|| {
        "a user such as cias@example.com: at most 128 ASCII characters without blanks and colons".into()
    })
}

/// The password of that user.
pub fn relay_password(text: &str) -> Judged<String> {
    let good = (1..=128).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic());
    good.then(|| text.to_owned()).ok_or_else(|| {
        "the password of notify.relay_user: at most 128 ASCII characters without blanks".into()
    })
}

/// A URL that a POST can go to.
pub fn url(text: &str) -> Judged<String> {
    let rest = ["http://", "https://"]
        .iter()
        .find_map(|scheme| text.strip_prefix(scheme));
    let good = rest.is_some_and(|rest| {
        rest.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_graphic())
    });
    good.then(|| text.to_owned())
        .ok_or_else(|| "a URL such as https://alarm.example.com/cias".into())
}

/// Serialises a URL as [`host_of`] shows it.
pub(super) fn serialize_host<'u, S: Serializer>(
    url: impl Into<Option<&'u String>>,
    out: S,
) -> Result<S::Ok, S::Error> {
    url.into().map(|url| host_of(url)).serialize(out)
}

/// A URL without its path, user and password, any of which may be secret.
pub fn host_of(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    format!(
        "{scheme}://{}/...",
        host.rsplit('@').next().unwrap_or_default()
    )
}

/// A time as `vzdump.cron` writes it: PVE 3.2 knows jobs of this form only (docs/facts.md 12).
pub fn schedule(text: &str) -> Judged<String> {
    let number = |field: &str, last: u8| digits::<u8>(field).is_some_and(|number| number <= last);
    let day = |field: &str| {
        field.len() == 1 && digits::<u8>(field).is_some_and(|day| (1..=7).contains(&day))
    };
    let good = match text.split(' ').collect::<Vec<_>>()[..] {
        [minute, hour, "*", "*", days] => {
            number(minute, 59) && number(hour, 23) && (days == "*" || days.split(',').all(day))
        }
        _ => false,
    };
    good.then(|| text.to_owned()).ok_or_else(|| {
        "MINUTE HOUR * * DAYS, with days from 1 (Monday) to 7 or *, such as 0 2 * * 7".into()
    })
}

/// `FIRST..LAST` between `least` and 254.
pub fn range(least: u8) -> impl Fn(&str) -> Judged<(u8, u8)> {
    move |text| {
        let parsed = text
            .split_once("..")
            .and_then(|(a, b)| Some((digits(a)?, digits(b)?)));
        parsed
            .filter(|(first, last)| (least..=254).contains(first) && (*first..=254).contains(last))
            .ok_or_else(|| format!("FIRST..LAST between {least} and 254, such as 1..5"))
    }
}

/// How names are made from rack, row and position.
pub fn name_pattern(text: &str) -> Judged<String> {
    let rendered = text
        .replace("{rack}", "a")
        .replace("{row}", "1")
        .replace("{pos}", "1");
    let whole = text.contains("{row}") && text.contains("{pos}");
    (whole && label(&rendered).is_ok())
        .then(|| text.to_owned())
        .ok_or_else(|| {
            "letters, digits and hyphens with {row}, {pos} and, if wanted, {rack}".into()
        })
}

/// One label of a host name: letters, digits, inner hyphens, at most 63 (docs/facts.md 9).
pub fn label(text: &str) -> Judged<String> {
    let good = (1..=63).contains(&text.len())
        && text
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    good.then(|| text.to_owned())
        .ok_or_else(|| "lower-case letters (a to z), digits and inner hyphens, at most 63".into())
}

/// The domain of the nodes, given back in lower case. The vendor's installer refuses a node whose whole name
/// matches `.domain.tld$`, an expression in which each dot stands for any character, so that `mydomain.tld`
/// is refused too (docs/facts.md 3.2).
pub fn domain(text: &str) -> Judged<String> {
    let text = &text.to_ascii_lowercase();
    let before_tld = text
        .strip_suffix("tld")
        .map(str::as_bytes)
        .and_then(<[u8]>::split_last);
    if before_tld.is_some_and(|(_, rest)| rest.ends_with(b"domain")) {
        return Err(
            "a domain of your own: the vendor's installer refuses domain.tld and all that end like it".into(),
        );
    }
    dotted(text)
}

/// The name of a domain, or of a host in one: labels with dots between them.
pub fn dotted(text: &str) -> Judged<String> {
    // What ends with a number is an IP address, or meant to be one.
    let number = |part: &str| part.chars().all(|c| c.is_ascii_digit());
    let good = text.len() <= 190
        && text.split('.').all(|part| label(part).is_ok())
        && text.rsplit_once('.').is_some_and(|(_, last)| !number(last));
    good.then(|| text.to_owned()).ok_or_else(|| {
        let has_others = text.chars().any(|c| c.is_alphabetic() && !c.is_ascii());
        let others = if has_others {
            ": give the form with xn-- of one with other letters than a to z"
        } else {
            ""
        };
        format!("a domain such as example.com{others}")
    })
}

/// A mail address that the vendor's installer takes too (docs/facts.md 3.2).
pub fn mail(text: &str) -> Judged<String> {
    let legal = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    let good = text.split_once('@').is_some_and(|(user, host)| {
        !user.is_empty() && user.chars().all(legal) && dotted(&host.to_ascii_lowercase()).is_ok()
    });
    good.then(|| text.to_owned())
        .ok_or_else(|| "a mail address such as admin@example.com".into())
}

/// A time zone as `Europe/Berlin`.
pub fn timezone(text: &str) -> Judged<String> {
    let word = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_+-".contains(c))
    };
    let good = text.split('/').count() >= 2 && text.split('/').all(word);
    good.then(|| text.to_owned())
        .ok_or_else(|| "a time zone such as Europe/Berlin or Etc/UTC".into())
}

/// A country by its two-letter code, given back in lower case, as the image's country.dat has it.
pub fn country(text: &str) -> Judged<String> {
    let good = text.len() == 2 && text.chars().all(|c| c.is_ascii_alphabetic());
    good.then(|| text.to_ascii_lowercase())
        .ok_or_else(|| "a two-letter country code such as de".into())
}

/// A keyboard by its id in the image's country.dat.
pub fn keyboard(text: &str) -> Judged<String> {
    let good = !text.is_empty()
        && text.len() <= 8
        && text.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    good.then(|| text.to_owned())
        .ok_or_else(|| "a keyboard id such as en-us or de".into())
}

/// A MAC address of one station, with colons, dashes, dots or nothing between its digits: given back with
/// colons, in lower case.
pub fn mac(text: &str) -> Judged<String> {
    let groups: Vec<&str> = text.split([':', '-', '.']).collect();
    let is_usual = [(6, 2), (3, 4), (1, 12)].iter().any(|(count, length)| {
        groups.len() == *count && groups.iter().all(|group| group.len() == *length)
    });
    let digits = groups.concat().to_ascii_lowercase();
    // An odd first octet marks a group address.
    let good = is_usual
        && digits.chars().all(|c| c.is_ascii_hexdigit())
        && digits.chars().any(|c| c != '0')
        && "02468ace".contains(&digits[1..2]);
    let octets = || {
        (0..12)
            .step_by(2)
            .map(|at| &digits[at..at + 2])
            .collect::<Vec<_>>()
            .join(":")
    };
    good.then(octets)
        .ok_or_else(|| "a MAC address of one station, such as 52:54:00:12:34:56".into())
}

/// 32 bytes as 64 hexadecimal digits.
pub fn key(text: &str) -> Judged<String> {
    let good =
        text.len() == 64 && text.chars().all(|c| c.is_ascii_hexdigit()) && text != "0".repeat(64);
    good.then(|| text.to_owned())
        .ok_or_else(|| "64 hexadecimal digits, as `cias-builder init` makes them".into())
}

/// A VRRP password: keepalived uses eight characters and drops the rest.
pub fn vrrp_password(text: &str) -> Judged<String> {
    let good = text.len() == 8 && text.chars().all(|c| c.is_ascii_alphanumeric());
    good.then(|| text.to_owned())
        .ok_or_else(|| "eight letters or digits".into())
}

/// The name of a cluster: at most 15 characters (cman).
pub fn cluster_name(text: &str) -> Judged<String> {
    let good = (1..=15).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    good.then(|| text.to_owned())
        .ok_or_else(|| "letters (a to z), digits and inner hyphens, at most 15".into())
}

/// `ROW-POS`, rows from 0 and positions from 1 to 254: where a node stands and which address it gets.
pub fn position(text: &str) -> Judged<(u8, u8)> {
    let parsed = text
        .split_once('-')
        .and_then(|(row, pos)| Some((digits(row)?, digits(pos)?)));
    parsed
        .filter(|(row, pos)| *row < 255 && (1..255).contains(pos))
        .ok_or_else(|| "ROW-POSITION, such as 1-7".into())
}

/// One word out of `words`.
pub fn word(words: &'static [&'static str]) -> impl Fn(&str) -> Judged<String> {
    move |text| {
        if words.contains(&text) {
            Ok(text.to_owned())
        } else {
            Err(format!("one of: {}", words.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests;
