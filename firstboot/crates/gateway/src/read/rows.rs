//! Reads the rows of `router.toml`: machines, redirects and records. A row that is not enabled is checked on
//! its own, and then left out.

use std::net::Ipv4Addr;
use std::time::SystemTime;

use super::{number, set, table};
use crate::numbers::{self, Vmid};
use crate::schema::{Kind, Level, Machine, Port, Record, Redirect, Scheme};
use crate::values;
use cias_site::reader::Section;
use cias_site::values::{address, label, mac, mail};

/// A service of a kind of machine: name, last two digits outside, port inside, who may come, and whether it
/// is forwarded unless the row says otherwise.
type Service = (&'static str, u16, u16, Level, bool);

const OF_NODES: &[Service] = &[
    ("web", 43, 8006, Level::Admin, true),
    ("ssh", 22, 22, Level::Admin, true),
    ("spice", 28, 3128, Level::Admin, false),
];

const OF_NAS: &[Service] = &[
    ("http", 80, 80, Level::Admin, false),
    ("https", 43, 443, Level::Admin, false),
    ("ssh", 22, 22, Level::Admin, false),
];

const OF_GUESTS: &[Service] = &[
    ("http", 80, 80, Level::Public, true),
    ("https", 43, 443, Level::Admin, true),
    ("ssh", 22, 22, Level::Admin, true),
    ("rdp", 89, 3389, Level::Admin, false),
];

/// Reads each row of the array `key`.
fn each<T>(outer: &Section, key: &'static str, read: impl Fn(&Section) -> Option<T>) -> Vec<T> {
    let one = |row: Section| {
        let value = read(&row);
        let is_enabled = row.flag("enable").unwrap_or(true);
        table(&row, "meta", meta);
        row.finish();
        value.filter(|_| is_enabled)
    };
    outer.rows(key).into_iter().filter_map(one).collect()
}

/// What people note about a row. Only the day of expiry has an effect: a warning.
fn meta(section: &Section) {
    for key in [
        "contact",
        "description",
        "location",
        "os",
        "cpu",
        "ram",
        "disk",
    ] {
        section.text(key, values::text(4000));
    }
    section.text("email", mail);
    set(section, "files", values::text(4000));
    if let Some(day) = section.text("expiry", values::expiry).flatten() {
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        if now.get(..day.len()).is_some_and(|today| *day < *today) {
            let sentence = format!("{day} has passed; the row stays in force until you remove it");
            section
                .findings()
                .warn(&section.path_of("expiry"), &sentence);
        }
    }
}

/// All machines.
pub fn machines(root: &Section) -> Vec<Machine> {
    let mut all = each(root, "pve", |row| server(row, Kind::Pve));
    all.extend(each(root, "nas", |row| server(row, Kind::Nas)));
    all.extend(each(root, "vm", guest));
    all
}

fn server(row: &Section, kind: Kind) -> Option<Machine> {
    let ip = row.needed("ip", "its address in the LAN, such as 10.254.1.2", address);
    let name = row.needed(
        "node",
        "its host name, such as pve-rack-a-1-2",
        values::host,
    );
    let legacy = row.text("legacy", values::legacy);
    row.flag("auto");
    let machine = machine(row, kind, ip.unwrap_or(Ipv4Addr::UNSPECIFIED));
    ip.and(name).map(|name| Machine {
        name,
        legacy,
        ..machine
    })
}

fn guest(row: &Section) -> Option<Machine> {
    if !row.has("vmid") {
        row.note_missing("vmid", Vmid::WANTED);
    }
    let vmid = number(row, "vmid", 1, 999_999_999).and_then(|number| {
        Vmid::new(number).or_else(|| {
            row.note("vmid", number.to_string(), Vmid::WANTED);
            None
        })
    });
    let direct = row.text("direct", address);
    // The other keys are read in any case, for their findings.
    let any = vmid.or(Vmid::new(101))?;
    let machine = machine(row, Kind::Vm(any), any.address());
    vmid.map(|vmid| Machine {
        name: format!("vm{vmid}"),
        direct,
        ..machine
    })
}

/// What all kinds of machines have.
fn machine(row: &Section, kind: Kind, address: Ipv4Addr) -> Machine {
    let (services, usual_scheme, tls_port, level) = match kind {
        Kind::Pve => (OF_NODES, Scheme::Https, 8006, Level::Admin),
        Kind::Nas => (OF_NAS, Scheme::Http, 443, Level::Admin),
        Kind::Vm(_) => (OF_GUESTS, Scheme::Http, 443, Level::Public),
    };
    let domain = row.text("domain", values::domain);
    let aliases = set(row, "aliases", values::domain).unwrap_or_default();
    let aliases = aliases
        .into_iter()
        .filter(|alias| Some(alias) != domain.as_ref());
    let mut domains: Vec<_> = aliases.map(|alias| ("aliases", alias)).collect();
    domains.extend(domain.map(|domain| ("domain", domain)));
    let schemes = [
        ("http", Scheme::Http),
        ("https", Scheme::Https),
        ("none", Scheme::None),
    ];
    let scheme = row
        .text("scheme", values::one_of(&schemes))
        .unwrap_or(usual_scheme);
    let mut ports: Vec<Port> = table(row, "services", |all| {
        services
            .iter()
            .filter_map(|usual| table(all, usual.0, |one| service(one, *usual)))
            .collect()
    });
    for (at, port) in row.rows("ports").iter().enumerate() {
        let further = further(port, at, services, &ports);
        ports.extend(further);
        port.finish();
    }
    Machine {
        path: row.path().to_owned(),
        kind,
        address,
        name: String::new(),
        legacy: None,
        domains,
        mac: row.text("mac", mac),
        port: number(row, "port", 1, u16::MAX).unwrap_or(if scheme == Scheme::Https {
            tls_port
        } else {
            80
        }),
        scheme,
        level: row.text("level", values::level).unwrap_or(level),
        direct: None,
        publish: row.flag("publish").unwrap_or(true),
        ports,
    }
}

fn service(section: &Section, (name, outside, inside, level, is_on): Service) -> Option<Port> {
    let port = Port {
        row: None,
        name: name.to_owned(),
        outside: ext(section).unwrap_or(outside),
        inside: number(section, "int", 1, u16::MAX).unwrap_or(inside),
        protocols: section.text("proto", values::protocols).unwrap_or(&["tcp"]),
        level: section.text("secure", values::level).unwrap_or(level),
        log: section.flag("log").unwrap_or_default(),
    };
    section.flag("enable").unwrap_or(is_on).then_some(port)
}

/// A row of `ports`, which stands behind those that are `known`.
fn further(section: &Section, at: usize, services: &[Service], known: &[Port]) -> Option<Port> {
    let name = section.needed("name", "what the port is for, such as syslog", |text| {
        let name = label(&text.to_ascii_lowercase())?;
        let is_taken =
            known.iter().any(|port| port.name == name) || services.iter().any(|one| one.0 == name);
        if is_taken {
            Err("a name that no other port or service of this row has".into())
        } else {
            Ok(name)
        }
    });
    for (key, wanted) in [
        ("ext", "the last two digits of the port outside"),
        ("int", "the port inside"),
    ] {
        if !section.has(key) {
            section.note_missing(key, wanted);
        }
    }
    let mut outside = ext(section);
    if let Some((service, digits, ..)) = services.iter().find(|service| Some(service.1) == outside)
    {
        section.note(
            "ext",
            digits.to_string(),
            format!("other digits: these belong to services.{service}"),
        );
        outside = None;
    }
    let inside = number(section, "int", 1, u16::MAX);
    let protocols = section.text("proto", values::protocols).unwrap_or(&["tcp"]);
    let level = section
        .text("secure", values::level)
        .unwrap_or(Level::Admin);
    let log = section.flag("log").unwrap_or_default();
    Some(Port {
        row: Some(at),
        name: name?,
        outside: outside?,
        inside: inside?,
        protocols,
        level,
        log,
    })
}

/// Two digits in the machine's block, or a whole port that lies in nobody's.
fn ext(section: &Section) -> Option<u16> {
    let port = number(section, "ext", 0, u16::MAX)?;
    let why = match Vmid::behind(0, port) {
        _ if port < 100 => return Some(port),
        _ if numbers::is_reserved(port) => "which is reserved".to_owned(),
        Some(owner) => format!("which lies in the block {owner}xx"),
        None => return Some(port),
    };
    let wanted = "0 to 99 for a port in the machine's own block, or a free port from 1024 to 10099";
    section.note("ext", format!("{port}, {why}"), wanted);
    None
}

/// `[[redirect]]`
pub fn redirects(root: &Section) -> Vec<Redirect> {
    each(root, "redirect", |row| {
        let domain = row.needed(
            "domain",
            "the name to redirect, such as old.example.com",
            values::domain,
        );
        let url = row.needed("url", "a URL such as https://www.example.org", values::link);
        let code = number(row, "code", 0, u16::MAX).unwrap_or(302);
        if ![301, 302, 307, 308].contains(&code) {
            row.note("code", code.to_string(), "one of: 301, 302, 307, 308");
        }
        let append_path = row.flag("append_path");
        let url = url?;
        let has_query = url.contains(['?', '#']);
        if append_path == Some(true) && has_query {
            row.note(
                "append_path",
                "true",
                "false: no path can follow the ? or # in the URL",
            );
        }
        let append_path = append_path.unwrap_or(!has_query && url.matches('/').count() == 2);
        Some(Redirect {
            path: row.path().to_owned(),
            domain: domain?,
            url,
            code,
            append_path,
        })
    })
}

/// `[[dns.record]]`
pub fn records(dns: &Section) -> Vec<Record> {
    each(dns, "record", |row| {
        let domain = row.needed("domain", "a name such as mail.example.com", values::domain);
        let ip = row.needed("ip", "its address, such as 192.168.56.250", address);
        Some(Record {
            path: row.path().to_owned(),
            domain: domain?,
            ip: ip?,
        })
    })
}
