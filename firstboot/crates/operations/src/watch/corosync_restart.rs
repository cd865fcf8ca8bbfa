//! Decides whether corosync may be restarted automatically, after it has ended, has an outdated
//! configuration or stays split. On Proxmox VE 3.2 that means cman, which runs it. The same rules
//! hold for a pmxcfs that has died or is stuck, and for a restart that was interrupted.
//!
//! When corosync returns, pmxcfs compares its database with the cluster's and drops all changes of
//! one side. So nothing restarts corosync by itself before the doctor has seen that the nodes have
//! one history.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::enrol::JOIN_LOCK_FILE;
use cias_cluster::peers;
use cias_health::doctor;
use cias_health::examination::compare;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_master::step_down::read_stop_reason;
use cias_platform::cluster::daemon::{self, KEEP_STOPPED_MARKER};
use cias_platform::cluster::{self, conf, liveness, pmxcfs_crash, stack};
use cias_platform::pmxcfs;
use cias_site::Site;
use cias_state::backoff::Backoff;
use cias_state::{journal, pause};
use nix::fcntl::Flock;

use crate::common::node_lock::OPERATION_LOCK_FILE;

/// For how long a node that has just come online may lack the quorum that the others see.
const QUORUM_GRACE: Duration = Duration::from_secs(10);

/// How long separate rings of corosync get to merge by themselves.
const SPLIT_GRACE: Duration = Duration::from_mins(1);

/// Each node without quorum logs in to all others. With this pause for each node beyond three, the
/// rate of logins grows with the number of nodes, and not with its square.
const PAUSE_PER_FURTHER_NODE: Duration = Duration::from_secs(4);

/// The locks of all work that may stop corosync on purpose, or that changes who is a member.
const CONFLICTING_LOCKS: [(&str, &str); 3] = [
    (journal::JOURNAL_LOCK_FILE, "`cias run` or a repair"),
    (OPERATION_LOCK_FILE, "an operation"),
    (JOIN_LOCK_FILE, "the join of another node"),
];

/// A fault of a daemon without which `/etc/pve` does not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StackFault {
    CorosyncEnded,
    PmxcfsEnded,
    PmxcfsStuck,
    RestartInterrupted,
}

impl StackFault {
    pub(crate) fn daemon(self, root: &Sysroot) -> &'static str {
        match self {
            Self::CorosyncEnded => cluster::of(root).daemon,
            Self::PmxcfsEnded | Self::PmxcfsStuck => "pmxcfs",
            Self::RestartInterrupted => "the cluster stack",
        }
    }

    /// What the daemon has done, as in "pmxcfs has ended".
    pub(crate) fn symptom(self) -> &'static str {
        match self {
            Self::CorosyncEnded | Self::PmxcfsEnded => "ended",
            Self::PmxcfsStuck => "stopped taking writes",
            Self::RestartInterrupted => "been left by an interrupted repair",
        }
    }
}

/// Restarts the daemon that has the `fault`, unless that is unsafe or other work is under way.
pub(crate) fn restart(system: &System, site: &Site, fault: StackFault) -> Result<()> {
    let name = fault.daemon(&system.root);
    let _locks = prepare_restart(system, site, fault)
        .with_context(|| format!("{name} has {}, and is not started again", fault.symptom()))?;
    match fault {
        StackFault::CorosyncEnded => daemon::start_and_wait(system),
        StackFault::PmxcfsEnded => pmxcfs_crash::restart(system),
        StackFault::PmxcfsStuck => stack::restart_pmxcfs(system),
        StackFault::RestartInterrupted => stack::finish_restart(system),
    }
}

/// Asks all nodes, and returns the locks for the restart. Fails with the reason if the restart must
/// be left to the administrator.
fn prepare_restart(system: &System, site: &Site, fault: StackFault) -> Result<Vec<Flock<File>>> {
    let root = &system.root;
    check_not_stopped_on_purpose(system, site)?;

    // Check before locking: asking the nodes takes seconds, in which a command that the
    // administrator types should not find the locks taken.
    if let Some(obstacle) = find_obstacle(root, site, fault)? {
        return Err(
            ErrorClass::TryLater.error(format!("{obstacle}; `cias doctor` shows all findings"))
        );
    }

    let locks = lock_out_other_work(root)?;
    check_not_stopped_on_purpose(system, site)?;
    Ok(locks)
}

