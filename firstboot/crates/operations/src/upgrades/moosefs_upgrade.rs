//! `cias upgrade` with the package `cias-moosefs`: replaces `MooseFS` under running guests.
//!
//! All nodes get the package first, so that whichever is elected next runs the new metadata server.
//! That server is restarted before any chunkserver, because Debian's may take the stale copy of a
//! chunkserver that stops for current. dpkg and the running processes show what an interrupted
//! upgrade has left of that. [The mounts](MountReplacement) come last.

use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_cluster::peers::ClusterPeer;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::state::ElectorPhase;
use cias_failover::daemon;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_platform::packages;
use cias_state::role::is_voting;
use cias_storage::moosefs::daemon::{MfsDaemon, lock_metadata_server};
use cias_storage::moosefs::detect::{self, MooseFsOrigin};
use cias_storage::moosefs::old_mount;
use nix::sys::signal::{Signal, kill};

use super::storage_key;
use super::update::mounts::MountReplacement;
use super::upgrade::{UpgradeOptions, UpgradePackage};
use crate::common::local_node::{Confirmation, LocalNode, SETTLE_TIMEOUT, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request::{self, MooseFsState, MooseFsUpgradeStep};
use crate::storage::repair;

/// The package while it is being installed.
const PENDING_PACKAGE: &str = "/var/lib/cias/next-moosefs.deb";

/// How long the metadata server may take to save or load, and `MooseFS` to restore missing copies.
const STORAGE_TIMEOUT: Duration = Duration::from_mins(15);

/// A chunk that gets a new version just then cannot be compared.
const COMPARISON_ATTEMPTS: usize = 3;

const PRECONDITION: &str =
    "MooseFS is upgraded only while all nodes are up, and after cias-firstboot has been";

const UNCOMPARED_WARNING: &str = "--force skips the comparison of copies, so MooseFS may keep the \
    worse of two that differ: if a node has ever crashed or lost power, check the guests' disks";

/// Brings all nodes to `package`.
pub(super) fn run(
    local_node: &LocalNode,
    package: &UpgradePackage,
    options: UpgradeOptions,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let version = &package.version;
    let members = local_node.refresh_peers()?;

    let mut plan = OperationReport::default();
    let mut to_update = Vec::new();
    let mut needs_comparison = false;
    for peer in &members {
        let state = state_of(local_node, peer)?;
        let (work, line) = plan_node(&peer.name, &state, version)?;
        plan.steps.push(line);
        needs_comparison |= is_before_new_master(work, &state);
        if work != NodeWork::Nothing {
            to_update.push((peer, work));
        }
    }

    if !to_update.is_empty() {
        plan.steps.push(
            "the metadata server restarts, and then one chunkserver after another: guests wait for \
             some seconds each time, and the Master may change"
                .to_owned(),
        );
    }
    let mounts = MountReplacement::plan(local_node, &members, version, options.stops_guests)
        .context(PRECONDITION)?;
    plan.append(mounts.plan.clone());

    let ends_proof = !detect::is_version_with_key(version);
    if ends_proof {
        let line = storage_key::describe_suspension(local_node)?;
        plan.steps.extend(line);
    }

    // A node takes this lock by itself to plan or to make its guests' moves.
    let lock = local_node.lock_operations()?;
    let mut done = OperationReport::default();
    if needs_comparison && options.is_forced {
        plan.follow_ups.push(UNCOMPARED_WARNING.to_owned());
        done.follow_ups.push(UNCOMPARED_WARNING.to_owned());
    } else if needs_comparison {
        require_equal_copies(local_node).context("comparing the copies, which --force skips")?;
    }
    let has_work = !to_update.is_empty() || mounts.has_work();
    if has_work && !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }
    let suspension = ends_proof.then(|| storage_key::suspend_proof(local_node));
    let _suspension = suspension.transpose()?;
    if !to_update.is_empty() {
        local_node.record_begin()?;
        update_nodes(local_node, &to_update, &package.bytes)
            .context("the upgrade of MooseFS is unfinished, and the same command continues it")?;
    }
    drop(lock);

    done.follow_ups.extend(mounts.execute(local_node)?);
    for peer in &members {
        done.append(report_outcome(local_node, peer, version)?);
    }
    Ok(done)
}

