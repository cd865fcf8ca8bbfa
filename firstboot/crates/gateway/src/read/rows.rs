//! Reads the rows of `router.toml`: machines, redirects and DNS records. A disabled row is
//! validated by itself and then left out.

use std::net::Ipv4Addr;
use std::time::SystemTime;

use cias_site::reader::TableReader;
use cias_site::values::{address, dns_label, mac, mail};

use super::{number, read_table, sorted_set};
use crate::numbers::{self, Vmid};
use crate::schema::{
    AccessLevel, BackendScheme, DnsRecord, ForwardedPort, MachineKind, MachineRow, RedirectRow,
};
use crate::values;

/// The defaults of a service that every machine of a kind has.
#[derive(Clone, Copy)]
struct ServiceDefaults {
    name: &'static str,
    /// The last two digits of the WAN port.
    wan_digits: u16,
    lan_port: u16,
    level: AccessLevel,
    is_enabled: bool,
}

impl ServiceDefaults {
    const fn enabled(
        name: &'static str,
        wan_digits: u16,
        lan_port: u16,
        level: AccessLevel,
    ) -> Self {
        Self {
            name,
            wan_digits,
            lan_port,
            level,
            is_enabled: true,
        }
    }

    const fn disabled(
        name: &'static str,
        wan_digits: u16,
        lan_port: u16,
        level: AccessLevel,
    ) -> Self {
        Self {
            name,
            wan_digits,
            lan_port,
            level,
            is_enabled: false,
        }
    }
}

const NODE_SERVICES: &[ServiceDefaults] = &[
    ServiceDefaults::enabled("web", 43, 8006, AccessLevel::Admin),
    ServiceDefaults::enabled("ssh", 22, 22, AccessLevel::Admin),
    ServiceDefaults::disabled("spice", 28, 3128, AccessLevel::Admin),
];

const NAS_SERVICES: &[ServiceDefaults] = &[
    ServiceDefaults::disabled("http", 80, 80, AccessLevel::Admin),
    ServiceDefaults::disabled("https", 43, 443, AccessLevel::Admin),
    ServiceDefaults::disabled("ssh", 22, 22, AccessLevel::Admin),
];

const GUEST_SERVICES: &[ServiceDefaults] = &[
    ServiceDefaults::enabled("http", 80, 80, AccessLevel::Public),
    ServiceDefaults::enabled("https", 43, 443, AccessLevel::Admin),
    ServiceDefaults::enabled("ssh", 22, 22, AccessLevel::Admin),
    ServiceDefaults::disabled("rdp", 89, 3389, AccessLevel::Admin),
];

/// Reads each row of the array `key`, and returns those that are enabled.
fn enabled_rows<T>(
    outer: &TableReader,
    key: &'static str,
    read: impl Fn(&TableReader) -> Option<T>,
) -> Vec<T> {
    let mut enabled = Vec::new();
    for row in outer.rows(key) {
        let value = read(&row);
        let is_enabled = row.flag("enable").unwrap_or(true);
        read_table(&row, "meta", check_metadata);
        row.finish();

        if is_enabled {
            enabled.extend(value);
        }
    }
    enabled
}

/// Validates the user's notes on a row. Only the expiry date has an effect: a warning.
fn check_metadata(section: &TableReader) {
    for key in [
        "contact",
        "description",
        "location",
        "os",
        "cpu",
        "ram",
        "disk",
    ] {
        section.text(key, values::bounded_text(4000));
    }
    section.text("email", mail);
    sorted_set(section, "files", values::bounded_text(4000));

    if let Some(day) = section.text("expiry", values::expiry).flatten() {
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        if now.get(..day.len()).is_some_and(|today| *day < *today) {
            let consequence =
                format!("{day} has passed; the row stays in force until you remove it");
            section
                .findings()
                .warn(&section.path_of("expiry"), &consequence);
        }
    }
}

