//! Gathers what the election daemon must know but cannot wait for, because it is on a disk or in
//! `/etc/pve`.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{ledger_store, mismatch};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::LedgerState;
use cias_election::master::metadata::MetadataPosition;
use cias_guests::failover_context::lock;
use cias_host::clock;
use cias_host::system::Sysroot;
use cias_master::keepalived;
use cias_platform::capabilities;
use cias_platform::cluster::{conf, liveness};
use cias_state::role::{self, MasterRole};
use cias_state::{journal, pause};
use cias_storage::moosefs::daemon::{MfsDaemon, services_were_stopped};
use cias_storage::moosefs::history::{self, HistoryLabel};
use cias_storage::moosefs::rival;

use super::{CALM_TICK_INTERVAL, FailoverManager};

/// The next Master may lack the changes of this long before the Master's failure, but no older
/// ones.
const MAX_REPLICATION_LAG: Duration = Duration::from_secs(5);

/// How often the members of the cluster are read.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Keeps the report fresh. A node whose report is stale does not become Master.
pub(super) fn keep_fresh(manager: &FailoverManager) {
    let mut recent_versions = RecentVersions::default();
    loop {
        if let Err(error) = refresh(manager, &mut recent_versions) {
            // `with_log` writes the error to the log, if that can be written.
            let _ = manager.with_log(|_| Err::<(), _>(error));
            std::thread::sleep(Duration::from_mins(1));
        }
        std::thread::sleep(CALM_TICK_INTERVAL);
    }
}

/// The versions that the metadata server has reached within the last [`MAX_REPLICATION_LAG`], and
/// when. The oldest is first.
type RecentVersions = VecDeque<(Duration, MetadataPosition)>;

/// Removes the versions that are at least [`MAX_REPLICATION_LAG`] old, and returns the newest of
/// them.
fn take_settled(versions: &mut RecentVersions) -> MetadataPosition {
    let mut settled = MetadataPosition::default();
    while let Some((_, version)) =
        versions.pop_front_if(|(reached_at, _)| clock::since(*reached_at) >= MAX_REPLICATION_LAG)
    {
        settled = version;
    }
    settled
}

fn refresh(manager: &FailoverManager, recent_versions: &mut RecentVersions) -> Result<()> {
    let root = &manager.node.root;
    let history = proven_history(manager)?;
    let server_runs = MfsDaemon::Master.pid(root).is_some();

    // The changes of a Master that is cut off reach nobody, and its lease expires before they are
    // old enough to count.
    if !ElectorView::read_fresh(root).is_some_and(|view| view.is_master) {
        recent_versions.clear();
    } else if let Some(mut version) = history::server_version(root) {
        // A takeover must not insist on changes that nobody was asked to sync.
        let needed = *lock(&manager.needed_position);
        if needed.history == history {
            version = version.min(needed.version);
        }
        recent_versions.push_back((clock::monotonic(), MetadataPosition { history, version }));
    }
    let settled_version = take_settled(recent_versions);

    let keepalived_conf = root
        .read_trimmed(keepalived::conf::KEEPALIVED_CONF)
        .unwrap_or_default();
    let offset = capabilities::of(root).keepalived_priority_offset;
    let priority = keepalived::conf::configured_priority(&keepalived_conf, offset);
    let has_chunks = !rival::configured_disks(root).is_empty() && !rival::is_quarantined(root);
    let serves = server_runs || manager.dialect.is_none();
    let may_begin_voting = serves && !role::is_voting(root) && is_provisioned_founder(root)?;
    let services_stopped = services_were_stopped(root);

    manager.update_report(|report| {
        report.history = report.history.max(history);
        report.position = report.position.max(settled_version);
        report.priority = priority;
        report.vrrp_checksum = keepalived::conf::vrrp_checksum(&keepalived_conf);
        report.has_chunks = has_chunks;
        report.may_begin_voting = may_begin_voting;
        // Once set, this stays set: the command that has stopped the server briefly holds its lock
        // file, too, which looks like a running server.
        report.is_leaving = services_stopped && (report.is_leaving || !server_runs);
    })
}

/// The history of this node's files. While they are being replaced, it is the one that was last
/// reported: other nodes must not fetch a history that is still on trial.
fn proven_history(manager: &FailoverManager) -> Result<u64> {
    let root = &manager.node.root;
    match manager.metadata_lock.try_lock() {
        Ok(_metadata_lock) if !history::is_unfinished(root) => Ok(HistoryLabel::read(root)?.term),
        _ => Ok(lock(&manager.report).history),
    }
}

fn is_provisioned_founder(root: &Sysroot) -> Result<bool> {
    let state = journal::read(root)?.unwrap_or_default();
    let is_done = state.is_stage_done(journal::PROVISION_STAGE);
    Ok(is_done && MasterRole::of(root, state.role) == MasterRole::Founder)
}

/// Keeps the list of members in the report current. `/etc/pve` blocks while a node dies, so this
/// has its own thread.
pub(super) fn keep_members_current(manager: &FailoverManager) {
    loop {
        if let Some(members) = read_members(&manager.node.root)
            && members.contains(&manager.node.id)
        {
            // `keep_fresh` logs why the report cannot be written.
            let _ = manager.update_report(|report| report.members = Some(members));
        }
        std::thread::sleep(MEMBERS_POLL_INTERVAL);
    }
}

/// The nodes that are members both in the ledger and in Proxmox VE. `None` without quorum, as
/// either list may be stale.
///
/// A node whose packages differ from the cluster's is left out: it never votes, so nobody may wait
/// for it.
fn read_members(root: &Sysroot) -> Option<BTreeSet<MachineId>> {
    let ledger = ledger_store::read(root).ok()?;
    let names = conf::configured_nodes(root).ok()?;
    let voters = ledger
        .entries()
        .filter(|entry| entry.state == LedgerState::Member && names.contains(&entry.identity.name))
        .filter(|entry| !root.exists(&mismatch::published_file(&entry.identity.name)));

    if !liveness::is_writable(root) || pause::ensure_not_paused(root).is_err() {
        return None;
    }
    Some(voters.map(|entry| entry.machine).collect())
}