/// What `peer` runs now. Fails if its daemons lack `version`.
fn report_outcome(
    local_node: &LocalNode,
    peer: &ClusterPeer,
    version: &str,
) -> Result<OperationReport> {
    let name = &peer.name;
    let state = state_of(local_node, peer)?;
    let (work, line) = plan_node(name, &state, version)?;
    if work != NodeWork::Nothing {
        return Err(ErrorClass::TryLater.error(format!(
            "{name} still runs the previous MooseFS: repeat the command"
        )));
    }

    let mut report = OperationReport::from_steps([line]);
    let mounted = local_node.request(peer, request::GetMountFacts)?.version;
    if mounted.as_deref() == Some(version) {
        report.steps.push(format!("{name} has the new mount"));
    } else if !matches!(state.origin, MooseFsOrigin::Absent) {
        let warning = state.mount_warning.as_deref();
        let warning = warning.unwrap_or("it has no new mount yet: `cias doctor` may show why");
        report.follow_ups.push(format!("{name}: {warning}"));
    }
    Ok(report)
}

/// Whether this node shows that the new metadata server is yet to start. After `dpkg -i` by hand,
/// only the running one does.
fn is_before_new_master(work: NodeWork, state: &MooseFsState) -> bool {
    let master = MfsDaemon::Master.name();
    work == NodeWork::InstallAndRestart || state.old_daemons.iter().any(|name| name == master)
}

/// A power cut under an unpatched `MooseFS` leaves copies that differ. The patched one would keep one
/// of them, and cannot tell which has the flushed writes.
fn require_equal_copies(local_node: &LocalNode) -> Result<()> {
    let mut doubts = Vec::new();
    for _ in 0..COMPARISON_ATTEMPTS {
        log::info!("comparing the copies of all files");
        doubts = repair::doubts_about_copies(local_node)?;
        if doubts.is_empty() {
            return Ok(());
        }
    }
    Err(refused(format!(
        "the upgrade could destroy the better copy of a damaged file, so run `cias repair` and \
         `cias repair --compare` first: {}",
        doubts[0]
    )))
}

