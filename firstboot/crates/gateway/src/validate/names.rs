//! Checks the names in `router.toml`: each has one owner, and can be served as the file says.

use std::collections::{BTreeMap, BTreeSet};

use cias_site::findings::Findings;

use super::UniqueClaims;
use crate::names::{self, Zones};
use crate::schema::{
    BackendScheme, MASTER_HOSTNAME, MachineKind, MachineRow, RedirectRow, RouterConfig, TlsMode,
};
use crate::{access, values};

/// dnsmasq keeps wildcards and all records other than addresses in lists, which it searches for
/// each query.
const MAX_LISTED_RECORDS: usize = 5000;

pub(super) fn check_names(router: &RouterConfig, findings: &Findings) {
    let zones = Zones::of(router);
    check_owners(router, findings);
    check_record_count(router, findings);
    check_aliases(router, &zones, findings);
    warn_of_redirect_loops(router, findings);
    warn_of_mixed_levels(router, findings);
    warn_of_quoted_texts(router, findings);
    if router.dns.authoritative_on_wan && !findings.has_error("site.domain") {
        warn_of_names_in_no_zone(router, &zones, findings);
    }
}

/// The names of machines and redirects, each with the path of its row and its key.
fn served_names(router: &RouterConfig) -> Vec<(&str, &str, &str)> {
    let mut served = Vec::new();
    for machine in router.all_machines().filter(|machine| machine.publish) {
        for (key, name) in &machine.domains {
            served.push((&**name, &*machine.path, *key));
        }
    }
    for redirect in &router.redirects {
        served.push((&redirect.domain, &redirect.path, "domain"));
    }
    served
}

fn check_owners(router: &RouterConfig, findings: &Findings) {
    let mut names = UniqueClaims::new(findings, "a name of its own; only guests may share one");
    let fqdn = |name: &str| format!("{name}.{}", router.site.domain);
    names.claim(fqdn(MASTER_HOSTNAME), "lan.master_vip".into());
    names.claim(fqdn(&router.site.hostname), "site.hostname".into());
    names.claim(fqdn(&router.dns.nameserver), "dns.nameserver".into());

    for (key, name) in &router.master.domains {
        names.claim(name.clone(), format!("master.{key}"));
    }

    let mut seen_guests = BTreeSet::new();
    let mut seen_guest_names = BTreeSet::new();
    for machine in &router.machines {
        let path = |key: &str| format!("{}.{key}", machine.path);
        let is_guest = matches!(machine.kind, MachineKind::Vm(_));
        // A second row for one guest already has a finding about its address.
        if !is_guest || seen_guests.insert(machine.address) {
            let key = if is_guest { "vmid" } else { "node" };
            names.claim(fqdn(&machine.name), path(key));
        }
        if let Some(legacy) = &machine.legacy {
            names.claim(fqdn(legacy), path("legacy"));
        }
        for (key, name) in &machine.domains {
            if !is_guest || seen_guest_names.insert(name) {
                names.claim(name.clone(), path(key));
            }
        }
    }

    for redirect in &router.redirects {
        names.claim(redirect.domain.clone(), format!("{}.domain", redirect.path));
    }

    // MX and TXT records may be added to the name of a machine or a redirect.
    let mut record_names = UniqueClaims::new(findings, "one row with all records of this name");
    for record in &router.dns.records {
        let path = format!("{}.domain", record.path);
        let is_second_row = record_names.owners.contains_key(&record.domain);
        if !is_second_row && (record.ip.is_some() || record.cname.is_some()) {
            names.claim(record.domain.clone(), path.clone());
        }
        record_names.claim(&record.domain, path);
    }
}

