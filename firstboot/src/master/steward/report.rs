//! Gathers what the election daemon must know but cannot wait for, because it is on a disk or in
//! `/etc/pve`.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::Result;
use cias_platform::cluster::liveness;

use super::{CALM, Steward, locked};
use crate::cluster::{conf, ledger_store, mismatch};
use crate::election::MachineId;
use crate::election::ledger::State;
use crate::host::clock;
use crate::host::system::Sysroot;
use crate::master::guard::view::View;
use crate::services::keepalived;
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::history::{self, Label, Mark};
use crate::services::moosefs::{rival, shutdown};
use crate::state::role::{self, Office};
use crate::state::{journal, pause};

/// The next Master may lack the changes of this long before the Master's failure, but no older
/// ones.
const LAG: Duration = Duration::from_secs(5);

/// How often the members of the cluster are read.
const MEMBERS: Duration = Duration::from_secs(3);

/// Keeps the report fresh. A node whose report is stale does not become Master.
pub(super) fn keep_fresh(manager: &Steward) {
    let mut recent_versions = RecentVersions::default();
    loop {
        if let Err(error) = refresh(manager, &mut recent_versions) {
            // `logged` writes the error to the log, if that can be written.
            let _ = manager.logged(|_| Err::<(), _>(error));
            std::thread::sleep(Duration::from_mins(1));
        }
        std::thread::sleep(CALM);
    }
}

/// The versions that the metadata server has reached within the last [`LAG`], and when. The oldest
/// is first.
#[derive(Default)]
struct RecentVersions(VecDeque<(Duration, Mark)>);

impl RecentVersions {
    /// Removes the versions that are at least [`LAG`] old, and returns the newest of them.
    fn take_settled(&mut self) -> Option<Mark> {
        let mut settled = None;
        while let Some(&(reached_at, version)) = self.0.front()
            && clock::since(reached_at) >= LAG
        {
            settled = Some(version);
            self.0.pop_front();
        }
        settled
    }
}

fn refresh(manager: &Steward, recent_versions: &mut RecentVersions) -> Result<()> {
    let root = &manager.node.root;
    let history = proven_history(manager)?;
    let server_runs = Daemon::Master.process(root).is_some();

    // The changes of a Master that is cut off reach nobody, and its lease expires before they are
    // old enough to count.
    if !View::read(root).is_some_and(|view| view.is_master) {
        recent_versions.0.clear();
    } else if let Some(version) = history::reached(root) {
        recent_versions
            .0
            .push_back((clock::monotonic(), Mark { history, version }));
    }
    let settled_version = recent_versions.take_settled().unwrap_or_default();

    let keepalived_conf = root.attribute(keepalived::conf::FILE).unwrap_or_default();
    let priority = keepalived::conf::priority(&keepalived_conf);
    let has_chunks = !rival::disks(root).is_empty() && !rival::is_kept_out(root);
    let may_begin = server_runs && !role::is_voting(root) && is_founder_at_rest(root)?;
    let services_stopped = shutdown::were_ended(root);

    manager.tell(|report| {
        report.history = report.history.max(history);
        report.mark = report.mark.max(settled_version);
        report.priority = priority;
        report.has_chunks = has_chunks;
        report.may_begin = may_begin;
        // Once set, this stays set: the command that has stopped the server briefly holds its lock
        // file, too, which looks like a running server.
        report.is_leaving = services_stopped && (report.is_leaving || !server_runs);
    })
}

/// The history of this node's files. While they are being replaced, it is the one that was last
/// reported: other nodes must not fetch a history that is still on trial.
fn proven_history(manager: &Steward) -> Result<u64> {
    let root = &manager.node.root;
    match manager.files.try_lock() {
        Ok(_metadata_lock) if !history::is_unfinished(root) => Ok(Label::read(root)?.reign),
        _ => Ok(locked(&manager.report).history),
    }
}

fn is_founder_at_rest(root: &Sysroot) -> Result<bool> {
    let state = journal::read(root)?.unwrap_or_default();
    let is_done = state
        .stage(journal::PROVISION)
        .is_some_and(|stage| stage.progress.is_done());
    Ok(is_done && Office::of(root, state.role) == Office::Founder)
}

/// Keeps the list of members in the report current. `/etc/pve` blocks while a node dies, so this
/// has its own thread.
pub(super) fn keep_members(manager: &Steward) {
    loop {
        if let Some(members) = read_members(&manager.node.root)
            && members.contains(&manager.node.id)
        {
            // `keep_fresh` logs why the report cannot be written.
            let _ = manager.tell(|report| report.members = Some(members));
        }
        std::thread::sleep(MEMBERS);
    }
}

/// The nodes that are members both in the ledger and in Proxmox VE. `None` without quorum, as
/// either list may be stale.
///
/// A node whose packages differ from the cluster's is left out: it never votes, so nobody may wait
/// for it.
fn read_members(root: &Sysroot) -> Option<BTreeSet<MachineId>> {
    let ledger = ledger_store::read(root).ok()?;
    let names = conf::nodes(root);
    let voters = ledger
        .entries()
        .filter(|entry| entry.state == State::Member && names.contains(&entry.place.name))
        .filter(|entry| !root.has(&mismatch::published_file(&entry.place.name)));

    if !liveness::is_writable(root) || pause::check(root).is_err() {
        return None;
    }
    Some(voters.map(|entry| entry.machine).collect())
}
