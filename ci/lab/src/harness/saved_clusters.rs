//! Fleets in states that take minutes to reach and are saved once.

use anyhow::{Context, Result, ensure};
use cias_election::founder::ledger::Ledger;
use cias_platform::cluster::members::Members;

use super::fleet::{DiskTemplate, Fleet};
use super::install_run::{BOOT_TIMEOUT, FOUNDER_ADDRESS};
use super::ssh_node::SshNode;
use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::phases::PhaseTimes;

/// The cluster's name, by the site.
pub(crate) const CLUSTER_NAME: &str = "DLLL-CIAS";

/// The addresses that the first nodes get, by the plan.
pub(crate) const NODE_ADDRESSES: [&str; 3] = [FOUNDER_ADDRESS, "10.254.1.1", "10.254.1.2"];

/// One server that was elected, has created its cluster and serves.
pub(crate) fn saved_founder(lab: &Lab, name: &str) -> Result<Fleet> {
    Fleet::from_saved_state(
        lab,
        &DiskTemplate::unpinned(lab)?,
        name,
        ("saved-founder", 1),
        |fleet, guests| {
            wait_for_founder_ping(fleet, guests)?;
            wait_until_founder_serves(fleet, guests)
        },
    )
}

/// Waits until the founder's address answers.
fn wait_for_founder_ping(fleet: &Fleet, guests: &mut [QemuGuest]) -> Result<()> {
    guest::wait_until_all(guests, "answer of a founder", BOOT_TIMEOUT, |_| {
        Ok(fleet.net.answers_ping(FOUNDER_ADDRESS)?.then_some(()))
    })
}

/// Waits until the founder assigns addresses.
pub(crate) fn wait_until_founder_serves(fleet: &Fleet, guests: &mut [QemuGuest]) -> Result<()> {
    let node = fleet.node(FOUNDER_ADDRESS);
    guest::wait_until_all(guests, "founder that serves", BOOT_TIMEOUT, |_| {
        let quorate = read_members(fleet.node(FOUNDER_ADDRESS))?
            .is_some_and(|members| members.is_quorate_in(CLUSTER_NAME));
        let agent_status = node
            .try_run("cat /run/cias/agent.json")?
            .unwrap_or_default();
        Ok((quorate && agent_status.contains("\"phase\": \"serving\"")).then_some(()))
    })
}

/// Waits until the nodes at `addresses` form one cluster and all are done, and notes when each
/// got there.
pub(crate) fn wait_until_joined(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    addresses: &[&str],
    phases: &mut PhaseTimes,
) -> Result<()> {
    guest::wait_until_all(guests, "cluster of all", BOOT_TIMEOUT * 3, |_| {
        for address in addresses {
            let name = format!("identity settled: {address}");
            if !phases.has(&name) && fleet.net.answers_ping(address)? {
                phases.note(&name);
            }
        }

        if !phases.has(&format!("identity settled: {}", addresses[0])) {
            return Ok(None);
        }
        let Some(members) = read_members(fleet.node(addresses[0]))? else {
            return Ok(None);
        };
        if !members.is_quorate_in(CLUSTER_NAME) {
            return Ok(None);
        }
        phases.note("quorum of the founder");

        let is_online = |address: &&&str| {
            let is_at_address =
                |(name, node): (&String, &cias_platform::cluster::members::MemberNode)| {
                    node.ip.is_some_and(|ip| ip.to_string() == **address) && members.is_online(name)
                };
            members.nodes.iter().any(is_at_address)
        };
        let online: Vec<_> = addresses.iter().filter(is_online).collect();
        for address in &online {
            phases.note(&format!("in the cluster: {address}"));
        }
        Ok((online.len() == addresses.len()).then_some(()))
    })?;

    for address in addresses {
        let node = fleet.node(address);
        guest::wait_until_all(guests, &format!("done at {address}"), BOOT_TIMEOUT, |_| {
            Ok(node.is_done()?.then_some(()))
        })?;
        phases.note(&format!("all done: {address}"));
    }
    Ok(())
}

/// Waits until a shell condition holds on the node at `address`. The node itself polls it, because
/// a short moment would be over before ssh gets there.
pub(crate) fn wait_for_condition(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    address: &str,
    condition: &str,
    what: &str,
) -> Result<()> {
    // Each poll starts programs, which takes much of an emulated processor.
    let poll_loop = format!(
        "while [ $SECONDS -lt 60 ]; do if {condition}; then exit 0; fi; sleep 2; done; exit 1"
    );
    guest::wait_until_all(guests, what, BOOT_TIMEOUT, |_| {
        Ok(fleet.node(address).try_run(&poll_loop)?.map(drop))
    })
}

/// The cluster's members as `node` sees them; `None` while the node or its cluster
/// file system does not answer.
pub(crate) fn read_members(node: SshNode) -> Result<Option<Members>> {
    let text = node.try_run(&format!(
        "test -L /etc/pve/local && {}",
        crate::node_shell::PRINT_MEMBERS
    ))?;
    text.map(|text| serde_json::from_str(&text).with_context(|| format!("reading {text:?}")))
        .transpose()
}

/// The ledger as `node` sees it.
pub(crate) fn read_ledger(node: SshNode) -> Result<Ledger> {
    let text = node.run("cat /etc/pve/priv/cias/ledger/[0-9]*")?;
    let mut ledger = Ledger::default();
    ledger.load_file("the ledger", &text)?;
    Ok(ledger)
}

/// Every node at `addresses` sees all of them in one quorate cluster, and the ledger has each of
/// them once, as a member.
pub(crate) fn assert_cluster_complete(fleet: &Fleet, addresses: &[&str]) -> Result<()> {
    let nodes: Vec<SshNode> = addresses
        .iter()
        .map(|address| fleet.node(address))
        .collect();
    assert_one_cluster(&nodes)
}

/// The same for any `nodes`, such as those in containers.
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

        let conf = node.run("cat /etc/pve/cluster.conf")?;
        let count = conf.matches("<clusternode ").count();
        ensure!(
            count == nodes.len(),
            "{address}: found {count} nodes, wanted {} in:\n{conf}",
            nodes.len()
        );
    }
    Ok(())
}
