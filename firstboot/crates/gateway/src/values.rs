//! Judges single values of `router.toml`. Each error says what is wanted instead.

use std::net::Ipv4Addr;

use super::numbers::LAST_INDEX;
use super::schema::Level;
use cias_site::values::{address, dotted, label, mail, url};

type Judged<T> = Result<T, String>;

/// One of `words`, as the value that stands beside it.
pub fn one_of<T: Copy>(words: &[(&str, T)]) -> impl Fn(&str) -> Judged<T> {
    move |text| {
        let found = words
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(text));
        found.map(|(_, value)| *value).ok_or_else(|| {
            format!(
                "one of: {}",
                words
                    .iter()
                    .map(|(word, _)| *word)
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        })
    }
}

/// Who may come.
pub fn level(text: &str) -> Judged<Level> {
    one_of(&[Level::Public, Level::Workplace, Level::Admin].map(|level| (level.name(), level)))(
        text,
    )
}

/// The protocols of a port.
pub fn protocols(text: &str) -> Judged<&'static [&'static str]> {
    one_of::<&[&str]>(&[
        ("tcp", &["tcp"]),
        ("udp", &["udp"]),
        ("both", &["tcp", "udp"]),
    ])(text)
}

/// A whole name, given back in lower case and without a dot at its end.
pub fn domain(text: &str) -> Judged<String> {
    dotted(&text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase())
}

/// A host's name without the domain. One that is a number would be taken for an address or a lease's length.
pub fn host(text: &str) -> Judged<String> {
    let name = label(&text.to_ascii_lowercase())?;
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit());
    if is_number {
        Err("a name with a letter in it".into())
    } else {
        Ok(name)
    }
}

/// A name without the domain that may have dots, as the plan wrote the names of nodes.
pub fn legacy(text: &str) -> Judged<String> {
    let text = text.to_ascii_lowercase();
    let good = text.len() <= 63 && text.split('.').all(|part| label(part).is_ok());
    good.then_some(text)
        .ok_or_else(|| "a name without the domain, such as pve.rack.a.1-1".into())
}

/// The name of a network card.
pub fn device(text: &str) -> Judged<String> {
    let good = text.len() <= 15
        && text != "lo"
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    good.then(|| text.to_owned())
        .ok_or_else(|| "the name of a network card, such as lan0".into())
}

/// A netmask, given back as the length of its prefix.
pub fn netmask(text: &str) -> Judged<u8> {
    let mask = text.parse::<Ipv4Addr>().ok().map(u32::from);
    let length = mask
        .filter(|mask| mask.count_ones() == mask.leading_ones())
        .map(u32::count_ones);
    let length = length.and_then(|length| u8::try_from(length).ok());
    length
        .filter(|length| (8..=30).contains(length))
        .ok_or_else(|| "a netmask such as 255.255.255.0".into())
}

/// The mask of a prefix of 0 to 32 bits.
pub fn mask(prefix: u8) -> Ipv4Addr {
    Ipv4Addr::from(u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0))
}

/// An address or a network, given back with its prefix.
pub fn sources(text: &str) -> Judged<String> {
    let (base, prefix) = text.split_once('/').unwrap_or((text, "32"));
    let prefix = prefix.parse::<u8>().ok().filter(|prefix| *prefix <= 32);
    let Some((base, prefix)) = base.parse::<Ipv4Addr>().ok().zip(prefix) else {
        return Err("an IPv4 address, or a network such as 192.168.56.0/24".into());
    };
    let first = format!("{}/{prefix}", base & mask(prefix));
    if base & mask(prefix) == base {
        Ok(first)
    } else {
        Err(format!("the network's first address: {first}"))
    }
}

/// The index of guests, without leading zeros.
pub fn index(text: &str) -> Judged<u8> {
    let index = text
        .parse::<u8>()
        .ok()
        .filter(|index| *index <= LAST_INDEX && index.to_string() == text);
    index.ok_or_else(|| format!("an index from 0 to {LAST_INDEX}"))
}

/// `FIRST-LAST`.
pub fn range(text: &str) -> Judged<(Ipv4Addr, Ipv4Addr)> {
    let ends = text
        .split_once('-')
        .and_then(|(a, b)| address(a.trim()).ok().zip(address(b.trim()).ok()));
    ends.filter(|(first, last)| first <= last)
        .ok_or_else(|| "FIRST-LAST, such as 10.251.0.1-10.251.254.254".into())
}

/// How long a lease lasts.
pub fn lease(text: &str) -> Judged<String> {
    let minutes = [("m", 1), ("h", 60), ("d", 1440)]
        .iter()
        .find_map(|(unit, minutes)| {
            let count = text
                .strip_suffix(unit)
                .filter(|count| !count.starts_with('+'))?;
            count.parse::<u32>().ok()?.checked_mul(*minutes)
        });
    let good = minutes.is_some_and(|minutes| (2..=365 * 1440).contains(&minutes));
    good.then(|| text.to_owned())
        .ok_or_else(|| "a time from 2m to 365d, such as 1h".into())
}

/// Text of at most `most` characters.
pub fn text(most: usize) -> impl Fn(&str) -> Judged<String> {
    move |text| {
        let good = text.chars().count() <= most;
        good.then(|| text.to_owned())
            .ok_or_else(|| format!("text of at most {most} characters"))
    }
}

/// Where a link or a redirect leads.
pub fn link(given: &str) -> Judged<String> {
    let good = url(given).is_ok() && given.len() <= 500 && !given.contains(['"', '<', '>']);
    good.then(|| given.to_owned()).ok_or_else(|| {
        "a URL such as https://www.example.org, of at most 500 characters, with %20 for a blank"
            .into()
    })
}

/// A URL, or a mail address, which is given back as a URL.
pub fn contact(text: &str) -> Judged<String> {
    let address = mail(text)
        .ok()
        .filter(|_| text.len() <= 254)
        .map(|address| format!("mailto:{address}"));
    address
        .or_else(|| link(text).ok())
        .ok_or_else(|| "a mail address or a URL".into())
}

/// `NEVER`, or a day as `2027-03-01` or `2027/3/1`, which is given back in the first form.
pub fn expiry(text: &str) -> Judged<Option<String>> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(None);
    }
    let parts: Option<Vec<u16>> = text
        .split(['-', '/'])
        .map(|part| part.parse().ok())
        .collect();
    let day = match parts.as_deref() {
        Some([year, month, day]) => Some(format!("{year:04}-{month:02}-{day:02}")),
        _ => None,
    };
    let day = day.filter(|day| humantime::parse_rfc3339(&format!("{day}T00:00:00Z")).is_ok());
    day.map(Some)
        .ok_or_else(|| "NEVER, or a day such as 2027-03-01".into())
}
