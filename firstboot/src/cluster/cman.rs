//! A cman that has ended under a running pmxcfs, and its restart.
//!
//! When cman returns, pmxcfs compares its database with the cluster's and drops all changes of one side. So
//! nothing restarts cman by itself before the doctor has seen that the nodes have one history.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::fcntl::Flock;

use super::liveness::{self, NotLive};
use super::members::Members;
use super::{daemons, database};
use crate::diagnostics::doctor::{self, Finding};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::services::moosefs::shutdown;
use crate::state::{agent, journal, pause};

/// While this file exists, only a person starts cman. A boot removes it.
pub const KEEP_STOPPED: &str = "/run/cias/keep-cman-stopped";

/// The locks of all work that may stop cman on purpose, or that changes who is a member.
const LOCKS: [(&str, &str); 3] = [
    (journal::LOCK, "`cias run` or a repair"),
    ("/run/cias/operation.lock", "an operation"),
    ("/run/cias/join.lock", "the join of another node"),
];

/// How long pmxcfs may take to connect to a new cman. It tries every few seconds.
const RECONNECT: Duration = Duration::from_secs(30);

/// Has cman ended since pmxcfs was started? Before cman's first start, `.members` shows no cluster.
pub fn has_ended(root: &Sysroot) -> bool {
    root.has("/etc/init.d/cman")
        && Members::read(root).ok().flatten().is_some_and(|members| members.cluster.is_some())
        && database::running(root, &["corosync"]).is_empty()
}

/// Starts cman, and waits until pmxcfs has noticed. Quorum may need more nodes than this one.
pub fn start(system: &System) -> Result<()> {
    let root = &system.root;
    let complaint = daemons::service(system, &["cman", "start"])?;
    ensure!(!has_ended(root), "cman does not start ({complaint}): /var/log/cluster/corosync.log tells why");

    let has_noticed = || matches!(liveness::poll(root), Ok(()) | Err(NotLive::ReadOnly)).then_some(());
    await_until(system.runner, RECONNECT, has_noticed)?.ok_or_else(|| {
        Class::TryLater.error("cman runs again, but /etc/pve takes no writes yet: `cias doctor` tells why")
    })
}

/// Fails with the reason if a cman that has ended must be left to a person. Asks all nodes.
pub fn check_restart(system: &System) -> Result<()> {
    check_not_stopped_on_purpose(system)?;

    let findings = doctor::examine(system, false)?;
    match Finding::obstacle_to_cman_start(&findings, &journal::place(&system.root)?.name) {
        None => Ok(()),
        Some(obstacle) => Err(left_stopped(&format!("{obstacle}; `cias doctor` shows all findings"))),
    }
}

/// Starts a cman that has ended, unless that is unsafe or other work is under way.
pub fn restart(system: &System) -> Result<()> {
    // Asking the nodes takes seconds, for which no command of a person should find the locks taken.
    check_restart(system)?;

    let _locks = lock_out_other_work(&system.root)?;
    check_not_stopped_on_purpose(system)?;
    start(system)
}

fn check_not_stopped_on_purpose(system: &System) -> Result<()> {
    let root = &system.root;
    pause::check(root)?;
    if root.has(KEEP_STOPPED) {
        return Err(left_stopped(&format!("{KEEP_STOPPED} exists")));
    }
    if shutdown::were_ended(root) {
        return Err(left_stopped("this node is shutting down"));
    }
    match agent::stopped(root, system.runner)? {
        Some(stopped) => Err(left_stopped(&stopped.reason)),
        None => Ok(()),
    }
}

fn lock_out_other_work(root: &Sysroot) -> Result<Vec<Flock<File>>> {
    let lock = |(path, work): (&str, &str)| {
        files::lock(&root.path(path), || left_stopped(&format!("{work} is under way")).to_string())
    };
    LOCKS.into_iter().map(lock).collect()
}

fn left_stopped(reason: &str) -> anyhow::Error {
    Class::TryLater.error(format!("cman has ended, and is not started again: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::liveness::tests::{freeze, member};
    use crate::cluster::members;
    use crate::host::outcome::tests::assert_fails;
    use crate::host::runner::fake::Fake;
    use crate::tree::cluster::put;

    fn run_corosync(root: &Sysroot) {
        put(&root.path("/proc/7/cmdline"), "corosync\0-f\0");
    }

    #[test]
    fn cman_has_ended_only_if_pmxcfs_has_seen_it_before() {
        let tree = member();
        assert!(has_ended(&tree.root()));
        run_corosync(&tree.root());
        assert!(!has_ended(&tree.root()));

        let booting = member();
        put(&booting.root().path(members::FILE), r#"{"nodename": "a", "version": 0}"#);
        assert!(!has_ended(&booting.root()));
    }

    #[test]
    fn a_start_counts_once_cman_runs_and_pmxcfs_takes_writes() {
        let tree = member();
        let root = tree.root();
        let fails = Fake::default().fails("service cman start", 1, "no such node");
        assert_fails(start(&fails.on(tree.root())), Class::Failed, "no such node");

        let works = Fake::default().does("service cman start", move || run_corosync(&root));
        start(&works.on(tree.root())).unwrap();
        assert_eq!(works.lines(), ["service cman start"]);

        freeze(&tree.root());
        assert_fails(start(&works.on(tree.root())), Class::TryLater, "takes no writes yet");
    }

    #[test]
    fn a_cman_that_was_stopped_on_purpose_is_not_started() {
        for (marker, wanted) in [
            (pause::LEFT, "has left"),
            (pause::REBUILDING, "being rebuilt"),
            (pause::ANEW, "was removed"),
            (KEEP_STOPPED, KEEP_STOPPED),
            ("/run/cias/services-ended", "shutting down"),
        ] {
            let (tree, fake) = (member(), Fake::default());
            put(&tree.root().path(marker), "a");
            assert_fails(restart(&fake.on(tree.root())), Class::TryLater, wanted);
            assert_eq!(fake.lines(), [""; 0], "{marker}");
        }
    }

    #[test]
    fn a_join_or_an_operation_holds_the_restart_back() {
        let tree = member();
        for (path, work) in LOCKS {
            let _held = files::lock(&tree.root().path(path), String::new).unwrap();
            assert_fails(lock_out_other_work(&tree.root()).map(drop), Class::TryLater, work);
        }
    }
}
