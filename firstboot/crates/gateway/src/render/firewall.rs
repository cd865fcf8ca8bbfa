//! Renders the rules of nftables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::render::render;
use serde_json::{Value, json};

use super::NFTABLES_CONF;
use crate::forwards::ForwardTable;
use crate::schema::{MachineKind, MachineRow, RouterConfig};

const NFTABLES_TEMPLATE: &str =
    include_str!("../../../../../overlay/templates/gateway-nftables.conf.j2");
const CLOSED_FIREWALL_TEMPLATE: &str =
    include_str!("../../../../../overlay/templates/gateway-closed.conf.j2");

const FTP_PORT: u16 = 21;

/// The firewall of a gateway that has no `router.toml` yet.
pub(crate) fn closed_firewall(device: &str, master: Ipv4Addr) -> Result<String> {
    let values = json!({"device": device, "master": master});
    render(NFTABLES_CONF, CLOSED_FIREWALL_TEMPLATE, values)
}

pub(super) fn rules(router: &RouterConfig, table: &ForwardTable, values: &Value) -> Result<String> {
    let mut sets = BTreeMap::<String, String>::new();
    let mut add = |set: &str, element: &dyn std::fmt::Display| {
        writeln!(sets.entry(set.to_owned()).or_default(), "    {element},")
    };
    let (lists, lan, external) = (&router.lists, &router.lan, &router.external);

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

    for address in likely_masters(router) {
        add("likely_masters", &address)?;
    }

    for forward in table.forwards.iter().flat_map(|range| range.single_ports()) {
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
        if forward.protocol == "tcp" && to.port() == FTP_PORT {
            add("ftp_servers", &key)?;
        }
    }
    for direct in &table.direct {
        let outside = direct.outside;
        let inside = direct.inside;
        let set = format!("direct_{}", direct.level.name());
        add(&set, &format_args!("{outside} : {inside}"))?;
    }
    for (inside, outside) in table.own_wan_addresses(router) {
        add("egress_of_machine", &format_args!("{inside} : {outside}"))?;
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

/// The VIP, and the nodes of the founder's row.
fn likely_masters(router: &RouterConfig) -> impl Iterator<Item = Ipv4Addr> {
    let is_in_row_zero =
        |node: &&MachineRow| node.kind == MachineKind::Pve && node.address.octets()[2] == 0;
    let nodes = router.machines.iter().filter(is_in_row_zero);
    [router.lan.master_vip]
        .into_iter()
        .chain(nodes.map(|node| node.address))
}
