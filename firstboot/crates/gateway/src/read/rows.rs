//! Reads the rows of `router.toml`: machines, redirects and DNS records. A disabled row is
//! validated by itself and then left out.

use std::net::Ipv4Addr;

use cias_site::reader::TableReader;
use cias_site::values::{Validated, address, mac, mail};

use super::{PORTS, ports, sorted_set};
use crate::numbers::Vmid;
use crate::schema::{
    AccessLevel, BackendScheme, DnsRecord, MASTER_HOSTNAME, MachineKind, MachineRow, ProxySection,
    RedirectRow,
};
use crate::values;

/// The keys that give a name its DNS records.
const RECORD_KEYS: [&str; 4] = ["ip", "cname", "mx", "txt"];

/// Reads each row of the array `key`, and returns those that are enabled.
pub(super) fn enabled_rows<T>(
    outer: &TableReader,
    key: &'static str,
    read: impl Fn(&TableReader) -> Option<T>,
) -> Vec<T> {
    let mut enabled = Vec::new();
    for row in outer.rows(key) {
        let value = read(&row);
        let is_enabled = row.flag_or("enable", true);
        row.read_section("meta", check_metadata);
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
        if !section.is_integer(key) {
            section.text(key, values::bounded_text(4000));
        }
    }
    section.text("email", mail);
    sorted_set(section, "files", values::bounded_text(4000));

    if let Some(day) = section.text("expiry", values::expiry).flatten() {
        let now = cias_host::clock::timestamp();
        if now.get(..day.len()).is_some_and(|today| *day < *today) {
            let consequence =
                format!("{day} has passed; the row stays in force until you remove it");
            section.warn("expiry", &consequence);
        }
    }
}

pub fn machines(root: &TableReader, proxy: &ProxySection) -> Vec<MachineRow> {
    let mut all = enabled_rows(root, "pve", |row| server(row, MachineKind::Pve, proxy));
    all.extend(enabled_rows(root, "nas", |row| {
        server(row, MachineKind::Nas, proxy)
    }));
    all.extend(enabled_rows(root, "vm", |row| guest(row, proxy)));
    all
}

fn server(row: &TableReader, kind: MachineKind, proxy: &ProxySection) -> Option<MachineRow> {
    let ip = row.required("ip", "its address in the LAN, such as 10.254.1.2", address);
    let wanted = "its host name, such as pve-rack-a-1-2";
    let name = row.required("node", wanted, values::host);
    let legacy = row.text("legacy", values::legacy_name);
    row.flag("auto");

    let machine = machine(row, kind, ip.unwrap_or(Ipv4Addr::UNSPECIFIED), proxy);
    ip.and(name).map(|name| MachineRow {
        name,
        legacy,
        ..machine
    })
}

fn guest(row: &TableReader, proxy: &ProxySection) -> Option<MachineRow> {
    row.require("vmid", Vmid::WANTED);
    let number = row.number_as("vmid", 1..=999_999_999);
    let vmid = number.and_then(Vmid::new);
    if let (Some(number), None) = (number, vmid) {
        row.report("vmid", number, Vmid::WANTED);
    }
    let direct = row.text("direct", address);

    // Read the other keys even if the id is invalid, to report their errors too.
    let id_or_dummy = vmid.or(Vmid::new(101))?;
    let kind = MachineKind::Vm(id_or_dummy);
    let machine = machine(row, kind, id_or_dummy.address(), proxy);
    vmid.map(|vmid| MachineRow {
        name: format!("vm{vmid}"),
        direct,
        ..machine
    })
}

/// `[master]`
pub(super) fn master(section: &TableReader, vip: Ipv4Addr) -> MachineRow {
    MachineRow {
        name: MASTER_HOSTNAME.into(),
        ports: ports::of_master(),
        ..proxy_keys(section, MachineKind::Pve, vip, true)
    }
}

/// Reads the keys that all kinds of row for a machine have.
fn machine(
    row: &TableReader,
    kind: MachineKind,
    address: Ipv4Addr,
    proxy: &ProxySection,
) -> MachineRow {
    let machine = proxy_keys(row, kind, address, proxy.redirect_to_https);
    MachineRow {
        ports: ports::of_row(row, &machine),
        mac: row.text("mac", mac),
        publish: row.flag_or("publish", true),
        ..machine
    }
}