fn find_obstacle(root: &Sysroot, site: &Site, fault: StackFault) -> Result<Option<String>> {
    // Only services such as pveproxy are left to start then, so no databases meet.
    if fault == StackFault::RestartInterrupted && stack::is_running(root) {
        return Ok(None);
    }

    let findings = doctor::examine(root, site)?;
    let me = journal::read_identity(root)?.name;
    Ok(match fault {
        StackFault::CorosyncEnded => compare::obstacle_to_corosync_start(&findings, &me),
        StackFault::PmxcfsEnded => compare::obstacle_to_pmxcfs_start(&findings, &me),
        StackFault::PmxcfsStuck => compare::obstacle_to_pmxcfs_restart(&findings, &me),
        StackFault::RestartInterrupted => compare::doubt_about_history(&findings, &me),
    })
}

/// Brings a node back into its cluster that has missed an edit of the configuration, or whose
/// corosync stays split. Asks all nodes if this one has no quorum.
pub(crate) fn regain_quorum(system: &System, site: &Site, backoff: &mut Backoff) -> Result<()> {
    let root = &system.root;
    if liveness::is_writable(root) {
        *backoff = Backoff::default();
        return Ok(());
    }
    if conf::read_local(root).version.is_none() || !pmxcfs::is_mounted(root) {
        return Ok(());
    }
    if check_not_stopped_on_purpose(system, site).is_err() {
        return Ok(());
    }

    let findings = doctor::examine(root, site)?;
    let me = journal::read_identity(root)?.name;
    if let Some(source) = compare::source_of_newer_conf(&findings, &me) {
        if daemon::has_exited(root)
            && let Some(doubt) = compare::doubt_about_history(&findings, &me)
        {
            return Err(ErrorClass::TryLater
                .error(format!("the newer configuration is not fetched: {doubt}")));
        }
        let _lock = lock_out_operations(root)?;
        log::info!(
            "agent: this node has missed a change of the cluster, and fetches it from {source}"
        );
        return doctor::fetch_conf(system, source);
    }
    if compare::is_split_off(&findings, &me) {
        return end_lasting_split(system, site, &me, backoff);
    }
    if !compare::needs_corosync_restart(&findings, &me) {
        let further_nodes = u32::try_from(peers::all(root)?.len().saturating_sub(3))?;
        let pause = PAUSE_PER_FURTHER_NODE * further_nodes;
        liveness::wait_until(system.runner, pause, || pmxcfs::claims_writable(root))?;
        return Ok(());
    }

    let has_quorum = liveness::wait_until(system.runner, QUORUM_GRACE, || {
        pmxcfs::claims_writable(root)
    })?;
    if has_quorum || check_not_stopped_on_purpose(system, site).is_err() {
        return Ok(());
    }
    let reason = "lacks the quorum that the others count it in";
    restart_for_quorum(system, reason, daemon::restart_after_absence, backoff)
}

fn end_lasting_split(system: &System, site: &Site, me: &str, backoff: &mut Backoff) -> Result<()> {
    let root = &system.root;
    let has_quorum =
        liveness::wait_until(system.runner, SPLIT_GRACE, || pmxcfs::claims_writable(root))?;
    if has_quorum || !compare::is_split_off(&doctor::examine(root, site)?, me) {
        return Ok(());
    }

    check_not_stopped_on_purpose(system, site)?;
    let reason = "stays apart from the nodes with which it would have quorum";
    restart_for_quorum(system, reason, daemon::restart_to_end_split, backoff)
}

