//! Renders the configuration of nftables, `haproxy` and dnsmasq. The output does not depend on the
//! order of the rows. Per-row lines are written here; the rest is in `overlay/templates`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::render::render;
use cias_site::InterfaceAddress;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::forwards::ForwardTable;
use super::names;
use super::schema::{BackendScheme, ErrorPage, MachineKind, MachineRow, RouterConfig, TlsMode};

pub(crate) const NFTABLES_CONF: &str = "nftables.conf";

/// `haproxy`'s main file, which refers to its maps and lists.
pub(crate) const HAPROXY_CONF: &str = "haproxy.cfg";

pub(crate) const DNSMASQ_CONF: &str = "dnsmasq.conf";

/// The serialised [`NetworkPlan`].
pub(crate) const NETWORK_JSON: &str = "network.json";

const NFTABLES_TEMPLATE: &str =
    include_str!("../../../../overlay/templates/gateway-nftables.conf.j2");
const CLOSED_FIREWALL_TEMPLATE: &str =
    include_str!("../../../../overlay/templates/gateway-closed.conf.j2");
const HAPROXY_TEMPLATE: &str = include_str!("../../../../overlay/templates/gateway-haproxy.cfg.j2");
const DNSMASQ_TEMPLATE: &str =
    include_str!("../../../../overlay/templates/gateway-dnsmasq.conf.j2");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NicPlan {
    pub(crate) device: String,
    pub(crate) prefix: u8,
    /// The gateway's own address comes first.
    pub(crate) addresses: Vec<Ipv4Addr>,
}

impl NicPlan {
    /// The NIC `device` with a single address.
    pub(crate) fn new(device: &str, own: InterfaceAddress) -> Self {
        Self {
            device: device.to_owned(),
            prefix: own.network.prefix,
            addresses: vec![own.address],
        }
    }
}

/// What the appliance needs to know to activate and test the rendered files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NetworkPlan {
    pub(crate) lan: NicPlan,
    pub(crate) wan: NicPlan,
    /// The upstream router.
    pub(crate) gateway: Ipv4Addr,
    /// The Master's VIP.
    pub(crate) master: Ipv4Addr,
    /// The gateway's fully qualified name.
    pub(crate) name: String,
    /// The proxy's port.
    pub(crate) http_port: u16,
    pub(crate) tls: TlsMode,
}

