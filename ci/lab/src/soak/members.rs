//! A stand-in for corosync's membership: the lab tells each node who is online.

use anyhow::Result;
use cias_host::files;
use serde_json::json;

use super::node::SoakNode;

/// Writes `.members` of each node that is on.
pub(crate) fn write_members_files(nodes: &[SoakNode]) -> Result<()> {
    for node in nodes {
        let Ok(root) = node.root() else { continue };
        let sees = |other: &&SoakNode| {
            other.identity == node.identity
                || (node.is_reachable() && other.is_reachable() && !root.exists("/run/no-corosync"))
        };
        let is_quorate =
            nodes.iter().filter(sees).count() * 2 > nodes.len() || root.exists("/run/expects-one");

        let entry = |other| json!({"online": u8::from(sees(&other)), "ip": other.identity.address});
        let list: serde_json::Map<_, _> = nodes
            .iter()
            .map(|other| (other.identity.name.clone(), entry(other)))
            .collect();
        let members = json!({
            "nodename": node.identity.name,
            "cluster": {"name": "DLLL-CIAS", "quorate": u8::from(is_quorate)},
            "nodelist": list,
        });
        files::write_if_changed(
            &node.directory.join("etc/pve/.members"),
            members.to_string(),
            0o644,
        )?;
    }
    Ok(())
}
