//! Renders the configuration of `haproxy`, and the files that it refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::Result;
use cias_host::render::render;
use serde_json::{Value, json};

use super::HAPROXY_CONF;
use crate::names;
use crate::schema::{BackendScheme, ErrorPage, MachineKind, MachineRow, RouterConfig};

const HAPROXY_TEMPLATE: &str =
    include_str!("../../../../../overlay/templates/gateway-haproxy.cfg.j2");

/// Renders `haproxy`'s file, maps and lists. A name with a single machine gets a line in a map
/// rather than a backend: that saves memory, and a machine that has just come back is never
/// considered down.
pub(super) fn files(
    router: &RouterConfig,
    mut values: Value,
) -> Result<Vec<(&'static str, String)>> {
    let mut sites = String::new();
    let mut urls = String::new();
    let mut shared = Vec::new();

    for (name, mut machines) in names::published(router) {
        machines.retain(|machine| machine.scheme != BackendScheme::None);
        let Some(level) = machines.iter().map(|machine| machine.level).max() else {
            continue;
        };
        if let [only] = machines[..] {
            let backend = if only.scheme == BackendScheme::Https {
                "tls"
            } else {
                "plain"
            };
            writeln!(
                sites,
                "{name} {backend}|{}|{}|{}",
                level.name(),
                only.address,
                only.port
            )?;
        } else {
            writeln!(sites, "{name} shared:{name}|{}", level.name())?;
            shared
                .push(json!({"name": name, "servers": machines.into_iter().map(backend_server).collect::<Vec<_>>()}));
        }
    }

    let mut redirects = BTreeSet::new();
    for row in &router.redirects {
        let (redirect_kind, url) = if row.append_path {
            ("prefix", row.url.trim_end_matches('/'))
        } else {
            ("location", &*row.url)
        };
        writeln!(sites, "{} {redirect_kind}{}|public", row.domain, row.code)?;
        writeln!(urls, "{} {url}", row.domain)?;
        redirects.insert((redirect_kind, row.code));
    }

    values["shared"] = json!(shared);
    values["redirects"] = json!(redirects);
    let lan = router.lan.address.network;
    let list = |networks: &[String]| {
        networks
            .iter()
            .flat_map(|network| [network, "\n"])
            .collect::<String>()
    };
    let admin = format!("{lan}\n{}", list(&router.lists.admin));
    Ok(vec![
        (
            HAPROXY_CONF,
            render(HAPROXY_CONF, HAPROXY_TEMPLATE, values)?,
        ),
        ("sites.map", sites),
        ("redirects.map", urls),
        (
            "workplace.lst",
            admin.clone() + &list(&router.lists.workplace),
        ),
        ("admin.lst", admin),
        ("error.html", error_page(&router.error_page)),
        ("vmid-map.json", vmid_map(router)?),
    ])
}

/// A guest that shares a name. Its id keeps its clients with it when other guests are added.
fn backend_server(machine: &MachineRow) -> Value {
    let id = vmid(machine);
    json!({"id": id, "address": machine.address, "port": machine.port, "tls": machine.scheme == BackendScheme::Https})
}

fn vmid(machine: &MachineRow) -> Option<u32> {
    if let MachineKind::Vm(vmid) = machine.kind {
        Some(vmid.number())
    } else {
        None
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