fn restart_for_quorum(
    system: &System,
    reason: &str,
    restart_daemon: fn(&System) -> Result<()>,
    backoff: &mut Backoff,
) -> Result<()> {
    let root = &system.root;
    let lock = lock_out_operations(root)?;
    let name = cluster::of(root).daemon;
    log::info!("agent: this node {reason}, and restarts {name}");
    if let Err(error) = restart_daemon(system) {
        log::warn!("agent: {error:#}");
    }
    drop(lock);

    // Each restart disturbs all nodes, so one that does not help is repeated ever more rarely.
    let delay = backoff.next_delay("no quorum");
    let has_helped = liveness::wait_until(system.runner, delay, || liveness::is_writable(root))?;
    anyhow::ensure!(
        has_helped,
        "a restart of {name} has not brought quorum back: `cias doctor` shows why"
    );
    Ok(())
}

/// The journal's lock is not taken: at a boot `cias run` holds it while it waits for quorum.
fn lock_out_operations(root: &Sysroot) -> Result<Flock<File>> {
    files::try_lock(&root.path(OPERATION_LOCK_FILE), || {
        "corosync is not restarted while an operation is under way".to_owned()
    })
}

fn check_not_stopped_on_purpose(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    pause::ensure_not_paused(root)?;
    if root.exists(KEEP_STOPPED_MARKER) {
        return Err(ErrorClass::TryLater.error(format!("{KEEP_STOPPED_MARKER} exists")));
    }
    if cias_storage::moosefs::daemon::services_were_stopped(root) {
        return Err(ErrorClass::TryLater.error("this node is shutting down"));
    }
    match read_stop_reason(system, &site.network.ports)? {
        Some(stopped) => Err(ErrorClass::TryLater.error(stopped.reason)),
        None => Ok(()),
    }
}

fn lock_out_other_work(root: &Sysroot) -> Result<Vec<Flock<File>>> {
    let lock = |(path, work): (&str, &str)| {
        files::try_lock(&root.path(path), || format!("{work} is under way"))
    };
    CONFLICTING_LOCKS.into_iter().map(lock).collect()
}

#[cfg(test)]
mod tests {
    use cias_host::testing::assert_fails;
    use cias_host::testing::cluster::put;
    use cias_platform::cluster::liveness::testing::quorate_member;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn a_daemon_that_was_stopped_on_purpose_is_not_started() {
        for (marker, wanted) in [
            (pause::LEFT_MARKER, "has left"),
            (pause::REBUILDING_MARKER, "being rebuilt"),
            (pause::REJOIN_MARKER, "was removed"),
            (KEEP_STOPPED_MARKER, KEEP_STOPPED_MARKER),
            ("/run/cias/services-ended", "shutting down"),
        ] {
            let tree = quorate_member();
            let fake = Fake::default();
            put(&tree.root().path(marker), "a");
            for fault in [
                StackFault::CorosyncEnded,
                StackFault::PmxcfsEnded,
                StackFault::PmxcfsStuck,
                StackFault::RestartInterrupted,
            ] {
                assert_fails(
                    restart(&fake.on(tree.root()), &example_site(), fault),
                    ErrorClass::TryLater,
                    wanted,
                );
            }
            assert_eq!(fake.lines(), [""; 0], "{marker}");
        }
    }

    #[test]
    fn no_node_is_asked_if_an_interrupted_restart_has_left_both_daemons_running() {
        let tree = quorate_member();
        let root = tree.root();
        let fake = Fake::default();
        let fault = StackFault::RestartInterrupted;
        let finish = || restart(&fake.on(tree.root()), &example_site(), fault);
        put(&root.path(stack::RESTART_MARKER), "");
        put(&root.path("/etc/init.d/pveproxy"), "x");

        // The doctor can ask nobody, because this node has no journal.
        put(&root.path("/proc/7/cmdline"), "pmxcfs\0");
        finish().unwrap_err();
        assert_eq!(fake.lines(), [""; 0]);

        put(&root.path("/proc/8/cmdline"), "corosync\0-f\0");
        finish().unwrap();
        assert!(fake.lines().contains(&"service pveproxy restart".into()));
    }

    #[test]
    fn a_join_or_an_operation_holds_the_restart_back() {
        let tree = quorate_member();
        for (path, work) in CONFLICTING_LOCKS {
            let _held = files::try_lock(&tree.root().path(path), String::new).unwrap();
            assert_fails(
                lock_out_other_work(&tree.root()).map(drop),
                ErrorClass::TryLater,
                work,
            );
        }
    }
}