fn state_of(local_node: &LocalNode, peer: &ClusterPeer) -> Result<MooseFsState> {
    local_node
        .request(peer, request::GetMooseFsState)
        .context(PRECONDITION)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeWork {
    Nothing,
    Restart,
    InstallAndRestart,
}

/// What the node `name` has to do to run `version`, and its line of the plan.
fn plan_node(name: &str, state: &MooseFsState, version: &str) -> Result<(NodeWork, String)> {
    Ok(match &state.origin {
        MooseFsOrigin::Absent => (NodeWork::Nothing, format!("{name} runs no MooseFS")),
        MooseFsOrigin::Own(found) => {
            return Err(refused(format!(
                "{name} has the site's own MooseFS {found}, and only one that cias-builder has \
                 added is replaced"
            )));
        }
        MooseFsOrigin::Builder(found) if found != version => (
            NodeWork::InstallAndRestart,
            format!("{name} goes from MooseFS {found} to {version}"),
        ),
        MooseFsOrigin::Interrupted => (
            NodeWork::InstallAndRestart,
            format!("{name} installs MooseFS {version}, because dpkg has not finished"),
        ),
        MooseFsOrigin::Builder(_) if state.old_daemons.is_empty() => {
            (NodeWork::Nothing, format!("{name} runs MooseFS {version}"))
        }
        MooseFsOrigin::Builder(_) => (
            NodeWork::Restart,
            format!("{name} restarts {}", state.old_daemons.join(", ")),
        ),
    })
}

fn update_nodes(
    local_node: &LocalNode,
    nodes: &[(&ClusterPeer, NodeWork)],
    package: &[u8],
) -> Result<()> {
    let send = |peer, step| local_node.request(peer, request::UpgradeMooseFs(step));
    for &(peer, work) in nodes {
        if work == NodeWork::InstallAndRestart {
            log::info!("{} installs MooseFS", peer.name);
            send(peer, MooseFsUpgradeStep::Install(STANDARD.encode(package)))?;
        }
        send(peer, MooseFsUpgradeStep::Configure)?;
    }

    // Chunks that were lost before must not keep a cluster from the version that loses none.
    let lost_before = wait_for_storage(local_node, StorageHealth::absence)?.lost_chunks;
    log::info!("the Master restarts an old metadata server");
    for &(peer, _) in nodes {
        send(peer, MooseFsUpgradeStep::RestartMetadataServer)?;
    }

    for &(peer, _) in nodes {
        wait_for_storage(local_node, |health| health.obstacle_to_restart(lost_before))?;
        log::info!("{} restarts an old chunkserver", peer.name);
        send(peer, MooseFsUpgradeStep::RestartChunkserver)?;
    }
    wait_for_storage(local_node, |health| health.obstacle_to_restart(lost_before))?;
    Ok(())
}

/// What the metadata server says about chunkservers and copies.
#[derive(Debug, Default)]
struct StorageHealth {
    /// The addresses of the disconnected chunkservers.
    away: Vec<String>,
    /// A chunkserver is reporting its chunks, or has just left, so the counts are not final.
    is_counting: bool,
    lost_chunks: u64,
    /// Chunks that have one copy, and should and could have more.
    endangered_chunks: u64,
}

impl StorageHealth {
    fn read(local_node: &LocalNode) -> Result<Self> {
        let server = local_node.metadata_server()?;
        let chunkservers = server.usage()?;
        let is_counting = server.is_counting_chunks()?;
        let matrix = server.chunk_matrix(true)?;

        let away = chunkservers.iter().filter(|usage| !usage.is_connected);
        let possible_copies = chunkservers.len().clamp(1, 2);
        Ok(Self {
            away: away.map(|usage| usage.address.to_string()).collect(),
            is_counting,
            lost_chunks: matrix.missing(),
            endangered_chunks: matrix.under_replicated(possible_copies) - matrix.missing(),
        })
    }

    /// Says which chunkservers are not fully in service.
    fn absence(&self) -> Option<String> {
        if !self.away.is_empty() {
            return Some(format!(
                "the chunkserver at {} is away",
                self.away.join(", ")
            ));
        }
        self.is_counting
            .then(|| "a chunkserver is reporting its chunks".to_owned())
    }

    /// Says why no chunkserver may stop now.
    fn obstacle_to_restart(&self, lost_before: u64) -> Option<String> {
        if let Some(absence) = self.absence() {
            return Some(absence);
        }
        if self.lost_chunks > lost_before {
            return Some(format!("{} chunks have no copy", self.lost_chunks));
        }
        (self.endangered_chunks > 0)
            .then(|| format!("{} chunks have only one copy", self.endangered_chunks))
    }
}

/// Waits until `obstacle` finds none, and returns the health at that moment.
fn wait_for_storage(
    local_node: &LocalNode,
    obstacle: impl Fn(&StorageHealth) -> Option<String>,
) -> Result<StorageHealth> {
    local_node.retry(STORAGE_TIMEOUT, Duration::from_secs(2), || {
        let health = StorageHealth::read(local_node)?;
        match obstacle(&health) {
            Some(reason) => Err(anyhow::Error::msg(reason)),
            None => Ok(health),
        }
    })
}

/// This node's answer to [`request::GetMooseFsState`].
pub(crate) fn local_state(local_node: &LocalNode) -> Result<MooseFsState> {
    let root = local_node.root;
    let old_daemons = MfsDaemon::outdated_names(root);
    Ok(MooseFsState {
        origin: detect::origin(root)?,
        old_daemons: old_daemons.into_iter().map(str::to_owned).collect(),
        mount_warning: old_mount::warning(root),
    })
}

pub(crate) fn execute_step(local_node: &LocalNode, step: &MooseFsUpgradeStep) -> Result<()> {
    match step {
        MooseFsUpgradeStep::Install(package) => install(local_node, &STANDARD.decode(package)?),
        MooseFsUpgradeStep::Configure => {
            restart_failover_manager(local_node)?;
            local_node.converge()?;
            // This shows that the new programs work here, before guests depend on one.
            restart_if_outdated(local_node, MfsDaemon::Metalogger)
        }
        MooseFsUpgradeStep::RestartMetadataServer => restart_metadata_server(local_node),
        MooseFsUpgradeStep::RestartChunkserver => {
            restart_if_outdated(local_node, MfsDaemon::Chunkserver)
        }
    }
}

/// dpkg removes Debian's packages in the same run. No script of theirs or ours stops a process.
fn install(local_node: &LocalNode, package: &[u8]) -> Result<()> {
    let file = local_node.root.path(PENDING_PACKAGE);
    files::write(&file, package, 0o600)?;
    local_node.system.runner.run(&packages::install(&file))?;
    files::remove(&file)
}

/// The failover manager detects the dialect only when it starts.
fn restart_failover_manager(local_node: &LocalNode) -> Result<()> {
    let find = || daemon::pid(local_node.root, "steward");
    let old = find();
    if let Some(process) = old {
        // The process may have exited just now.
        let _ = kill(process, Signal::SIGTERM);
    }
    local_node.wait_until("a new failover manager", || {
        find().is_some_and(|process| Some(process) != old)
    })
}

fn restart_if_outdated(local_node: &LocalNode, daemon: MfsDaemon) -> Result<()> {
    let system = local_node.system;
    if !daemon.is_outdated(&system.root) {
        return Ok(());
    }

    let restarted = daemon
        .stop_with_signal(system, Signal::SIGTERM, SETTLE_TIMEOUT)
        .and_then(|()| match daemon.pending_action(system)? {
            Some(action) => daemon.control_unless_held(system, action),
            None => Ok(()),
        });
    // The agent starts a stopped daemon too, and then either of these calls may have failed.
    if daemon.pid(&system.root).is_some() && !daemon.is_outdated(&system.root) {
        return Ok(());
    }
    restarted
}

/// Stops an old metadata server cleanly. The failover manager then gives up its term, and the
/// takeover of the next term starts the new program. A single node has no terms.
fn restart_metadata_server(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    if !MfsDaemon::Master.is_outdated(root) {
        return Ok(());
    }

    let old_term = ElectorView::read_last(root).and_then(|view| view.serving_term);
    let server_lock = lock_metadata_server(root)?;
    MfsDaemon::Master.stop_with_signal(local_node.system, Signal::SIGTERM, STORAGE_TIMEOUT)?;
    if !is_voting(root) {
        return MfsDaemon::Master.start(local_node.system);
    }
    drop(server_lock);

    local_node.wait_for("the next Master", STORAGE_TIMEOUT, || {
        let view = ElectorView::read_fresh(root)?;
        let (_, leader) = view.leader()?;
        (leader.phase == ElectorPhase::Master && Some(leader.history) != old_term).then_some(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_compared_after_an_installation_by_hand_too() {
        for (version, old_daemon, wanted) in [
            ("1", None, true),
            ("2", Some("mfsmaster"), true),
            ("2", Some("mfschunkserver"), false),
        ] {
            let state = MooseFsState {
                origin: MooseFsOrigin::Builder(version.to_owned()),
                old_daemons: old_daemon.into_iter().map(str::to_owned).collect(),
                mount_warning: None,
            };
            let (work, _) = plan_node("a", &state, "2").unwrap();
            assert_eq!(is_before_new_master(work, &state), wanted, "{old_daemon:?}");
        }
    }

    #[test]
    fn a_node_does_only_what_is_left_and_an_own_moosefs_is_refused() {
        let work = |origin, old_daemons: &[&str]| {
            let state = MooseFsState {
                origin,
                old_daemons: old_daemons.iter().map(|&name| name.to_owned()).collect(),
                mount_warning: None,
            };
            plan_node("a", &state, "2").map(|(work, _)| work)
        };
        let added = |version: &str| MooseFsOrigin::Builder(version.to_owned());

        for (origin, old_daemons, wanted) in [
            (added("1"), &[][..], NodeWork::InstallAndRestart),
            (MooseFsOrigin::Interrupted, &[], NodeWork::InstallAndRestart),
            (added("2"), &["mfsmaster"], NodeWork::Restart),
            (added("2"), &[], NodeWork::Nothing),
            (MooseFsOrigin::Absent, &[], NodeWork::Nothing),
        ] {
            assert_eq!(work(origin, old_daemons).unwrap(), wanted);
        }
        let error = work(MooseFsOrigin::Own("3.0.117-1".to_owned()), &[]).unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
    }

    #[test]
    fn a_chunkserver_stops_only_while_the_others_have_all_that_was_not_lost_before() {
        let obstacle = |change: fn(&mut StorageHealth)| {
            let mut health = StorageHealth::default();
            change(&mut health);
            health.obstacle_to_restart(3)
        };
        assert_eq!(obstacle(|health| health.lost_chunks = 3), None);
        assert!(obstacle(|health| health.lost_chunks = 4).is_some());
        assert!(obstacle(|health| health.endangered_chunks = 1).is_some());
        assert!(obstacle(|health| health.is_counting = true).is_some());
        assert!(obstacle(|health| health.away.push("10.0.0.2".to_owned())).is_some());
    }
}
