//! Validators for single values. Each returns the value, or a description of what is wanted
//! instead.

mod disk;
mod hash;
mod names;
mod network;
mod schedule;

use std::net::Ipv4Addr;

use cias_host::hex;
use cias_host::mac::Mac;
pub(crate) use disk::disk_selector;
pub use disk::{
    auto_installer_accepts, disk_path, installable_disk, installer_accepts, is_disk_pattern,
    literal_serial, world_wide_name, wwn_digits,
};
pub use hash::{YESCRYPT_PREFIX, password_hash, root_password_hash};
pub(crate) use names::expand_name_pattern;
pub use names::{host_label, name_pattern, node_name};
pub(crate) use network::PREFIX_LENGTHS;
pub use network::{InterfaceAddress, Network, address, client_network, interface, network};
pub use schedule::{ScheduleFields, is_cron_schedule, schedule};
use serde::{Serialize, Serializer};

use super::address::is_placeholder;
use super::shown::escape_invisible;
use super::tables::UTC;

/// A valid value, or the "wanted" part of a finding.
pub type Validated<T> = Result<T, String>;

/// Returns `value` if `is_valid`, and otherwise the error `wanted`.
pub fn accept_if(is_valid: bool, value: &str, wanted: &str) -> Validated<String> {
    if is_valid {
        Ok(value.to_owned())
    } else {
        Err(wanted.to_owned())
    }
}

/// Whether `text` has only ASCII letters, digits and the characters of `punctuation`.
pub fn is_made_of(text: &str, punctuation: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// As [`is_made_of`], without capital letters.
pub fn is_lower_case_of(text: &str, punctuation: &str) -> bool {
    is_made_of(text, punctuation) && !text.contains(|c: char| c.is_ascii_uppercase())
}

/// Parses a number made of digits only. Rust's own parser also accepts a sign.
pub fn parse_digits<T: std::str::FromStr>(text: &str) -> Option<T> {
    if text.chars().all(|c| c.is_ascii_digit()) {
        text.parse().ok()
    } else {
        None
    }
}

/// Whether Proxmox VE takes `text` as the name of a storage, user, role or token.
pub(crate) fn is_proxmox_id(text: &str) -> bool {
    (2..=60).contains(&text.len())
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && is_made_of(text, "-._")
}

/// Visible text on one line. Surrounding spaces are refused, because the value would never match.
pub fn single_line(text: &str) -> Validated<String> {
    let is_valid = !text.is_empty() && text.trim() == text && escape_invisible(text) == text;
    accept_if(
        is_valid,
        text,
        "text on one line, without blanks at its ends",
    )
}

/// The serial number of a server; [`unique_serial`] refuses those that many servers share.
pub fn serial(text: &str) -> Validated<String> {
    if text.trim().is_empty() {
        unique_serial(text).map(ToOwned::to_owned)
    } else {
        single_line(text)
    }
}

/// A serial number that is not a firmware placeholder.
pub(crate) fn unique_serial(text: &str) -> Validated<&str> {
    if !is_placeholder(text) {
        return Ok(text);
    }
    Err(
        "a serial number that one server alone has, and firmware writes this where it knows none: name the server by a MAC address instead, as \
         mac = \"52:54:00:12:34:56\""
.into())
}

/// A file name without a directory.
pub fn file_name(text: &str) -> Validated<String> {
    let is_valid = (1..=255).contains(&text.len())
        && !text.contains('/')
        && !text.chars().any(char::is_control)
        && text != "."
        && text != "..";
    accept_if(is_valid, text, "the name of a file, without a directory")
}

/// A host by address or by name.
pub fn host(text: &str) -> Validated<String> {
    if text.parse::<Ipv4Addr>().is_ok() {
        return address(text).map(|_| text.to_owned());
    }
    dotted_name(&text.to_ascii_lowercase())
        .map_err(|_| "an IPv4 address or a host name such as mail.example.com".into())
}

/// A [`host`], or a single label such as `nas`, which the nodes look up in their own domain.
pub fn host_or_label(text: &str) -> Validated<String> {
    single_label(text).map_or_else(|| host(text), Ok)
}

/// `text` in lower case, if it is one label and not a number.
fn single_label(text: &str) -> Option<String> {
    let label = host_label(text).ok()?;
    label
        .contains(|c: char| !c.is_ascii_digit())
        .then_some(label)
}

/// A mail relay's user name. A colon would end the name in postfix's password table.
pub(crate) fn relay_user(text: &str) -> Validated<String> {
    let is_valid =
        (1..=128).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic() && c != ':');
    accept_if(
        is_valid,
        text,
        "a user such as cias@example.com: at most 128 ASCII characters without blanks and colons",
    )
}

pub(crate) fn relay_password(text: &str) -> Validated<String> {
    let is_valid = (1..=128).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic());
    accept_if(
        is_valid,
        text,
        "the password of notify.relay_user: at most 128 ASCII characters without blanks",
    )
}