/// Checks that each redirect to HTTPS leads somewhere, that no login lacks one, and that a name has
/// one kind of TLS.
pub(super) fn check_https(router: &RouterConfig, findings: &Findings) {
    if router.proxy.redirect_to_https && router.proxy.tls == TlsMode::Off {
        findings.report_problem(
            "proxy.redirect_to_https",
            "there is no HTTPS, because proxy.tls is off",
            "set this key to false, or change proxy.tls",
        );
        return;
    }

    warn_of_redirects_to_stricter_ports(router, findings);

    let mut first_of_name = BTreeMap::new();
    for machine in router.all_machines().filter(|machine| machine.is_proxied()) {
        if machine.redirect_to_https && router.https_port_of(machine).is_none() {
            findings.warn(
                &format!("{}.redirect_to_https", machine.path),
                "the proxy refuses this name: it is for HTTPS only, but proxy.tls is off and no HTTPS port is forwarded",
            );
        }

        let is_proxmox_login =
            machine.kind == MachineKind::Pve && machine.scheme == BackendScheme::Https;
        if is_proxmox_login && !machine.redirect_to_https {
            findings.warn(
                &format!("{}.redirect_to_https", machine.path),
                "the login to Proxmox VE is offered over plain HTTP, so root's password crosses the WAN in the clear; remove this key",
            );
        }

        let is_passthrough = |row: &MachineRow| row.scheme == BackendScheme::Passthrough;
        for (_, name) in &machine.domains {
            let first = *first_of_name.entry(name).or_insert(machine);
            if is_passthrough(first) != is_passthrough(machine) {
                let line = findings.line_of(&first.path);
                findings.report_problem(
                    &format!("{}.scheme", machine.path),
                    format!("{name} is used with and without passthrough (line {line})"),
                    "use passthrough for all machines of a name, or for none",
                );
            }
        }
    }
}

/// Such a name works for the administrator who tries it, and times out for its visitors.
fn warn_of_redirects_to_stricter_ports(router: &RouterConfig, findings: &Findings) {
    let mut behind_proxy = BTreeMap::new();
    for name in access::by_name(router)
        .into_values()
        .filter(|name| !name.is_direct)
    {
        behind_proxy.extend(
            name.machines
                .into_iter()
                .map(|machine| (&machine.path, machine)),
        );
    }

    for (path, machine) in behind_proxy {
        if machine.redirect_to_https
            && let Some(port) = router.https_port_of(machine)
            && let Some(port_level) = router.https_level_of(machine)
            && port_level > machine.level
        {
            let consequence = format!(
                "visitors of {} are sent to port {port}, which admits only the level {}; turn proxy.tls on, or give that port the level {}",
                machine.name,
                port_level.name(),
                machine.level.name()
            );
            findings.warn(&format!("{path}.redirect_to_https"), &consequence);
        }
    }
}

/// Zone files and providers' instructions put quotes around a text, which are no part of it.
fn warn_of_quoted_texts(router: &RouterConfig, findings: &Findings) {
    let is_quoted = |text: &String| text.trim_start_matches([' ', '(']).starts_with(['"', '\'']);
    for record in &router.dns.records {
        if record.txt.iter().any(is_quoted) {
            let consequence = format!(
                "the quotes become part of the text of {}, so mail servers ignore it as SPF, DKIM or DMARC; remove them, and join the parts of a long text",
                record.domain
            );
            findings.warn(&format!("{}.txt", record.path), &consequence);
        }
    }
}

fn check_record_count(router: &RouterConfig, findings: &Findings) {
    let served = served_names(router);
    let wildcards: BTreeSet<&str> = served
        .iter()
        .map(|(name, ..)| *name)
        .filter(|name| name.starts_with('*'))
        .collect();

    let mut count = wildcards.len();
    for record in &router.dns.records {
        let is_alias = record.cname.is_some() || record.domain.starts_with('*');
        count += usize::from(is_alias) + record.mx.len() + record.txt.len();
    }
    if count > MAX_LISTED_RECORDS {
        let found = format!("{count} wildcards and CNAME, MX and TXT records");
        findings.report("dns.record", found, format!("at most {MAX_LISTED_RECORDS}"));
    }
}

