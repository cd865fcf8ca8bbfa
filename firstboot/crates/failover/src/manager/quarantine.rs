//! Keeps the chunks of a rival history away from the metadata server (`moosefs::rival`).
//!
//! A node learns that its history has lost only after the network is back, and its chunkserver
//! could connect before that. So the Master's firewall refuses the daemons of each node that missed
//! a `cias promote --alone`, until that node has the new history. From then on the node itself
//! keeps its chunkserver out if it has to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::networks::links;
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{address_conflict, peers};
use cias_guests::failover_context::lock;
use cias_host::clock;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::system::{Sysroot, System};
use cias_notify::event::EventKind;
use cias_platform::iptables;
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::history::{HistoryLabel, MetadataSummary};
use cias_storage::moosefs::rival::{self, ChunkQuarantine, HistoryFork};
use nix::sys::signal::Signal;

use super::FailoverManager;
use super::metadata_sources::MetadataSource;

const ABSENT_NODES_CHAIN: &str = "cias-absent";

/// Covers the ports for metaloggers and chunkservers. A metalogger would overwrite the logs that
/// reveal a rival history. All rules are spelled as `iptables-save` prints them, so that they can
/// be compared.
const JUMP_RULE: &str = "INPUT -p tcp -m tcp --dport 9419:9420 -j cias-absent";

/// How often the rules are checked while there are any: somebody may have flushed them.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a node may be online in Proxmox VE without an election daemon before it counts as
/// reinstalled.
const REINSTALLED_AFTER: Duration = Duration::from_mins(1);

/// The label of the history that the takeover in `term` starts from the `restored` metadata.
pub(super) fn next_label(
    root: &Sysroot,
    view: &ElectorView,
    sources: &[MetadataSource],
    restored: &MetadataSummary,
    term: u64,
) -> Result<HistoryLabel> {
    let mut label = restored.label.followed_by(term, restored.version);
    label.forks = label
        .forks
        .iter()
        .map(|fork| without_followers(fork, &label, view))
        .collect();

    if view.was_promoted_alone() && !is_left_out(Precaution::Quarantine) {
        let members = peers::all(root)?.into_iter().map(|peer| peer.address);
        let mut absent: BTreeSet<_> = members
            .chain(view.peers.values().filter_map(|peer| peer.status.address))
            .collect();
        // A node that has answered has lost its role, and has nothing newer than what is restored.
        absent.retain(|address| {
            sources
                .iter()
                .all(|source| source.status.address != Some(*address))
        });
        label.forks.push(HistoryFork {
            term,
            branch_point: restored.position(),
            time: restored.changed_at,
            absent,
        });
    }

    label.forks.retain(|fork| !fork.absent.is_empty());
    Ok(label)
}

/// Returns `fork` without the nodes that had the history of `label` when they were last heard.
fn without_followers(fork: &HistoryFork, label: &HistoryLabel, view: &ElectorView) -> HistoryFork {
    let statuses = view
        .peers
        .values()
        .map(|peer| &peer.status)
        .chain([&view.status]);
    let followers = statuses.filter(|status| fork.is_followed_by(label, status.history));
    let addresses: BTreeSet<_> = followers.filter_map(|status| status.address).collect();
    HistoryFork {
        absent: &fork.absent - &addresses,
        ..fork.clone()
    }
}

/// The nodes whose chunkserver and metalogger must not connect yet.
fn absent_nodes(root: &Sysroot, view: &ElectorView) -> Result<BTreeSet<Ipv4Addr>> {
    let label = HistoryLabel::read(root)?;
    Ok(label
        .forks
        .iter()
        .flat_map(|fork| without_followers(fork, &label, view).absent)
        .collect())
}

/// Makes the firewall refuse the absent nodes and no others, and returns them. The metaloggers of
/// `reinstalled` nodes are let in, because their election daemons start only with a copy of the
/// metadata.
pub(super) fn refuse_absent_nodes(
    root: &Sysroot,
    view: &ElectorView,
    reinstalled: &BTreeSet<Ipv4Addr>,
) -> Result<BTreeSet<Ipv4Addr>> {
    // Two threads call this function, and neither may apply the rules of an older label.
    static RULES: Mutex<()> = Mutex::new(());
    let _rules_lock = lock(&RULES);

    let absent = absent_nodes(root, view)?;
    let rule = |address: &Ipv4Addr| {
        let port = if reinstalled.contains(address) {
            " -m tcp --dport 9420"
        } else {
            ""
        };
        format!(
            "-A {ABSENT_NODES_CHAIN} -s {address}/32 -p tcp{port} -j REJECT --reject-with tcp-reset"
        )
    };
    let wanted: Vec<String> = absent.iter().map(rule).collect();

    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);
    let current = iptables::rules(&system)?;
    let lacks_jump = !wanted.is_empty() && !current.contains(&format!("-A {JUMP_RULE}"));
    let in_chain = current
        .iter()
        .filter(|rule| rule.starts_with(&format!("-A {ABSENT_NODES_CHAIN} ")));
    if lacks_jump || !in_chain.eq(&wanted) {
        let mut lines = vec![format!(":{ABSENT_NODES_CHAIN} - [0:0]")];
        lines.extend(wanted);
        if lacks_jump {
            lines.push(format!("-I {JUMP_RULE}"));
        }
        iptables::restore(&system, &lines)?;
    }
    Ok(absent)
}

