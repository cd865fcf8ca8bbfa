//! The daemon of the cluster stack, cman or corosync, after it has exited while pmxcfs kept running.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};

use super::liveness::{self, NotLive};
use super::members::Members;
use super::stack::{RESTART_MARKER, restart_pmxcfs};
use super::{ha_fencing, processes};
use crate::init::{self, ServiceAction};
use crate::interruption;

/// While this file exists, only an administrator starts the daemon, or a pmxcfs that has died. A
/// reboot removes it.
pub const KEEP_STOPPED_MARKER: &str = "/run/cias/keep-cman-stopped";

/// How long pmxcfs may take to connect to a new daemon. It tries every few seconds.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Long enough for one of those attempts.
const RECONNECT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than the 12 s of consensus, after which the other nodes give up on a lost member.
const PAUSE_TO_END_SPLIT: Duration = Duration::from_secs(15);

/// systemd cancels a stop if something starts the daemon meanwhile, as the rest of a boot may.
const STOP_ATTEMPTS: usize = 3;

/// cman does not stop while this service uses it.
const CLVM_SERVICE: &str = "clvm";

const WEB_SERVICE: &str = "pveproxy";

/// Has the daemon exited since pmxcfs was started? Before its first start, `.members` shows no
/// cluster.
pub fn has_exited(root: &Sysroot) -> bool {
    init::is_installed(root, super::of(root).daemon)
        && matches!(Members::read(root), Ok(Some(members)) if members.cluster.is_some())
        && !processes::is_running(root, "corosync")
}

/// Starts the daemon. Returns the error text, which is empty after a success.
pub fn start(system: &System) -> Result<String> {
    super::of(&system.root).driver.start_daemon(system)
}

/// Starts the daemon, and waits until pmxcfs has noticed. Quorum may need more nodes than this one.
pub fn start_and_wait(system: &System) -> Result<()> {
    let root = &system.root;
    let stack = super::of(root);
    let daemon = stack.daemon;
    let failure = start(system)?;
    ensure!(
        !has_exited(root),
        "{daemon} does not start ({failure}): {} shows why",
        stack.log_advice
    );

    if !stack.pmxcfs_always_reconnects {
        restart_pmxcfs_unless_writable(system)?;
    }
    let has_reconnected = liveness::wait_until(system.runner, RECONNECT_TIMEOUT, || {
        matches!(liveness::poll(root), Ok(()) | Err(NotLive::ReadOnly))
    })?;
    if !has_reconnected {
        return Err(ErrorClass::TryLater.error(format!(
            "{daemon} runs again, but /etc/pve takes no writes yet: `cias doctor` shows why"
        )));
    }
    Ok(())
}

/// A pmxcfs that has given up keeps its last state, so a read-only one may be stuck as well. Where
/// it only lacks quorum, the restart loses nothing.
fn restart_pmxcfs_unless_writable(system: &System) -> Result<()> {
    let is_writable = liveness::wait_until(system.runner, RECONNECT_ATTEMPT_TIMEOUT, || {
        liveness::is_writable(&system.root)
    })?;
    if is_writable {
        return Ok(());
    }
    log::info!("/etc/pve still takes no writes, so pmxcfs is restarted too");
    restart_pmxcfs(system)
}

fn stop(system: &System, daemon: &str) -> Result<()> {
    let mut failure = String::new();
    for _ in 0..STOP_ATTEMPTS {
        failure = init::force(system, daemon, ServiceAction::Stop)?;
        if failure.is_empty() || !processes::is_running(&system.root, "corosync") {
            return Ok(());
        }
    }
    bail!("{daemon} does not stop ({failure}): restart this node")
}

/// Restarts the daemon of a node that has missed changes of the cluster, so that it reads the local
/// configuration again. pmxcfs keeps its database.
pub fn restart_after_absence(system: &System) -> Result<()> {
    restart(system, Duration::ZERO)
}

/// Restarts a daemon that [stays split](super::ClusterStack::can_stay_split) from the others. After
/// a quick restart it would learn of the lost member again.
pub fn restart_to_end_split(system: &System) -> Result<()> {
    restart(system, PAUSE_TO_END_SPLIT)
}

