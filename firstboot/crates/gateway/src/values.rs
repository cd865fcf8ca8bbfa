//! Validators for single values of `router.toml`. Each error says what is wanted instead.

use std::fmt::Write;
use std::net::Ipv4Addr;

use cias_site::values::{
    Validated, accept_if, address, dns_label, dotted_name, is_made_of, mail, parse_digits, url,
};
use ipnet::Ipv4Net;

use super::names::WILDCARD_TARGET_LABEL;
use super::numbers::MAX_GUEST_INDEX;
use super::schema::{AccessLevel, BackendScheme, MailExchanger, TlsMode};

/// With the longest name, a TXT record of this length still fits into a line of dnsmasq's file.
const MAX_TXT_CHARS: usize = 800;

const DEFAULT_MX_PREFERENCE: u16 = 10;
pub(crate) const WANTED_NETMASK: &str = "a netmask such as 255.255.255.0";

/// The words that a key takes, each with its meaning. The admin page offers them in this order.
pub type Choices<T> = &'static [(&'static str, T)];

pub const ACCESS_LEVELS: Choices<AccessLevel> = &[
    ("public", AccessLevel::Public),
    ("workplace", AccessLevel::Workplace),
    ("admin", AccessLevel::Admin),
];

pub const PROTOCOLS: Choices<&[&str]> = &[
    ("tcp", &["tcp"]),
    ("udp", &["udp"]),
    ("both", &["tcp", "udp"]),
];

pub const REDIRECT_CODES: Choices<u16> = &[("301", 301), ("302", 302), ("307", 307), ("308", 308)];

pub const SCHEMES: Choices<BackendScheme> = &[
    ("http", BackendScheme::Http),
    ("https", BackendScheme::Https),
    ("passthrough", BackendScheme::Passthrough),
    ("none", BackendScheme::None),
];

pub const TLS_MODES: Choices<TlsMode> = &[
    ("off", TlsMode::Off),
    ("selfsigned", TlsMode::Selfsigned),
    ("dir", TlsMode::Dir),
    ("acme", TlsMode::Acme),
];

/// Accepts one of `words`, in any case, and returns the value paired with it.
pub(crate) fn one_of<T: Copy>(words: &[(&str, T)]) -> impl Fn(&str) -> Validated<T> {
    move |text| {
        for (word, value) in words {
            if word.eq_ignore_ascii_case(text) {
                return Ok(*value);
            }
        }

        let names: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        Err(format!("one of: {}", names.join(", ")))
    }
}

pub(crate) fn level(text: &str) -> Validated<AccessLevel> {
    one_of(ACCESS_LEVELS)(text)
}

/// The protocols of a port.
pub(crate) fn protocols(text: &str) -> Validated<&'static [&'static str]> {
    one_of(PROTOCOLS)(text)
}

/// A fully qualified name, returned in lower case and without a trailing dot.
pub fn domain(text: &str) -> Validated<String> {
    dotted_name(&text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase())
}

/// As [`domain`], or `*.` and a domain, which stands for all names below that domain.
pub(crate) fn name_or_wildcard(text: &str) -> Validated<String> {
    match text.strip_prefix("*.") {
        Some(parent) => Ok(format!("*.{}", domain(parent)?)),
        None if text.contains('*') => {
            Err("a wildcard as the whole first label, such as *.apps.example.com".into())
        }
        None => domain(text),
    }
}

/// As [`name_or_wildcard`], but labels may start with an underscore, as in `_dmarc.example.com`.
pub(crate) fn record_name(text: &str) -> Validated<String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let labels: Vec<&str> = name
        .split('.')
        .map(|label| label.strip_prefix('_').unwrap_or(label))
        .collect();
    name_or_wildcard(&labels.join("."))?;

    let is_valid = name.len() <= 192
        && !name.starts_with("_*")
        && !name.ends_with('.')
        && name
            .split('.')
            .all(|label| label.len() <= 63 && label != WILDCARD_TARGET_LABEL);
    accept_if(
        is_valid,
        &name,
        "a name such as mail.example.com or _dmarc.example.com",
    )
}

