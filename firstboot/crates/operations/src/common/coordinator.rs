//! Lets only one cluster-wide operation run at a time (docs/dev/operations.md#one-operation-at-a-time).
//!
//! The coordinator locks a file on its own node, and then asks the others whether they hold theirs.
//! So two that begin at once cannot both succeed, no quorum is needed, and a lock ends with its process.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::voting::view::ElectorView;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::wait::{self, Wait};
use cias_host::{files, parallel};
use cias_platform::cluster::liveness;
use cias_platform::cluster::members::Members;
use cias_state::pause::LEFT_MARKER;
use cias_state::unfinished::{COORDINATOR_LOCK, STEP_LOCK};
use cias_state::update::UpdateRecord;
use nix::fcntl::Flock;

use super::local_node::{LocalNode, OPERATIONS_LOG};
use super::request;

const UPDATE: &str = "an update";

/// Answering another node's question takes the locks for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

const PMXCFS_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_PARALLEL_REQUESTS: usize = 32;

/// Makes this node the coordinator of `operation`, until the lock is dropped. A node that does not
/// answer is passed over, because a broken node must not prevent its own repair.
pub(crate) fn lock(local_node: &LocalNode, operation: &str) -> Result<Flock<File>> {
    let lock = name_holder(try_lock(local_node)?, operation);
    // The others no longer accept the key of a node that has left.
    if local_node.root.try_exists(LEFT_MARKER)? {
        return Ok(lock);
    }

    for unanswered in ask_others(local_node)? {
        log::warn!("{unanswered:#}");
    }
    require_no_rebooting_coordinator(local_node.root)?;
    Ok(lock)
}

/// The same for `cias update`, for which each reachable node must answer.
pub(crate) fn lock_for_update(local_node: &LocalNode) -> Result<Flock<File>> {
    let lock = name_holder(try_lock(local_node)?, UPDATE);
    local_node.refresh_peers()?;
    match ask_others(local_node)?.pop() {
        Some(unanswered) => Err(unanswered),
        None => Ok(lock),
    }
}

/// Keeps new operations from beginning while this node serves a request. `None` if an earlier
/// request does so already.
pub(crate) fn lock_step(local_node: &LocalNode) -> Option<Flock<File>> {
    let lock = lock_file(local_node, STEP_LOCK).ok()?;
    Some(name_holder(lock, "a step of another operation"))
}

/// A sentence about the operation that runs on this node, if one does.
pub(crate) fn running_operation(local_node: &LocalNode) -> Result<Option<String>> {
    match try_lock(local_node) {
        Ok(_) => Ok(None),
        Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => Ok(Some(error.to_string())),
        Err(error) => Err(error),
    }
}

fn try_lock(local_node: &LocalNode) -> Result<Flock<File>> {
    let lock = lock_file(local_node, COORDINATOR_LOCK)?;
    lock_file(local_node, STEP_LOCK)?;
    Ok(lock)
}

fn lock_file(local_node: &LocalNode, file: &str) -> Result<Flock<File>> {
    let path = local_node.root.path(file);
    let attempt = || files::try_lock(&path, || describe_holder(local_node, file));
    let lock =
        Wait::fast(local_node.system.runner, LOCK_TIMEOUT).until_some(|| Ok(attempt().ok()))?;
    lock.map_or_else(attempt, Ok)
}

#[expect(
    clippy::disallowed_methods,
    reason = "replacing the file would lose its lock"
)]
fn name_holder(mut lock: Flock<File>, operation: &str) -> Flock<File> {
    let text = format!("{operation}\n{}", std::process::id());
    let written = lock
        .set_len(0)
        .and_then(|()| lock.write_all(text.as_bytes()));
    // The name is only for messages, and a full /run must not prevent a repair.
    if let Err(error) = written {
        log::warn!("other nodes will not learn the name of {operation}: {error}");
    }
    lock
}

fn describe_holder(local_node: &LocalNode, file: &str) -> String {
    let name = &local_node.identity.name;
    let place = format!("is running on {name}: {OPERATIONS_LOG} there shows how far it is");
    let text = local_node.root.read_trimmed(file).unwrap_or_default();
    match text.split_once('\n') {
        Some((operation, process)) => {
            format!("{operation} {place}, and `kill {process}` interrupts it")
        }
        None => format!("{UPDATE} {place}"),
    }
}

/// Fails if another node is busy. Returns an error for each reachable node that has not answered.
fn ask_others(local_node: &LocalNode) -> Result<Vec<anyhow::Error>> {
    let others = reachable_others(local_node);
    let replies = parallel::parallel_map(&others, MAX_PARALLEL_REQUESTS, |peer| {
        local_node
            .request(peer, request::GetRunningOperation)
            .with_context(|| format!("it is unknown whether an operation runs on {}", peer.name))
    });

    let mut running = Vec::new();
    let mut unanswered = Vec::new();
    for reply in replies {
        match reply {
            Ok(operation) => running.extend(operation),
            Err(error) => unanswered.push(error),
        }
    }
    if !running.is_empty() {
        return Err(ErrorClass::TryLater.error(running.join("; ")));
    }
    Ok(unanswered)
}

fn reachable_others(local_node: &LocalNode) -> Vec<ClusterPeer> {
    let view = ElectorView::read_fresh(local_node.root);
    let members = read_pmxcfs(local_node.root, Members::read).unwrap_or_default();
    let mut others = peers::all_or_warn(local_node.root);
    others.retain(|ClusterPeer { name, .. }| {
        // Without the election daemon, any node may be alive.
        let is_heard = view.as_ref().is_none_or(|view| view.is_reachable(name));
        *name != local_node.identity.name && (is_heard || members.is_online(name))
    });
    others
}

/// Gives up on an `/etc/pve` that fails or hangs, which the operation may be meant to repair.
fn read_pmxcfs<T: Send + 'static>(
    root: &Sysroot,
    read: fn(&Sysroot) -> Result<Option<T>>,
) -> Option<T> {
    let root = root.clone();
    wait::within(PMXCFS_TIMEOUT, move || read(&root))?.ok()?
}

/// No process holds the lock of an update while that reboots its own coordinator. Without quorum or
/// a readable record it cannot go on, and so is in nobody's way.
fn require_no_rebooting_coordinator(root: &Sysroot) -> Result<()> {
    if let Some(record) = read_pmxcfs(root, UpdateRecord::read)
        && record.awaits_coordinator()
        && liveness::is_writable(root)
    {
        return Err(ErrorClass::TryLater.error(format!(
            "an update goes on once {} has rebooted: wait for its end, or give it up with `cias update --cancel`",
            record.coordinator
        )));
    }
    Ok(())
}
