//! The names and addresses of the lab's cluster, and the check that nodes are in it.

use anyhow::{Context, Result, ensure};
use cias_election::founder::ledger::Ledger;
use cias_platform::cluster::members::Members;
use toml_edit::DocumentMut;

use super::install_run::FOUNDER_ADDRESS;
use super::ssh_node::SshNode;

/// The cluster's name, by the site.
pub(crate) const CLUSTER_NAME: &str = "DLLL-CIAS";

/// The addresses that the first nodes get, by the plan.
pub(crate) const NODE_ADDRESSES: [&str; 3] = [FOUNDER_ADDRESS, "10.254.1.1", "10.254.1.2"];

/// The VIP, by the address plan.
pub(crate) const VIP: &str = "10.254.0.254";

/// Takes the pin out of a site.
pub(crate) fn unpin_founder(site: &mut DocumentMut) {
    if let Some(role) = site["role"].as_table_like_mut() {
        role.remove("founder");
    }
}

/// The cluster's members as `node` sees them; `None` while the node or its cluster
/// file system does not answer.
fn read_members(node: SshNode) -> Result<Option<Members>> {
    let text = node.try_run(&format!(
        "test -L /etc/pve/local && {}",
        crate::node_shell::PRINT_MEMBERS
    ))?;
    text.map(|text| serde_json::from_str(&text).with_context(|| format!("reading {text:?}")))
        .transpose()
}

/// The ledger as `node` sees it.
fn read_ledger(node: SshNode) -> Result<Ledger> {
    let text = node.run("cat /etc/pve/priv/cias/ledger/[0-9]*")?;
    let mut ledger = Ledger::default();
    ledger.load_file("the ledger", &text)?;
    Ok(ledger)
}

/// Each of the `nodes` sees all of them in one quorate cluster, and the ledger has each of them
/// once, as a member.
pub(crate) fn assert_one_cluster(nodes: &[SshNode]) -> Result<()> {
    for &node in nodes {
        let address = node.address;
        let found = read_members(node)?.with_context(|| format!("{address}: found no cluster"))?;
        let online = found
            .nodes
            .keys()
            .filter(|name| found.is_online(name))
            .count();
        ensure!(
            found.is_quorate_in(CLUSTER_NAME)
                && online == nodes.len()
                && found.nodes.len() == online,
            "{address}: found {found:?}, wanted {CLUSTER_NAME} with {} nodes, quorate, all online",
            nodes.len()
        );

        let ledger = read_ledger(node)?;
        let entries: Vec<_> = ledger.entries().collect();
        for other in nodes {
            let wanted = other.address;
            let has_address = |entry: &&&cias_election::founder::ledger::LedgerEntry| {
                entry.identity.address.to_string() == wanted
            };
            let entry = entries
                .iter()
                .find(has_address)
                .with_context(|| format!("{address}: {wanted} is not in the ledger"))?;
            ensure!(
                entry.state.name() == "member",
                "{address}: found {entry:?}, wanted a member"
            );
            other.assert_output("hostname", &entry.identity.name)?;
        }
        ensure!(
            entries.len() == nodes.len(),
            "{address}: found {entries:?}, wanted one entry for each node"
        );

        // Proxmox VE 3.2 has the first of these files and entries, and 9 the second.
        let conf = node.run("cat /etc/pve/cluster.conf || cat /etc/pve/corosync.conf")?;
        let count = conf.matches("<clusternode ").count() + conf.matches("ring0_addr:").count();
        ensure!(
            count == nodes.len(),
            "{address}: found {count} nodes, wanted {} in:\n{conf}",
            nodes.len()
        );
    }
    Ok(())
}
