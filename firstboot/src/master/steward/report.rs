//! Finds out what the guard must know and cannot wait for, because it is on a disk or in `/etc/pve`.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::Result;

use super::{CALM, Steward, locked};
use crate::cluster::{conf, ledger_store, members, mismatch};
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

/// A successor may lack the changes of so long before the Master's end, and no older ones.
const LAG: Duration = Duration::from_secs(5);

/// How often the members of the cluster are read.
const MEMBERS: Duration = Duration::from_secs(3);

/// Keeps the report fresh. If it cannot, this node does not become Master.
pub(super) fn keep_fresh(steward: &Steward) {
    let mut marks = VecDeque::new();
    loop {
        if let Err(error) = refresh(steward, &mut marks) {
            let _ = steward.logged(|_| Err::<(), _>(error));
            std::thread::sleep(Duration::from_mins(1));
        }
        std::thread::sleep(CALM);
    }
}

/// `marks` has where the metadata server was within the last [`LAG`].
fn refresh(steward: &Steward, marks: &mut VecDeque<(Duration, Mark)>) -> Result<()> {
    let root = &steward.node.root;
    let history = proven_history(steward)?;
    let runs = Daemon::Master.process(root).is_some();
    // What a Master writes that is cut off reaches nobody, and its lease ends before that is old enough to count.
    if View::read(root).is_some_and(|view| view.is_master) {
        marks.extend(
            history::reached(root).map(|version| (clock::monotonic(), Mark { history, version })),
        );
    } else {
        marks.clear();
    }
    let old = marks
        .iter()
        .take_while(|(at, _)| clock::since(*at) >= LAG)
        .count();
    let mark = marks
        .drain(..old)
        .next_back()
        .map(|(_, mark)| mark)
        .unwrap_or_default();
    let text = |path: &str| root.attribute(path).unwrap_or_default();
    let priority = keepalived::conf::priority(&text(keepalived::conf::FILE));
    let has_chunks = !rival::disks(root).is_empty() && !rival::is_kept_out(root);
    let may_begin = runs && !role::is_voting(root) && is_founder_at_rest(root)?;
    let were_ended = shutdown::were_ended(root);
    steward.tell(|report| {
        (report.history, report.mark) = (report.history.max(history), report.mark.max(mark));
        (report.priority, report.has_chunks) = (priority, has_chunks);
        report.may_begin = may_begin;
        // The command that has ended the server holds its lock for a moment, too.
        report.is_leaving = were_ended && (report.is_leaving || !runs);
    })
}

/// The history of this node's files. While they are being replaced it is the one that was last reported: the
/// other nodes must not fetch a history that is on trial.
fn proven_history(steward: &Steward) -> Result<u64> {
    let root = &steward.node.root;
    match steward.files.try_lock() {
        Ok(_files) if !history::is_unfinished(root) => Ok(Label::read(root)?.reign),
        _ => Ok(locked(&steward.report).history),
    }
}

fn is_founder_at_rest(root: &Sysroot) -> Result<bool> {
    let state = journal::read(root)?.unwrap_or_default();
    let is_done = state
        .stage(journal::PROVISION)
        .is_some_and(|stage| stage.progress.is_done());
    Ok(is_done && Office::of(root, state.role) == Office::Founder)
}

/// Keeps the members in the report, in a thread of its own: `/etc/pve` blocks while a node dies.
pub(super) fn keep_members(steward: &Steward) {
    loop {
        if let Some(found) =
            read_members(&steward.node.root).filter(|found| found.contains(&steward.node.id))
        {
            // `keep_fresh` tells why the report cannot be written.
            let _ = steward.tell(|report| report.members = Some(found));
        }
        std::thread::sleep(MEMBERS);
    }
}

/// Those that the ledger and Proxmox VE both have as members. Without quorum either list may be old.
///
/// A node whose packages differ from the cluster's is left out: it never votes, so nobody may wait for it.
fn read_members(root: &Sysroot) -> Option<BTreeSet<MachineId>> {
    let ledger = ledger_store::read(root).ok()?;
    let names = conf::nodes(root);
    let both = ledger
        .entries()
        .filter(|entry| entry.state == State::Member && names.contains(&entry.place.name));
    let may_vote = both.filter(|entry| !root.has(&mismatch::published_file(&entry.place.name)));
    (members::is_writable(root) && pause::check(root).is_ok())
        .then(|| may_vote.map(|entry| entry.machine).collect())
}