/// The SHA-256 fingerprint of a certificate, in capitals.
pub fn certificate_fingerprint(text: &str) -> Validated<String> {
    let is_byte = |part: &str| part.len() == 2 && part.chars().all(|c| c.is_ascii_hexdigit());
    accept_if(
        text.split(':').count() == 32 && text.split(':').all(is_byte),
        &text.to_ascii_uppercase(),
        "32 pairs of hexadecimal digits with colons, as `openssl x509 -noout -fingerprint -sha256` prints them",
    )
}

/// An HTTP or HTTPS URL.
pub fn url(text: &str) -> Validated<String> {
    let rest = ["http://", "https://"]
        .iter()
        .find_map(|scheme| text.strip_prefix(scheme));
    let is_valid = rest.is_some_and(|rest| {
        rest.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_graphic())
    });
    accept_if(
        is_valid,
        text,
        "a URL such as https://alarm.example.com/cias",
    )
}

/// Serialises a URL as [`redacted_url`] shows it.
pub(super) fn serialize_host<'u, S: Serializer>(
    url: impl Into<Option<&'u String>>,
    out: S,
) -> Result<S::Ok, S::Error> {
    url.into().map(|url| redacted_url(url)).serialize(out)
}

/// A URL without its path, user and password, any of which may be secret.
pub fn redacted_url(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host}/...")
}

/// `FIRST..LAST` between `min` and 254.
pub(crate) fn octet_range(min: u8) -> impl Fn(&str) -> Validated<(u8, u8)> {
    move |text| {
        let parsed = text
            .split_once("..")
            .and_then(|(a, b)| Some((parse_digits(a)?, parse_digits(b)?)));
        parsed
            .filter(|(first, last)| (min..=254).contains(first) && (*first..=254).contains(last))
            .ok_or_else(|| format!("FIRST..LAST between {min} and 254, such as 1..5"))
    }
}

/// One label of a host name: letters, digits, inner hyphens, at most 63 (docs/dev/facts.md 9).
pub fn dns_label(text: &str) -> Validated<String> {
    let is_valid = (1..=63).contains(&text.len())
        && is_lower_case_of(text, "-")
        && !text.starts_with('-')
        && !text.ends_with('-');
    accept_if(
        is_valid,
        text,
        "lower-case letters (a to z), digits and inner hyphens, at most 63",
    )
}

/// The nodes' domain: a [`domain`], or on Proxmox VE 9 also a single label such as `lan`.
pub fn node_domain(text: &str) -> Validated<String> {
    single_label(text).map_or_else(|| domain(text), Ok)
}

/// A domain with a dot, returned in lower case. Proxmox's installer refuses an FQDN that matches the
/// regular expression `.domain.tld$`, whose dots match any character, so `mydomain.tld` is refused
/// too (docs/dev/facts.md 3.2).
pub fn domain(text: &str) -> Validated<String> {
    let text = &text.to_ascii_lowercase();
    let before_tld = text
        .strip_suffix("tld")
        .map(str::as_bytes)
        .and_then(<[u8]>::split_last);
    if before_tld.is_some_and(|(_, rest)| rest.ends_with(b"domain")) {
        return Err(
            "a domain of your own: Proxmox's installer refuses domain.tld and all that end like it"
                .into(),
        );
    }
    dotted_name(text)
}

/// A domain or fully qualified host name: labels separated by dots.
pub fn dotted_name(text: &str) -> Validated<String> {
    // A name that ends with a number is an IP address, or is meant to be one.
    let is_number = |part: &str| part.chars().all(|c| c.is_ascii_digit());
    let is_valid = text.len() <= 190
        && text.split('.').all(|part| dns_label(part).is_ok())
        && text
            .rsplit_once('.')
            .is_some_and(|(_, last)| !is_number(last));
    if is_valid {
        return Ok(text.to_owned());
    }

    let has_other_letters = text.chars().any(|c| c.is_alphabetic() && !c.is_ascii());
    let hint = if has_other_letters {
        ": give the form with xn-- of one with other letters than a to z"
    } else {
        ""
    };
    Err(format!("a domain such as example.com{hint}"))
}

/// A mail address that Proxmox's installer takes too (docs/dev/facts.md 3.2).
pub fn mail(text: &str) -> Validated<String> {
    mail_with_domain(text, |domain| dotted_name(domain).is_ok())
}

/// A [`mail`] address, or on Proxmox VE 9 also one whose domain is a single label: `root@pve`.
pub fn mail_or_local(text: &str) -> Validated<String> {
    if is_local_mail(text) {
        Ok(text.to_owned())
    } else {
        mail(text)
    }
}

/// Whether `text` is a mail address whose domain is a single label.
pub fn is_local_mail(text: &str) -> bool {
    mail_with_domain(text, |domain| single_label(domain).is_some()).is_ok()
}

