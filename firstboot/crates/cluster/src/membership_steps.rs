//! What the steps that create and join the cluster have in common: reading the membership state,
//! waiting for quorum, and finishing once the node is a member.

use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{
    self, conf_recovery, credentials, daemon, durability, liveness, stack,
};
use cias_platform::pmxcfs::synthetic::LOCK_TIMEOUT;
use cias_site::installed;
use cias_state::step::StepFinding;

use crate::join::trust;
use crate::membership::{self, ClusterObservation, MembershipState};
use crate::{enrol, last_cluster, root_keys, site_file};

/// How long the cluster may take to appear once its services were started.
pub(crate) const CLUSTER_VISIBLE_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a member or a half-joined node waits for quorum: the others may just be starting.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(90);

/// The remedy for a cluster without quorum.
pub const NO_QUORUM_REMEDY: &str =
    "power on more of its nodes, and `pvecm status` here counts them";

/// The state of this node's membership in the cluster `name`, after the repairs that are needed to
/// know it: pmxcfs is started, and a missing configuration is restored. Fails if an administrator
/// must decide.
pub(crate) fn repair_and_read_state(system: &System, name: &str) -> Result<MembershipState> {
    let root = &system.root;
    let read_state = || membership::classify(&ClusterObservation::read(root), name);

    let mut state = read_state();
    if state == MembershipState::Unmounted {
        stack::start_pmxcfs(system)?;
        state = read_state();
    }
    if state == MembershipState::ConfMissing {
        conf_recovery::restore_conf_on_lone_node(system)?;
        state = read_state();
    }

    // A rollback may have been interrupted before it restored root's keys.
    if state == MembershipState::Standalone && root_keys::has_backup(root) {
        root_keys::restore(root)?;
        durability::sync_pmxcfs(root)?;
        root_keys::remove_backup(root)?;
    }

    refuse_foreign_or_removed(root, &state, name)?;
    Ok(state)
}

/// Refuses a node that is in another cluster, or was removed from the cluster `name`.
fn refuse_foreign_or_removed(root: &Sysroot, state: &MembershipState, name: &str) -> Result<()> {
    let why = match state {
        MembershipState::Foreign(other) => format!(
            "{}: found the cluster {other:?}, wanted {name:?} (site.cluster_name) or none: a node is in one cluster; correct the \
             site file, or reinstall this node",
            cluster::of(root).shared_conf
        ),
        MembershipState::Removed(_) => format!(
            "{}: this node was a member of a cluster and is in none now: if it was removed and \
             should join {name:?} again, remove that file and start `cias run`",
            last_cluster::MEMBER_OF_FILE
        ),
        _ => return Ok(()),
    };
    Err(ErrorClass::Refused.error(why))
}

/// Waits until this node and `others` are online in the cluster `name`, with a proven quorum.
/// Returns whether that happened within `timeout`.
pub(crate) fn wait_for_members(
    system: &System,
    name: &str,
    others: &[&str],
    timeout: Duration,
) -> Result<bool> {
    let came_online = liveness::wait_until(system.runner, timeout, || {
        // `.members` cannot be read while pmxcfs restarts.
        let Ok(Some(members)) = Members::read(&system.root) else {
            return false;
        };
        let are_online =
            members.is_quorate_in(name) && others.iter().all(|other| members.is_online(other));
        are_online && liveness::is_writable(&system.root)
    })?;

    if !came_online {
        // After `false` a join is rolled back, so members that cannot be read must be an error.
        Members::read_unless_down(&system.root, LOCK_TIMEOUT)?;
    }
    Ok(came_online)
}

/// For a member without quorum: starts corosync if it does not run, and waits. A member never
/// leaves its cluster by itself.
pub fn wait_for_quorum(system: &System, name: &str) -> Result<()> {
    if daemon::has_exited(&system.root) {
        // Only the doctor can tell whether the nodes still have one history, so the restart is
        // left to the callers that consult it.
        return Err(ErrorClass::TryLater.error(format!(
            "{} has ended: the agent starts it again if that is safe, and `cias doctor` shows what stands in the way",
            cluster::of(&system.root).daemon
        )));
    }

    // If cman runs already, this starts what it left out while there was no quorum
    // (docs/dev/facts.md 16).
    daemon::start(system)?;
    if wait_for_members(system, name, &[], QUORUM_TIMEOUT)? {
        return Ok(());
    }

    liveness::refuse_false_quorum(&system.root)?;
    Err(ErrorClass::TryLater.error(format!(
        "the cluster {name} has no quorum: {NO_QUORUM_REMEDY}"
    )))
}

/// The steps after this node has become a member. After a power cut they are repeated, since
/// [`MembershipState::Complete`] is reached only at their end.
pub(crate) fn finish_membership(system: &System, name: &str) -> Result<()> {
    liveness::poll(&system.root)?;
    restore_own_keys(&system.root)?;
    credentials::create_missing(system)?;

    // From here on this node relies on the cluster to remember it.
    trust::keep_root_key(system)?;
    durability::sync_membership(&system.root)?;
    last_cluster::record(&system.root, name)?;
    enrol::remove_join_key(system)?;
    root_keys::remove_backup(&system.root)
}

/// A newcomer's media may have keys that the site has revoked since, and the cluster already has
/// the others.
pub(crate) fn restore_own_keys(root: &Sysroot) -> Result<()> {
    if site_file::is_newcomer(root)? {
        root_keys::restore_except(root, &installed::load(root)?.site.ssh_keys)
    } else {
        root_keys::restore(root)
    }
}

/// The check of a step that makes this node a member of `cluster`, which `todo` describes.
pub(crate) fn check(root: &Sysroot, cluster: &str, todo: String) -> Result<StepFinding> {
    let state = membership::classify(&ClusterObservation::read(root), cluster);
    refuse_foreign_or_removed(root, &state, cluster)?;
    if state == MembershipState::Complete {
        return Ok(StepFinding::done());
    }
    Ok(StepFinding::todo(todo))
}
