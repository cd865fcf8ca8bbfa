//! Renders the configuration of `haproxy`, and the files that it refers to.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::render::render;
use serde::Serialize;
use serde_json::{Value, json};

use super::HAPROXY_CONF;
use crate::appliance::{ACME_CHALLENGE_MAP, PROXY_LOG_ADDRESS};
use crate::names;
use crate::numbers::ADMIN_PAGE_BACKEND;
use crate::schema::{
    AccessLevel, BackendScheme, ErrorPage, MachineKind, MachineRow, RedirectRow, RouterConfig,
};

const HAPROXY_TEMPLATE: &str =
    include_str!("../../../../../overlay/templates/gateway-haproxy.cfg.j2");

/// Where a machine with its own certificate answers the challenges of an ACME server.
const ACME_CHALLENGE_PORT: u16 = 80;

/// The backend of a name that several guests share.
#[derive(Serialize)]
struct SharedBackend {
    name: String,
    is_passthrough: bool,
    servers: Vec<BackendServer>,
}

#[derive(Serialize)]
struct BackendServer {
    /// The VMID, which keeps the guest's clients with it when other guests are added.
    id: Option<u32>,
    address: Ipv4Addr,
    port: u16,
    /// Whether the proxy speaks TLS to the guest.
    tls: bool,
}

/// What the proxy does with each name. A name with a single machine gets a line in a map rather
/// than a backend: that saves memory, and a machine that has just come back is never considered
/// down.
#[derive(Default)]
struct ProxyMaps<'r> {
    /// The backend and the access level of each name, for HTTP requests.
    sites_map: String,
    /// The same for TLS that is passed through.
    passthrough_map: String,
    /// The port to which plain HTTP is redirected, or `none` if it is refused.
    https_map: String,
    /// The URL of each redirect.
    redirects_map: String,
    wildcards: Vec<&'r str>,
    shared_backends: Vec<SharedBackend>,
    /// Each kind of redirect that is used, with its status.
    redirect_kinds: BTreeSet<(&'static str, u16)>,
}

impl<'r> ProxyMaps<'r> {
    fn of(router: &'r RouterConfig) -> Result<Self> {
        let mut maps = Self::default();
        for (name, mut machines) in names::published(router) {
            machines.retain(|machine| machine.scheme != BackendScheme::None);
            maps.add_name(router, name, &machines)?;
            maps.note_wildcard(name);
        }
        for row in &router.redirects {
            maps.add_redirect(row)?;
            maps.note_wildcard(&row.domain);
        }
        Ok(maps)
    }

    fn add_name(
        &mut self,
        router: &RouterConfig,
        name: &str,
        machines: &[&MachineRow],
    ) -> Result<()> {
        let Some(level) = machines.iter().map(|machine| machine.level).max() else {
            // The name is only in the DNS. Its line keeps a wildcard from taking it.
            return Ok(writeln!(self.sites_map, "{name} unknown|public")?);
        };

        let first = machines[0];
        let route = if first.scheme == BackendScheme::Passthrough {
            // All other plain HTTP is redirected.
            single_route("plain", level, first.address, ACME_CHALLENGE_PORT)
        } else if machines.len() > 1 {
            self.add_shared_backend(name, level, machines, false)
        } else if first.scheme == BackendScheme::Https {
            single_route("tls", level, first.address, first.port)
        } else {
            single_route("plain", level, first.address, first.port)
        };
        writeln!(self.sites_map, "{name} {route}")?;

        if machines
            .iter()
            .all(|machine| router.passes_tls_through(machine))
        {
            let route = if machines.len() > 1 {
                self.add_shared_backend(name, level, machines, true)
            } else if vmid(first).is_some() {
                single_route("passthrough", level, first.address, first.port)
            } else {
                single_route("passthrough-host", level, first.address, first.port)
            };
            writeln!(self.passthrough_map, "{name} {route}")?;
        }

        if let Some(machine) = machines.iter().find(|machine| machine.redirect_to_https) {
            match router.https_port_of(machine) {
                Some(port) => writeln!(self.https_map, "{name} {port}")?,
                None => writeln!(self.https_map, "{name} none")?,
            }
        }
        Ok(())
    }

    /// Returns the value for a map that leads to the new backend.
    fn add_shared_backend(
        &mut self,
        name: &str,
        level: AccessLevel,
        machines: &[&MachineRow],
        is_passthrough: bool,
    ) -> String {
        let server = |machine: &&MachineRow| BackendServer {
            id: vmid(machine),
            address: machine.address,
            port: machine.port,
            tls: machine.scheme == BackendScheme::Https && !is_passthrough,
        };
        let kind = if is_passthrough {
            "passthrough"
        } else {
            "shared"
        };
        // A backend's name cannot contain `*`, and a domain cannot contain `:`.
        let backend = format!("{kind}:{}", name.replace('*', ":"));

        let route = format!("{backend}|{}", level.name());
        self.shared_backends.push(SharedBackend {
            name: backend,
            is_passthrough,
            servers: machines.iter().map(server).collect(),
        });
        route
    }