/// `HOST` or `PREFERENCE HOST`.
pub(crate) fn mail_exchanger(text: &str) -> Validated<MailExchanger> {
    let (preference, host) = match text.split_once(' ') {
        Some((number, host)) => (number.parse().ok(), host),
        None => (Some(DEFAULT_MX_PREFERENCE), text),
    };
    match (preference, domain(host)) {
        (Some(preference), Ok(host)) => Ok(MailExchanger { preference, host }),
        _ => Err("a mail server's name, such as mail.example.com or 20 mail.example.com".into()),
    }
}

/// The text of a TXT record.
pub(crate) fn txt(text: &str) -> Validated<String> {
    let escaped_length = text.len() + text.matches(['"', '\\']).count();
    let is_valid = (1..=MAX_TXT_CHARS).contains(&escaped_length)
        && text.chars().all(|c| c == ' ' || c.is_ascii_graphic());
    let wanted = format!(
        "1 to {MAX_TXT_CHARS} ASCII characters on one line; a quote or backslash counts twice"
    );
    accept_if(is_valid, text, &wanted)
}

/// The URL of an ACME directory.
pub(crate) fn acme_directory(text: &str) -> Validated<String> {
    let is_valid = text.starts_with("https://") && url(text).is_ok() && text.len() <= 500;
    accept_if(
        is_valid,
        text,
        "a URL such as https://ca.example.com/acme/directory",
    )
}

/// One or more certificates as PEM, without a key.
pub(crate) fn pem_certificates(text: &str) -> Validated<String> {
    let count = text.matches("-----BEGIN CERTIFICATE-----").count();
    let is_valid = count > 0
        && count == text.matches("-----BEGIN ").count()
        && count == text.matches("-----END CERTIFICATE-----").count()
        && text.len() <= 16 << 10;
    accept_if(
        is_valid,
        text,
        "the text of a PEM certificate between ''' and ''', without a key and of at most 16 KiB",
    )
}

/// A host name without the domain. dnsmasq would take a number for an address or a lease time.
pub fn host(text: &str) -> Validated<String> {
    let name = dns_label(&text.to_ascii_lowercase())?;
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    accept_if(!is_number, &name, "a name with a letter in it")
}

/// A name without the domain that may contain dots, as node names did in the original design.
pub(crate) fn legacy_name(text: &str) -> Validated<String> {
    let text = text.to_ascii_lowercase();
    let is_valid = text.len() <= 63 && text.split('.').all(|part| dns_label(part).is_ok());
    accept_if(
        is_valid,
        &text,
        "a name without the domain, such as pve.rack.a.1-1",
    )
}

/// An interface name.
pub(crate) fn device(text: &str) -> Validated<String> {
    let is_valid = text.len() <= 15
        && text != "lo"
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && is_made_of(text, "-_.");
    accept_if(is_valid, text, "the name of a NIC, such as lan0")
}

/// A netmask, returned as its prefix length.
pub(crate) fn netmask(text: &str) -> Validated<u8> {
    match text.parse().map(ipnet::ipv4_mask_to_prefix) {
        Ok(Ok(prefix @ 8..=30)) => Ok(prefix),
        _ => Err(WANTED_NETMASK.into()),
    }
}

/// The mask of a prefix of 0 to 32 bits.
pub(crate) fn mask(prefix: u8) -> Ipv4Addr {
    cias_site::Network::containing(Ipv4Addr::UNSPECIFIED, prefix).mask()
}

/// An address or a network, returned in CIDR notation.
pub(crate) fn source_network(text: &str) -> Validated<String> {
    let (base, prefix) = text.split_once('/').unwrap_or((text, "32"));
    let parse = || Ipv4Net::new(base.parse().ok()?, prefix.parse().ok()?).ok();
    let network = parse().ok_or("an IPv4 address, or a network such as 192.168.56.0/24")?;

    if network != network.trunc() {
        return Err(format!("the network's first address: {}", network.trunc()));
    }
    Ok(network.to_string())
}