fn mail_with_domain(text: &str, is_domain: fn(&str) -> bool) -> Validated<String> {
    let is_valid = text.split_once('@').is_some_and(|(user, domain)| {
        !user.is_empty() && is_made_of(user, "._+-") && is_domain(&domain.to_ascii_lowercase())
    });
    accept_if(is_valid, text, "a mail address such as admin@example.com")
}

/// A UPS as the clients of NUT (Network UPS Tools) take it: `NAME[@HOST[:PORT]]`. The name becomes
/// an argument of `upsc`, so it must not look like an option.
pub(crate) fn ups_name(text: &str) -> Validated<String> {
    let (name, server) = text.split_once('@').unwrap_or((text, "localhost"));
    let (server, port) = server.split_once(':').unwrap_or((server, "3493"));

    let name_is_valid =
        name.starts_with(|c: char| c.is_ascii_alphanumeric()) && is_made_of(name, "._-");
    let server_is_valid = host(server).is_ok() || host_label(server).is_ok();
    let port_is_valid = parse_digits::<u16>(port).is_some_and(|port| port != 0);

    let is_valid = name_is_valid && server_is_valid && port_is_valid;
    let wanted = "a UPS as NUT names it, NAME or NAME@HOST or NAME@HOST:PORT, such as ups@10.0.0.9";
    accept_if(is_valid, text, wanted)
}

/// A time server by address or by name.
pub fn time_server(text: &str) -> Validated<String> {
    host_or_label(text).map_err(|_| "an IPv4 address or a host name such as ntp.example.com".into())
}

/// A time zone as `Europe/Berlin`. `UTC` is short for `Etc/UTC`.
pub fn timezone(text: &str) -> Validated<String> {
    if text.eq_ignore_ascii_case("UTC") {
        return Ok(UTC.to_owned());
    }

    let is_word = |part: &str| !part.is_empty() && is_made_of(part, "_+-");
    let is_valid = text.split('/').count() >= 2 && text.split('/').all(is_word);
    accept_if(
        is_valid,
        text,
        "a time zone such as Europe/Berlin or Etc/UTC",
    )
}

/// A two-letter country code, returned in lower case as in the image's `country.dat`.
pub fn country(text: &str) -> Validated<String> {
    let is_valid = text.len() == 2 && text.chars().all(|c| c.is_ascii_alphabetic());
    accept_if(
        is_valid,
        &text.to_ascii_lowercase(),
        "a two-letter country code such as de",
    )
}

/// A keyboard by its id in the image's country.dat.
pub fn keyboard(text: &str) -> Validated<String> {
    let is_valid = !text.is_empty()
        && text.len() <= 8
        && text.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    accept_if(is_valid, text, "a keyboard id such as en-us or de")
}

/// A unicast MAC address in any usual spelling, returned in lower case with colons.
pub fn mac(text: &str) -> Validated<String> {
    match text.parse::<Mac>() {
        Ok(mac) if mac.is_unicast() => Ok(mac.to_string()),
        _ => Err("a MAC address of one station, such as 52:54:00:12:34:56".into()),
    }
}

/// 32 bytes as 64 hexadecimal digits.
pub fn site_key(text: &str) -> Validated<String> {
    let is_valid = hex::decode(text).is_some_and(|key: [u8; 32]| key != [0; 32]);
    accept_if(
        is_valid,
        text,
        "64 hexadecimal digits, as `cias-builder init` makes them",
    )
}

/// A VRRP password: keepalived uses eight characters and drops the rest.
pub fn vrrp_password(text: &str) -> Validated<String> {
    let is_valid = text.len() == 8 && text.chars().all(|c| c.is_ascii_alphanumeric());
    accept_if(is_valid, text, "eight letters or digits")
}

/// The name of a cluster: at most 15 characters (cman).
pub fn cluster_name(text: &str) -> Validated<String> {
    let is_valid = (1..=15).contains(&text.len())
        && is_made_of(text, "-")
        && !text.starts_with('-')
        && !text.ends_with('-');
    accept_if(
        is_valid,
        text,
        "letters (a to z), digits and inner hyphens, at most 15",
    )
}

/// `ROW-POS`, with rows from 0 and positions from 1 to 254. It determines a node's address.
pub fn position(text: &str) -> Validated<(u8, u8)> {
    let parsed = text
        .split_once('-')
        .and_then(|(row, pos)| Some((parse_digits(row)?, parse_digits(pos)?)));
    parsed
        .filter(|(row, pos)| *row < 255 && (1..255).contains(pos))
        .ok_or_else(|| "ROW-POSITION, such as 1-7".into())
}

/// One word out of `words`.
pub fn one_of(words: &'static [&'static str]) -> impl Fn(&str) -> Validated<String> {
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