pub fn machines(root: &TableReader) -> Vec<MachineRow> {
    let mut all = enabled_rows(root, "pve", |row| server(row, MachineKind::Pve));
    all.extend(enabled_rows(root, "nas", |row| {
        server(row, MachineKind::Nas)
    }));
    all.extend(enabled_rows(root, "vm", guest));
    all
}

fn server(row: &TableReader, kind: MachineKind) -> Option<MachineRow> {
    let ip = row.required("ip", "its address in the LAN, such as 10.254.1.2", address);
    let name = row.required(
        "node",
        "its host name, such as pve-rack-a-1-2",
        values::host,
    );
    let legacy = row.text("legacy", values::legacy_name);
    row.flag("auto");

    let machine = machine(row, kind, ip.unwrap_or(Ipv4Addr::UNSPECIFIED));
    ip.and(name).map(|name| MachineRow {
        name,
        legacy,
        ..machine
    })
}

fn guest(row: &TableReader) -> Option<MachineRow> {
    if !row.has("vmid") {
        row.report_missing("vmid", Vmid::WANTED);
    }
    let vmid = number(row, "vmid", 1, 999_999_999).and_then(|number| {
        Vmid::new(number).or_else(|| {
            row.report("vmid", number.to_string(), Vmid::WANTED);
            None
        })
    });
    let direct = row.text("direct", address);

    // Read the other keys even if the id is invalid, to report their errors too.
    let id_or_dummy = vmid.or(Vmid::new(101))?;
    let machine = machine(row, MachineKind::Vm(id_or_dummy), id_or_dummy.address());
    vmid.map(|vmid| MachineRow {
        name: format!("vm{vmid}"),
        direct,
        ..machine
    })
}