/// A guest index, without leading zeros.
pub fn guest_index(text: &str) -> Validated<u8> {
    let index = text
        .parse::<u8>()
        .ok()
        .filter(|index| *index <= MAX_GUEST_INDEX && index.to_string() == text);
    index.ok_or_else(|| format!("an index from 0 to {MAX_GUEST_INDEX}"))
}

/// `FIRST-LAST`.
pub(crate) fn address_range(text: &str) -> Validated<(Ipv4Addr, Ipv4Addr)> {
    let ends = text
        .split_once('-')
        .and_then(|(a, b)| address(a.trim()).ok().zip(address(b.trim()).ok()));
    ends.filter(|(first, last)| first <= last)
        .ok_or_else(|| "FIRST-LAST, such as 10.251.0.1-10.251.254.254".into())
}

/// A DHCP lease time.
pub(crate) fn lease_time(text: &str) -> Validated<String> {
    let units = [('m', 1), ('h', 60), ('d', 1440)];
    let minutes = units.into_iter().find_map(|(unit, minutes)| {
        let count: u32 = parse_digits(text.strip_suffix(unit)?)?;
        count.checked_mul(minutes)
    });
    let is_valid = minutes.is_some_and(|minutes| (2..=365 * 1440).contains(&minutes));
    accept_if(is_valid, text, "a time from 2m to 365d, such as 1h")
}

/// Text of at most `max_chars` characters.
pub(crate) fn bounded_text(max_chars: usize) -> impl Fn(&str) -> Validated<String> {
    move |text| {
        let wanted = format!("text of at most {max_chars} characters");
        accept_if(text.chars().count() <= max_chars, text, &wanted)
    }
}

/// The target of a link or a redirect. Letters outside ASCII are returned percent-encoded, as a
/// browser sends them.
pub(crate) fn link(text: &str) -> Validated<String> {
    if !url_authority(text).is_ascii() {
        return Err("a URL whose host has only the letters a to z: give its form with xn--".into());
    }

    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii() {
            encoded.push(char::from(byte));
        } else {
            write!(encoded, "%{byte:02X}").expect("writing to a string cannot fail");
        }
    }

    let is_valid = url(&encoded).is_ok()
        && encoded.len() <= 500
        && !text.contains(|c: char| "\"<>".contains(c) || c.is_whitespace() || c.is_control());
    accept_if(
        is_valid,
        &encoded,
        "a URL such as https://www.example.org, of at most 500 characters once percent-encoded, with %20 for a blank",
    )
}

/// The host of a URL, with its port if it has one.
pub fn url_authority(url: &str) -> &str {
    let (_scheme, rest) = url.split_once("://").unwrap_or_default();
    rest.split(['/', '?', '#']).next().unwrap_or_default()
}

/// A URL, or a mail address, which is returned as a `mailto:` URL.
pub(crate) fn contact(text: &str) -> Validated<String> {
    if text.len() <= 254 && mail(text).is_ok() {
        return Ok(format!("mailto:{text}"));
    }
    link(text).map_err(|_| "a mail address or a URL".into())
}

/// `NEVER`, or a date as `2027-03-01` or `2027/3/1`, returned in the first form.
pub fn expiry(text: &str) -> Validated<Option<String>> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(None);
    }

    let parts: Option<Vec<u16>> = text
        .split(['-', '/'])
        .map(|part| part.parse().ok())
        .collect();
    if let Some([year, month, day]) = parts.as_deref() {
        let date = format!("{year:04}-{month:02}-{day:02}");
        if humantime::parse_rfc3339(&format!("{date}T00:00:00Z")).is_ok() {
            return Ok(Some(date));
        }
    }
    Err("NEVER, or a day such as 2027-03-01".into())
}