/// Keeps the firewall rules current, and this node's chunkserver stopped while it is in quarantine.
/// Runs until the process must exit.
pub(super) fn run(manager: &FailoverManager) {
    let root = &manager.node.root;
    let mut refused = None;
    let mut checked_at = Duration::ZERO;
    let mut unheard_since = BTreeMap::new();
    manager.poll_election("quarantine", |view| {
        if rival::is_quarantined(root) && MfsDaemon::Chunkserver.pid(root).is_some() {
            manager.with_log(|system| {
                log::debug!("quarantine: stopping the chunkserver of a rival history");
                stop_chunkserver(system)
            })?;
        }

        let absent = absent_nodes(root, view)?;
        let has_changed = refused.as_ref() != Some(&absent);
        let is_recheck_due = !absent.is_empty() && clock::since(checked_at) >= RECHECK_INTERVAL;
        if !has_changed && !is_recheck_due {
            return Ok(());
        }

        let reinstalled = if absent.is_empty() {
            BTreeSet::new()
        } else {
            reinstalled_nodes(manager, view, &mut unheard_since)
        };
        let now_refused = refuse_absent_nodes(root, view, &reinstalled)?;
        if now_refused != refused.take().unwrap_or_default() {
            manager.log_line(&format!(
                "quarantine: refused for lack of this history: {now_refused:?}"
            ));
        }
        refused = Some(now_refused);
        checked_at = clock::monotonic();
        Ok(())
    });
}

/// The nodes that have been online in Proxmox VE for a while, and whose election daemon is not
/// heard.
fn reinstalled_nodes(
    manager: &FailoverManager,
    view: &ElectorView,
    unheard_since: &mut BTreeMap<Ipv4Addr, Duration>,
) -> BTreeSet<Ipv4Addr> {
    // Without quorum no node is known to be online.
    let members = manager.recent_quorate_members().unwrap_or_default();
    let previous = std::mem::take(unheard_since);
    for (name, node) in &members.nodes {
        if members.is_online(name)
            && !view.is_reachable(name)
            && let Some(address) = node.ip
            && is_on_lan(&manager.node.root, address)
        {
            unheard_since.insert(
                address,
                previous.get(&address).copied().unwrap_or(view.written_at),
            );
        }
    }

    let long_unheard = unheard_since
        .iter()
        .filter(|(_, since)| view.written_at >= **since + REINSTALLED_AFTER);
    long_unheard.map(|(address, _)| *address).collect()
}

/// With a second link, a node that is cut off from the LAN is online and unheard too, and it still
/// has its rival history.
fn is_on_lan(root: &Sysroot, address: Ipv4Addr) -> bool {
    !links::are_redundant(root)
        || matches!(address_conflict::find_holder_quickly(address), Ok(Some(_)))
}

fn stop_chunkserver(system: &System) -> Result<()> {
    let stop_with =
        |signal| MfsDaemon::Chunkserver.stop_with_signal(system, signal, Duration::from_secs(10));
    stop_with(Signal::SIGTERM).or_else(|_| stop_with(Signal::SIGKILL))
}

/// Puts this node's chunkserver in quarantine if its chunks do not fit the history `new`, which it
/// is about to adopt.
pub(super) fn begin_if_needed(
    manager: &Arc<FailoverManager>,
    system: &System,
    new: &HistoryLabel,
) -> Result<()> {
    let root = &system.root;
    let Some(quarantine) = ChunkQuarantine::needed(root, manager.node.identity.address, new)?
    else {
        return Ok(());
    };
    if rival::configured_disks(root).is_empty() {
        return Ok(());
    }

    let is_new = !rival::is_quarantined(root);
    quarantine.begin(root)?;
    stop_chunkserver(system)?;
    if is_new {
        notify_of_quarantine(manager);
    }
    Ok(())
}

fn notify_of_quarantine(manager: &Arc<FailoverManager>) {
    let here = cias_notify::local_node(&manager.node.root);
    let subject = format!("{} keeps its chunkserver out", here.node);
    let lines = [
        "Another node ran `cias promote --alone` while this one went on under a rival history."
            .to_owned(),
        "MooseFS could not tell its changed chunks from those of the cluster. Nothing was deleted."
            .to_owned(),
    ];
    log::debug!("{subject}: {}", lines.join(" "));

    let remedy =
        "`cias rival-chunks` on that node shows the choices; until then chunks have fewer copies";
    let event = manager.event(EventKind::Rival, &subject, remedy, &lines);
    manager.notify(cias_notify::send_event, event);
}