fn restart(system: &System, pause: Duration) -> Result<()> {
    let root = &system.root;
    super::of(root).driver.require_stoppable(root)?;
    interruption::marked(root, RESTART_MARKER, || stop_and_start(system, pause))
}

fn stop_and_start(system: &System, pause: Duration) -> Result<()> {
    let root = &system.root;
    let stack = super::of(root);

    // While pveproxy starts, `pvecm updatecerts` waits for quorum. pmxcfs reports that before it has
    // caught up, so the command would write the old list of root's keys over the cluster's.
    init::force(system, WEB_SERVICE, ServiceAction::Stop)?;

    let has_clvm = processes::is_running(root, "clvmd");
    let restarted = ha_fencing::while_disarmed(system, || {
        if has_clvm {
            init::force(system, CLVM_SERVICE, ServiceAction::Stop)?;
        }
        stop(system, stack.daemon)?;
        system.runner.sleep(pause)?;
        start_and_wait(system)?;
        liveness::wait_until(system.runner, RECONNECT_TIMEOUT, || {
            liveness::is_writable(root)
        })
    });

    if has_clvm {
        let failure = init::force(system, CLVM_SERVICE, ServiceAction::Start)?;
        if !failure.is_empty() {
            log::warn!("clvm does not start ({failure}): run `service clvm start` once cman runs");
        }
    }
    init::control(system, WEB_SERVICE, ServiceAction::Start)?;
    restarted.map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use cias_host::runner::Output;
    use cias_host::testing::assert_fails;
    use cias_host::testing::cluster::{join, put};

    use super::*;
    use crate::cluster::liveness::testing::{freeze, quorate_member};
    use crate::pmxcfs;
    use crate::programs::Fake;

    fn run_corosync(root: &Sysroot) {
        put(&root.path("/proc/7/cmdline"), "corosync\0-f\0");
    }

    #[test]
    fn cman_has_ended_only_if_pmxcfs_has_seen_it_before() {
        let tree = quorate_member();
        assert!(has_exited(&tree.root()));
        run_corosync(&tree.root());
        assert!(!has_exited(&tree.root()));

        let booting = quorate_member();
        put(
            &booting.root().path(pmxcfs::MEMBERS_FILE),
            r#"{"nodename": "a", "version": 0}"#,
        );
        assert!(!has_exited(&booting.root()));
    }

    #[test]
    fn a_restart_that_has_died_is_finished_once_unless_pmxcfs_has_run_alone() {
        use crate::cluster::{pmxcfs_crash, stack};

        let tree = quorate_member();
        let root = tree.root();
        let dies = Fake::default().does("service cman stop", || {
            std::panic::resume_unwind(Box::new(()));
        });
        let restart = || restart_after_absence(&dies.on(tree.root()));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(restart)).is_err());

        let started = tree.root();
        let fake = Fake::default().does("service cman start", move || run_corosync(&started));
        let alone = root.path(pmxcfs_crash::LOCAL_MODE_MARKER);
        put(&alone, "");
        stack::finish_restart(&fake.on(tree.root())).unwrap_err();
        assert_eq!(fake.lines(), [""; 0]);

        cias_host::files::remove(&alone).unwrap();
        stack::finish_restart(&fake.on(tree.root())).unwrap();
        assert_eq!(
            fake.lines()[..2],
            ["service pve-cluster restart", "service cman start"]
        );
        assert!(!stack::is_restart_interrupted(&root));
    }

    #[test]
    fn a_restart_stays_unfinished_while_cman_does_not_start_beside_a_new_pmxcfs() {
        use crate::cluster::stack;

        let tree = quorate_member();
        let root = tree.root();
        put(&root.path(RESTART_MARKER), "");
        let without_cluster = r#"{"nodename": "a", "version": 0}"#;
        put(&root.path(pmxcfs::MEMBERS_FILE), without_cluster);
        put(&root.path("/etc/init.d/pveproxy"), "x");

        let fake = Fake::default().fails("service cman start", 1, "no such node");
        assert_fails(
            stack::finish_restart(&fake.on(tree.root())),
            ErrorClass::Failed,
            "cman does not start",
        );
        assert!(stack::is_restart_interrupted(&root));
        assert!(fake.lines().contains(&"service pveproxy start".into()));
    }

    #[test]
    fn a_start_counts_once_cman_runs_and_pmxcfs_takes_writes() {
        let tree = quorate_member();
        let root = tree.root();
        let fails = Fake::default().fails("service cman start", 1, "no such node");
        assert_fails(
            start_and_wait(&fails.on(tree.root())),
            ErrorClass::Failed,
            "no such node",
        );

        let works = Fake::default().does("service cman start", move || run_corosync(&root));
        start_and_wait(&works.on(tree.root())).unwrap();
        assert_eq!(works.lines(), ["service cman start"]);

        freeze(&tree.root());
        assert_fails(
            start_and_wait(&works.on(tree.root())),
            ErrorClass::TryLater,
            "takes no writes yet",
        );
    }

    #[test]
    fn a_pmxcfs_that_does_not_connect_to_the_new_cman_is_restarted() {
        let tree = quorate_member();
        let root = tree.root();
        run_corosync(&root);
        freeze(&root);
        let fake = Fake::default().does("service pve-cluster restart", move || {
            std::fs::remove_file(root.path(liveness::PROBE_DIR)).unwrap();
            liveness::prove(&root, RECONNECT_TIMEOUT).unwrap();
        });
        start_and_wait(&fake.on(tree.root())).unwrap();
        assert_eq!(
            fake.lines(),
            ["service cman start", "service pve-cluster restart"]
        );
    }

    #[test]
    fn a_split_daemon_stays_stopped_for_longer_than_the_consensus() {
        let tree = quorate_member();
        run_corosync(&tree.root());
        let fake = Fake::default();
        restart_to_end_split(&fake.on(tree.root())).unwrap();
        assert!(fake.time_slept() > Duration::from_secs(12));
    }

    #[test]
    fn a_pmxcfs_that_stays_read_only_after_an_absence_is_restarted() {
        let tree = quorate_member();
        run_corosync(&tree.root());
        // A link in a plain directory cannot lose its write permission.
        std::fs::remove_file(tree.root().path("/etc/pve/local")).unwrap();
        let path = tree.path().to_owned();
        let fake = Fake::default().does("service pve-cluster restart", move || {
            join(&path, "a", 1, &[("a", 1), ("b", 1)]);
        });
        restart_after_absence(&fake.on(tree.root())).unwrap();
        assert!(liveness::is_writable(&tree.root()));
    }

    #[test]
    fn a_cancelled_stop_is_repeated_but_not_for_ever() {
        let tree = quorate_member();
        run_corosync(&tree.root());
        let is_first = AtomicBool::new(true);
        let cancels_once = Fake::default().answers("service cman stop", move |_| Output {
            code: is_first.swap(false, Ordering::SeqCst).into(),
            ..Output::default()
        });
        restart_after_absence(&cancels_once.on(tree.root())).unwrap();
        assert_eq!(
            cancels_once.lines()[1..4],
            [
                "service cman stop",
                "service cman stop",
                "service cman start"
            ]
        );

        let refuses = Fake::default().fails("service cman stop", 1, "busy");
        assert_fails(
            restart_after_absence(&refuses.on(tree.root())),
            ErrorClass::Failed,
            "does not stop",
        );
    }

    #[test]
    fn cman_is_stopped_and_started_after_an_absence_unless_rgmanager_runs() {
        let tree = quorate_member();
        run_corosync(&tree.root());
        let fake = Fake::default();
        restart_after_absence(&fake.on(tree.root())).unwrap();
        assert_eq!(
            fake.lines()[1..3],
            ["service cman stop", "service cman start"]
        );

        put(&tree.root().path("/proc/8/cmdline"), "clvmd\0");
        let fake = Fake::default();
        restart_after_absence(&fake.on(tree.root())).unwrap();
        assert_eq!(fake.lines()[1], "service clvm stop");
        assert_eq!(fake.lines()[4], "service clvm start");

        put(&tree.root().path("/proc/8/cmdline"), "rgmanager\0");
        let fake = Fake::default();
        assert_fails(
            restart_after_absence(&fake.on(tree.root())),
            ErrorClass::Refused,
            "rgmanager",
        );
        assert_eq!(fake.lines(), [""; 0]);
    }
}