    fn add_redirect(&mut self, row: &RedirectRow) -> Result<()> {
        let (kind, url) = if row.append_path {
            ("prefix", row.url.trim_end_matches('/'))
        } else {
            ("location", &*row.url)
        };
        writeln!(self.sites_map, "{} {kind}{}|public", row.domain, row.code)?;
        writeln!(self.redirects_map, "{} {url}", row.domain)?;
        self.redirect_kinds.insert((kind, row.code));
        Ok(())
    }

    fn note_wildcard(&mut self, name: &'r str) {
        if name.starts_with("*.") {
            self.wildcards.push(name);
        }
    }

    /// Maps the end of a name to its wildcard. `haproxy` takes the first line that matches, so the
    /// longest comes first.
    fn wildcards_map(&mut self) -> Result<String> {
        self.wildcards.sort_by_key(|name| Reverse(name.len()));

        let mut map = String::new();
        for name in &self.wildcards {
            writeln!(map, "{} {name}", name.trim_start_matches('*'))?;
        }
        Ok(map)
    }
}

/// The value for a map that leads through `backend` to one machine.
fn single_route(backend: &str, level: AccessLevel, address: Ipv4Addr, port: u16) -> String {
    format!("{backend}|{}|{address}|{port}", level.name())
}

/// Renders `haproxy`'s file, maps and lists.
pub(super) fn files(
    router: &RouterConfig,
    mut values: Value,
) -> Result<Vec<(&'static str, String)>> {
    let mut maps = ProxyMaps::of(router)?;
    values["shared"] = json!(maps.shared_backends);
    values["redirects"] = json!(maps.redirect_kinds);
    values["has_passthrough"] = json!(!maps.passthrough_map.is_empty());
    values["log_address"] = json!(PROXY_LOG_ADDRESS);
    values["acme_map"] = json!(ACME_CHALLENGE_MAP);
    values["admin_page"]["backend"] = json!(ADMIN_PAGE_BACKEND);

    let lan = router.lan.address.network;
    let admin_list = format!("{lan}\n{}", one_per_line(&router.lists.admin));
    let workplace_list = admin_list.clone() + &one_per_line(&router.lists.workplace);
    let config = render(HAPROXY_CONF, HAPROXY_TEMPLATE, values)?;
    Ok(vec![
        (HAPROXY_CONF, config),
        ("wildcards.map", maps.wildcards_map()?),
        ("sites.map", maps.sites_map),
        ("passthrough.map", maps.passthrough_map),
        ("https.map", maps.https_map),
        ("redirects.map", maps.redirects_map),
        ("workplace.lst", workplace_list),
        ("admin.lst", admin_list),
        ("error.html", error_page(&router.error_page)),
        ("vmid-map.json", vmid_map(router)?),
    ])
}

fn one_per_line(networks: &[String]) -> String {
    networks
        .iter()
        .flat_map(|network| [network, "\n"])
        .collect()
}

fn vmid(machine: &MachineRow) -> Option<u32> {
    match machine.kind {
        MachineKind::Vm(vmid) => Some(vmid.number()),
        _ => None,
    }
}

/// The guests behind each name, for administrators' scripts.
fn vmid_map(router: &RouterConfig) -> Result<String> {
    let mut all = BTreeMap::new();
    for (name, machines) in names::published(router) {
        let guests: Vec<u32> = machines.into_iter().filter_map(vmid).collect();
        if !guests.is_empty() {
            all.insert(name, guests);
        }
    }
    Ok(serde_json::to_string(&all)? + "\n")
}

fn error_page(page: &ErrorPage) -> String {
    let escaped = |text: &str| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&quot;")
    };

    let title = escaped(&page.title);
    let message = if page.html {
        page.message.clone()
    } else {
        format!("<p>{}</p>", escaped(&page.message))
    };
    let link = |(label, url): &(&str, String)| format!("<a href=\"{}\">{label}</a>", escaped(url));
    let links: Vec<String> = page.links.iter().map(link).collect();
    format!(
        "<!DOCTYPE html>\n<meta charset=\"utf-8\">\n<title>{title}</title>\n<h1>{title}</h1>\n{message}\n<nav>{}</nav>\n",
        links.join(" | ")
    )
}