/// Checks the CNAME records. dnsmasq adds the target's address only if it serves that to the WAN.
fn check_aliases(router: &RouterConfig, zones: &Zones, findings: &Findings) {
    let mut aliases = BTreeMap::new();
    for record in &router.dns.records {
        if let Some(target) = &record.cname {
            aliases.insert(&record.domain, (target, &record.path));
        }
    }
    if aliases.is_empty() {
        return;
    }

    let lan = router.lan.address.network;
    let mut hosts = names::public_records(router);
    hosts.retain(|host| !lan.contains(host.address));
    let known_targets: BTreeSet<&String> = hosts.iter().flat_map(|host| &host.names).collect();

    for (name, (target, row)) in &aliases {
        let path = format!("{row}.cname");
        if zones.is_apex(name) {
            let problem = format!("the zone {name} cannot be an alias");
            findings.report_problem(&path, problem, "set ip instead");
        } else if aliases.contains_key(target) {
            let found = format!("{target}, which is an alias too");
            findings.report(&path, found, "the name that has the address");
        } else if !known_targets.contains(target) && !name.contains('_') {
            let consequence = format!(
                "the LAN gets this alias without the address of {target}, which most programs cannot use; if they need the name, give it an ip instead"
            );
            findings.warn(&path, &consequence);
        }
    }
}

fn warn_of_redirect_loops(router: &RouterConfig, findings: &Findings) {
    let served: BTreeSet<&str> = served_names(router)
        .into_iter()
        .map(|(name, ..)| name)
        .collect();
    for redirect in &router.redirects {
        let Some(host) = host_at_proxy(router, redirect) else {
            continue;
        };

        let wildcards = names::parents(&host).map(|parent| format!("*.{parent}"));
        let mut candidates = [host.clone()].into_iter().chain(wildcards);
        let serving_name = candidates.find(|name| served.contains(&**name));
        if serving_name.as_ref() == Some(&redirect.domain) {
            findings.warn(
                &format!("{}.url", redirect.path),
                &format!("{host} is redirected to itself, so browsers give up; for HTTPS, use redirect_to_https on the machine's row"),
            );
        }
    }
}

/// The host in the redirect's URL, unless the URL has a port that is not the proxy's.
fn host_at_proxy(router: &RouterConfig, redirect: &RedirectRow) -> Option<String> {
    let authority = values::url_authority(&redirect.url);
    let Some((host, port)) = authority.split_once(':') else {
        return values::domain(authority).ok();
    };

    let proxy_ports = [router.proxy.http_port, router.proxy.https_port];
    if !proxy_ports.contains(&port.parse().ok()?) {
        return None;
    }
    values::domain(host).ok()
}

/// A shared name has the strictest level of its guests, but each guest's ports have its own.
fn warn_of_mixed_levels(router: &RouterConfig, findings: &Findings) {
    for (name, machines) in names::published(router) {
        let Some(strictest) = machines.iter().map(|machine| machine.level).max() else {
            continue;
        };
        for machine in machines.iter().filter(|machine| machine.level < strictest) {
            let consequence = format!(
                "{name} is for the level {0}, but the forwarded ports and other names of {1}, which shares it, are not; set level = \"{0}\" there too",
                strictest.name(),
                machine.name
            );
            findings.warn(&format!("{}.level", machine.path), &consequence);
        }
    }
}

/// Warns once for each domain that has such names.
fn warn_of_names_in_no_zone(router: &RouterConfig, zones: &Zones, findings: &Findings) {
    let mut seen_domains = BTreeSet::new();
    for (name, row, key) in served_names(router) {
        if zones.is_apex(name) || zones.has_below_apex(name) {
            continue;
        }

        let domain = names::parents(name)
            .find(|parent| parent.contains('.'))
            .unwrap_or(name);
        let is_first_name = seen_domains.insert(domain);
        if is_first_name {
            let consequence = format!(
                "{name} is in none of the gateway's zones, so the WAN finds it only if another name server has it; or add {domain} to dns.zones"
            );
            findings.warn(&format!("{row}.{key}"), &consequence);
        }
    }
}