/// Reads a machine's names, and how the proxy serves them.
fn proxy_keys(
    row: &TableReader,
    kind: MachineKind,
    address: Ipv4Addr,
    site_redirects_to_https: bool,
) -> MachineRow {
    let (default_scheme, tls_port, default_level) = match kind {
        MachineKind::Pve => (BackendScheme::Https, 8006, AccessLevel::Admin),
        MachineKind::Nas => (BackendScheme::Http, 443, AccessLevel::Admin),
        MachineKind::Vm(_) => (BackendScheme::Http, 443, AccessLevel::Public),
    };

    let domains = public_names(row);
    let scheme = row
        .text("scheme", values::one_of(values::SCHEMES))
        .unwrap_or(default_scheme);
    let is_passthrough = scheme == BackendScheme::Passthrough;
    let speaks_tls = is_passthrough || scheme == BackendScheme::Https;

    let redirect_to_https = row.flag("redirect_to_https");
    if is_passthrough && redirect_to_https == Some(false) {
        let wanted = "true: a name with scheme = \"passthrough\" has no plain HTTP";
        row.report("redirect_to_https", "false", wanted);
    }
    // Root's password for Proxmox VE must not cross the WAN in the clear.
    let is_proxmox_login = kind == MachineKind::Pve && speaks_tls;
    let redirects_by_default = site_redirects_to_https || is_passthrough || is_proxmox_login;

    MachineRow {
        path: row.path().to_owned(),
        kind,
        address,
        name: String::new(),
        legacy: None,
        domains,
        mac: None,
        port: row.number_or("port", if speaks_tls { tls_port } else { 80 }, PORTS),
        scheme,
        redirect_to_https: redirect_to_https.unwrap_or(redirects_by_default),
        level: row.text("level", values::level).unwrap_or(default_level),
        direct: None,
        publish: true,
        ports: Vec::new(),
    }
}

/// Reads `domain` and `aliases`, and returns each name with its key.
fn public_names(row: &TableReader) -> Vec<(&'static str, String)> {
    let domain = row.text("domain", values::name_or_wildcard);
    let mut aliases = sorted_set(row, "aliases", values::name_or_wildcard).unwrap_or_default();
    aliases.retain(|alias| Some(alias) != domain.as_ref());

    let mut names: Vec<_> = aliases
        .into_iter()
        .map(|alias| ("aliases", alias))
        .collect();
    names.extend(domain.map(|domain| ("domain", domain)));
    names
}

/// `[[redirect]]`
pub(super) fn redirect(row: &TableReader) -> Option<RedirectRow> {
    let wanted = "the name to redirect, such as old.example.com";
    let domain = row.required("domain", wanted, values::name_or_wildcard);
    let url = row.required("url", "a URL such as https://www.example.org", values::link);
    let code: u16 = row.number_or("code", 302, 0..=65_535);
    if let Err(wanted) = values::one_of(values::REDIRECT_CODES)(&code.to_string()) {
        row.report("code", code, wanted);
    }

    let append_path = row.flag("append_path");
    let url = url?;
    let has_query = url.contains(['?', '#']);
    if append_path == Some(true) && has_query {
        let wanted = "false: no path can follow the ? or # in the URL";
        row.report("append_path", "true", wanted);
    }
    let append_path = append_path.unwrap_or(!has_query && url.matches('/').count() == 2);
    Some(RedirectRow {
        path: row.path().to_owned(),
        domain: domain?,
        url,
        code,
        append_path,
    })
}

/// `[[dns.record]]`
pub(super) fn record(row: &TableReader) -> Option<DnsRecord> {
    let wanted = "a name such as mail.example.com";
    let domain = row.required("domain", wanted, values::record_name);
    let ip = row.text("ip", address);
    let cname = row.text("cname", values::record_name);
    let mx = one_or_many(row, "mx", values::mail_exchanger);
    let txt = one_or_many(row, "txt", values::txt);

    let keys: Vec<&str> = RECORD_KEYS.into_iter().filter(|key| row.has(key)).collect();
    let is_wildcard = domain.as_ref().is_some_and(|name| name.starts_with('*'));
    let listed = keys.join(" and ");
    if keys.is_empty() {
        let wanted = "its address, such as 192.168.56.250, or one of cname, mx and txt";
        row.report_missing("ip", wanted);
    } else if is_wildcard && keys != ["ip"] {
        let problem = format!("a wildcard cannot have {listed}");
        row.report_problem("domain", problem, "set only ip");
    } else if keys.contains(&"cname") && keys.len() > 1 {
        let problem = format!("{listed} are set together, but an alias has no other records");
        row.report_problem("cname", problem, "set only cname");
    } else if let Some(target) = cname.as_ref().filter(|target| target.starts_with('*')) {
        row.report("cname", target, "one name, not a wildcard");
    }

    Some(DnsRecord {
        path: row.path().to_owned(),
        domain: domain?,
        ip,
        cname,
        mx,
        txt,
    })
}

/// A string or a list of strings, sorted and without duplicates.
fn one_or_many<T: Ord>(
    row: &TableReader,
    key: &'static str,
    accept: impl Fn(&str) -> Validated<T>,
) -> Vec<T> {
    if row.list_length(key).is_some() {
        sorted_set(row, key, accept).unwrap_or_default()
    } else {
        row.text(key, accept).into_iter().collect()
    }
}