/// Reads the keys that all kinds of machine have.
fn machine(row: &TableReader, kind: MachineKind, address: Ipv4Addr) -> MachineRow {
    let (services, default_scheme, tls_port, level) = match kind {
        MachineKind::Pve => (
            NODE_SERVICES,
            BackendScheme::Https,
            8006,
            AccessLevel::Admin,
        ),
        MachineKind::Nas => (NAS_SERVICES, BackendScheme::Http, 443, AccessLevel::Admin),
        MachineKind::Vm(_) => (
            GUEST_SERVICES,
            BackendScheme::Http,
            443,
            AccessLevel::Public,
        ),
    };

    let domain = row.text("domain", values::domain);
    let aliases = sorted_set(row, "aliases", values::domain).unwrap_or_default();
    let aliases = aliases
        .into_iter()
        .filter(|alias| Some(alias) != domain.as_ref());
    let mut domains: Vec<_> = aliases.map(|alias| ("aliases", alias)).collect();
    domains.extend(domain.map(|domain| ("domain", domain)));

    let schemes = [
        ("http", BackendScheme::Http),
        ("https", BackendScheme::Https),
        ("none", BackendScheme::None),
    ];
    let scheme = row
        .text("scheme", values::one_of(&schemes))
        .unwrap_or(default_scheme);

    let mut ports: Vec<ForwardedPort> = read_table(row, "services", |all| {
        services
            .iter()
            .filter_map(|defaults| {
                read_table(all, defaults.name, |section| service(section, *defaults))
            })
            .collect()
    });
    for (index, port) in row.rows("ports").iter().enumerate() {
        let extra_port = extra_port(port, index, services, &ports);
        ports.extend(extra_port);
        port.finish();
    }

    MachineRow {
        path: row.path().to_owned(),
        kind,
        address,
        name: String::new(),
        legacy: None,
        domains,
        mac: row.text("mac", mac),
        port: number(row, "port", 1, u16::MAX).unwrap_or(if scheme == BackendScheme::Https {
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

fn service(section: &TableReader, defaults: ServiceDefaults) -> Option<ForwardedPort> {
    let port = ForwardedPort {
        row: None,
        name: defaults.name.to_owned(),
        external: wan_port(section).unwrap_or(defaults.wan_digits),
        internal: number(section, "int", 1, u16::MAX).unwrap_or(defaults.lan_port),
        protocols: section.text("proto", values::protocols).unwrap_or(&["tcp"]),
        level: section
            .text("secure", values::level)
            .unwrap_or(defaults.level),
        log: section.flag("log").unwrap_or_default(),
    };
    section
        .flag("enable")
        .unwrap_or(defaults.is_enabled)
        .then_some(port)
}

/// Reads a row of `ports`. Its name must differ from the `known` ports and from all `services`.
fn extra_port(
    section: &TableReader,
    index: usize,
    services: &[ServiceDefaults],
    known: &[ForwardedPort],
) -> Option<ForwardedPort> {
    let name = section.required("name", "what the port is for, such as syslog", |text| {
        let name = dns_label(&text.to_ascii_lowercase())?;
        let is_taken = known.iter().any(|port| port.name == name)
            || services.iter().any(|service| service.name == name);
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
            section.report_missing(key, wanted);
        }
    }

    let mut external = wan_port(section);
    if let Some(service) = services
        .iter()
        .find(|service| Some(service.wan_digits) == external)
    {
        let wanted = format!("other digits: these belong to services.{}", service.name);
        section.report("ext", service.wan_digits.to_string(), wanted);
        external = None;
    }

    let internal = number(section, "int", 1, u16::MAX);
    let protocols = section.text("proto", values::protocols).unwrap_or(&["tcp"]);
    let level = section
        .text("secure", values::level)
        .unwrap_or(AccessLevel::Admin);
    let log = section.flag("log").unwrap_or_default();
    Some(ForwardedPort {
        row: Some(index),
        name: name?,
        external: external?,
        internal: internal?,
        protocols,
        level,
        log,
    })
}

/// Reads `ext`: two digits within the machine's block, or an absolute port outside all blocks.
fn wan_port(section: &TableReader) -> Option<u16> {
    let port = number(section, "ext", 0, u16::MAX)?;
    if port < 100 {
        return Some(port);
    }

    let why = if numbers::is_reserved(port) {
        "which is reserved".to_owned()
    } else if let Some(owner) = Vmid::from_port(0, port) {
        format!("which lies in the block {owner}xx")
    } else {
        return Some(port);
    };
    let wanted = "0 to 99 for a port in the machine's own block, or a free port from 1024 to 10099";
    section.report("ext", format!("{port}, {why}"), wanted);
    None
}

/// `[[redirect]]`
pub(crate) fn redirects(root: &TableReader) -> Vec<RedirectRow> {
    enabled_rows(root, "redirect", |row| {
        let domain = row.required(
            "domain",
            "the name to redirect, such as old.example.com",
            values::domain,
        );
        let url = row.required("url", "a URL such as https://www.example.org", values::link);
        let code = number(row, "code", 0, u16::MAX).unwrap_or(302);
        if ![301, 302, 307, 308].contains(&code) {
            row.report("code", code.to_string(), "one of: 301, 302, 307, 308");
        }

        let append_path = row.flag("append_path");
        let url = url?;
        let has_query = url.contains(['?', '#']);
        if append_path == Some(true) && has_query {
            row.report(
                "append_path",
                "true",
                "false: no path can follow the ? or # in the URL",
            );
        }
        let append_path = append_path.unwrap_or(!has_query && url.matches('/').count() == 2);
        Some(RedirectRow {
            path: row.path().to_owned(),
            domain: domain?,
            url,
            code,
            append_path,
        })
    })
}

/// `[[dns.record]]`
pub(crate) fn records(dns: &TableReader) -> Vec<DnsRecord> {
    enabled_rows(dns, "record", |row| {
        let domain = row.required("domain", "a name such as mail.example.com", values::domain);
        let ip = row.required("ip", "its address, such as 192.168.56.250", address);
        Some(DnsRecord {
            path: row.path().to_owned(),
            domain: domain?,
            ip: ip?,
        })
    })
}
