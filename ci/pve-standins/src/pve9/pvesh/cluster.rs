//! Stand-ins for /cluster/status (transcript 03) and /cluster/resources (read in the source).
//!
//! The resources are only nodes and guests, without their load. Where the real nodes broadcast the
//! state of their guests, the stand-in asks each node by ssh.

use anyhow::Result;
use serde_json::{Value, json};

use crate::db::vm::GuestKind;
use crate::host::Host;
use crate::pve9::nodes::{self, Node};
use crate::pve9::options::Options;
use crate::pve9::{guests, ha, read_json};

pub fn status(host: &Host) -> Vec<Value> {
    let mut entries = Vec::new();
    let mut cluster = read_json(host, "/etc/pve/.members")["cluster"].take();
    if cluster.is_object() {
        cluster["id"] = "cluster".into();
        cluster["type"] = "cluster".into();
        entries.push(cluster);
    }

    // The real order is random, so no program may rely on it.
    for node in nodes::all(host).into_iter().rev() {
        let mut entry = json!({
            "id": format!("node/{}", node.name),
            "type": "node",
            "name": node.name,
            "nodeid": node.id,
            "level": "",
            "local": u8::from(node.name == host.name()),
            "online": u8::from(node.is_online),
        });
        if let Some(address) = node.address {
            entry["ip"] = address.into();
        }
        entries.push(entry);
    }
    entries
}

/// What a node says of its guests; nothing if it does not answer.
fn reported_guests(host: &Host, node: &Node) -> Vec<Value> {
    let ask = |(kind, name): (GuestKind, &str)| {
        if node.name == host.name() {
            return Some(guests::list(host, kind));
        }
        let mut ssh = node.ssh(host).ok()?;
        let path = format!("/nodes/localhost/{name}");
        ssh.args(["pvesh", "get", &path, "--output-format", "json"]);
        serde_json::from_slice(&ssh.output().ok()?.stdout).ok()
    };
    let kinds = [(GuestKind::Qemu, "qemu"), (GuestKind::Lxc, "lxc")];
    kinds.into_iter().filter_map(ask).flatten().collect()
}

pub fn resources(host: &Host, options: &Options) -> Result<Vec<Value>> {
    options.require_one_of("type", &["vm", "node"])?;
    let nodes = nodes::all(host);
    let mut entries = Vec::new();

    if options.text("type") != "node" {
        let guests = nodes::guests(host);
        let has_guests = |node: &Node| guests.values().any(|guest| guest.node == node.name);
        let reports: Vec<Value> = nodes
            .iter()
            .filter(|node| node.is_online && has_guests(node))
            .flat_map(|node| reported_guests(host, node))
            .collect();

        let services = ha::status::ManagerStatus::read(host).service_status;
        for (id, guest) in &guests {
            let report = reports.iter().find(|report| report["vmid"] == *id);
            let mut entry = report.map_or_else(|| json!({"status": "unknown"}), Value::clone);
            let kind = json!(guest.kind);
            entry["id"] = format!("{}/{id}", kind.as_str().unwrap_or_default()).into();
            entry["type"] = kind;
            entry["vmid"] = (*id).into();
            entry["node"] = guest.node.as_str().into();
            if let Some(service) = services.get(&ha::resource_id(guest.kind, *id)) {
                entry["hastate"] = json!(service.state);
            }
            entries.push(entry);
        }
    }

    if options.text("type") != "vm" {
        entries.extend(nodes.iter().map(|node| {
            json!({
                "id": format!("node/{}", node.name),
                "type": "node",
                "node": node.name,
                "status": if node.is_online { "online" } else { "offline" },
            })
        }));
    }
    Ok(entries)
}