/// The text of each file, by its name.
#[derive(Debug, PartialEq, Eq)]
pub struct RenderedFiles(pub BTreeMap<&'static str, String>);

impl RenderedFiles {
    pub fn of(router: &RouterConfig) -> Result<Self> {
        let table = ForwardTable::of(router);
        let lan = router.lan.address.network;
        let mut values = serde_json::to_value(router)?;
        values["own"] = json!(router.lan.address.address);
        values["inside"] = json!(lan);
        values["base"] = json!(lan.base);
        values["mask"] = json!(lan.mask());
        values["cache"] = json!((16 * router.machines.len()).max(10_000));
        values["lan"]["has_macs"] = json!(!router.lan.mgmt_macs.is_empty());

        let mut files = BTreeMap::from([
            (NFTABLES_CONF, nftables(router, &table, &values)?),
            (DNSMASQ_CONF, dnsmasq(router, &values)?),
            (
                NETWORK_JSON,
                serde_json::to_string_pretty(&network_plan(router, &table))? + "\n",
            ),
            ("error.html", error_page(&router.error_page)),
            (
                "hosts.export",
                names::hosts_file(&names::public_records(router)),
            ),
            ("vmid-map.json", vmid_map(router)?),
        ]);
        files.extend(haproxy(router, values)?);
        Ok(Self(files))
    }

    /// Writes the files into `directory`, creating it if needed.
    pub fn write(&self, directory: &Path) -> Result<()> {
        if !directory.is_dir() {
            files::create_dir(directory, 0o755)?;
        }
        for (name, text) in &self.0 {
            files::write(&directory.join(name), text, 0o644)?;
        }
        Ok(())
    }
}

/// The firewall of a gateway that has no `router.toml` yet.
pub(crate) fn closed_firewall(device: &str, master: Ipv4Addr) -> Result<String> {
    render(
        NFTABLES_CONF,
        CLOSED_FIREWALL_TEMPLATE,
        json!({"device": device, "master": master}),
    )
}

fn network_plan(router: &RouterConfig, table: &ForwardTable) -> NetworkPlan {
    let addresses = router
        .external
        .all()
        .chain(table.direct.iter().map(|direct| direct.outside))
        .collect();
    NetworkPlan {
        lan: NicPlan::new(&router.lan.device, router.lan.address),
        wan: NicPlan {
            device: router.wan.device.clone(),
            prefix: router.wan.prefix,
            addresses,
        },
        gateway: router.wan.gateway,
        master: router.lan.master_vip,
        name: format!("{}.{}", router.site.hostname, router.site.domain),
        http_port: router.proxy.http_port,
        tls: router.proxy.tls,
    }
}

fn nftables(router: &RouterConfig, table: &ForwardTable, values: &Value) -> Result<String> {
    let mut sets = BTreeMap::<String, String>::new();
    let mut add = |set: &str, element: &dyn std::fmt::Display| {
        writeln!(sets.entry(set.to_owned()).or_default(), "    {element},")
    };
    let RouterConfig {
        lists,
        lan,
        external,
        ..
    } = router;

    // Administrators may also do everything that the workplace may.
    let workplace: BTreeSet<_> = lists.workplace.iter().chain(&lists.admin).collect();
    for network in workplace {
        add("workplace", network)?;
    }
    for (set, elements) in [
        ("admin", &lists.admin),
        ("blacklist", &lists.blacklist),
        ("mgmt_macs", &lan.mgmt_macs),
    ] {
        for element in elements {
            add(set, element)?;
        }
    }
    for address in &lan.mgmt_ssh {
        add("mgmt_ssh", address)?;
    }
    for address in external.all().chain([lan.address.address]) {
        add("proxied", &address)?;
    }

    for forward in &table.forwards {
        let key = format!(
            "{} . {} . {}",
            forward.protocol,
            forward.outside.ip(),
            forward.outside.port()
        );
        let set = format!("ports_{}", forward.level.name());
        let to = forward.inside;
        add(&set, &format_args!("{key} : {} . {}", to.ip(), to.port()))?;
        if forward.log {
            add("logged", &key)?;
        }
    }
    for direct in &table.direct {
        let outside = direct.outside;
        let inside = direct.inside;
        add(
            &format!("direct_{}", direct.level.name()),
            &format_args!("{outside} : {inside}"),
        )?;
        add("egress_of_machine", &format_args!("{inside} : {outside}"))?;
    }

    for machine in &router.machines {
        if machine.kind == MachineKind::Nas
            && let Some(to) = external.nas
        {
            add(
                "egress_of_machine",
                &format_args!("{} : {to}", machine.address),
            )?;
        }
    }
    for (index, to) in &external.vm {
        add("egress_of_index", &format_args!("10.{index}.0.0/16 : {to}"))?;
    }

    let mut text = render(NFTABLES_CONF, NFTABLES_TEMPLATE, values)?;
    for (set, elements) in sets {
        writeln!(text, "add element ip cias {set} {{\n{elements}}}")?;
    }
    Ok(text)
}

/// Renders `haproxy`'s file, maps and lists. A name with a single machine gets a line in a map
/// rather than a backend: that saves memory, and a machine that has just come back is never
/// considered down.
fn haproxy(router: &RouterConfig, mut values: Value) -> Result<[(&'static str, String); 5]> {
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
    Ok([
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

fn dnsmasq(router: &RouterConfig, values: &Value) -> Result<String> {
    let mut text = render(DNSMASQ_CONF, DNSMASQ_TEMPLATE, values)?;

    for host in names::lan_records(router)
        .into_iter()
        .chain(names::public_records(router))
    {
        writeln!(
            text,
            "host-record={},{}",
            host.names.join(","),
            host.address
        )?;
    }

    for machine in &router.machines {
        if router.dhcp.enable
            && let Some(mac) = &machine.mac
        {
            writeln!(
                text,
                "dhcp-host={mac},{},{}",
                machine.address, router.dhcp.lease
            )?;
        }
    }
    Ok(text)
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
