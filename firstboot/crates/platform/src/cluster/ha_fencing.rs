//! Disarms the HA manager of Proxmox VE 9, so that stopping corosync gets no node fenced.
//!
//! While the HA manager looks after guests, its daemons feed a watchdog, which resets the node 60 s
//! after they have lost quorum. A daemon that is stopped releases the watchdog, and its guests keep
//! running. `ha-manager crm-command disarm-ha` is not used: 9.0 and 9.1 lack it, it needs quorum,
//! and its state is in the database that our commands replace.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::liveness;
use crate::init::{self, ServiceAction};
use crate::{capabilities, pmxcfs};

/// While this file exists, systemd starts neither daemon, not even at a boot. It names the operation
/// that has disarmed the node.
pub(crate) const DISARMED_MARKER: &str = "/var/lib/cias/ha-disarmed";

/// Exists while a process has to start the daemons again, and is locked by that process.
const START_DUE_MARKER: &str = "/run/cias/ha-start-due";

/// watchdog-mux keeps this directory for as long as any daemon has armed the watchdog.
const WATCHDOG_ARMED_MARKER: &str = "/run/watchdog-mux.active";

/// How long watchdog-mux may take to notice that its last client has gone.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `/etc/pve` may take to answer. It is short, because the watchdog may be running out.
const PMXCFS_TIMEOUT: Duration = Duration::from_secs(5);

/// For messages: the command line that starts both daemons.
pub const START_ADVICE: &str = "systemctl start pve-ha-crm pve-ha-lrm";

/// The lock on pmxcfs that the deciding CRM holds.
pub const MANAGER_LOCK: &str = "ha_manager_lock";

/// The lock on pmxcfs that the LRM of `node` holds, or the CRM that has fenced that node.
pub fn agent_lock(node: &str) -> String {
    format!("ha_agent_{node}_lock")
}

/// The manager's decisions, relative to `/etc/pve`. They must not reach a new cluster, in which it
/// would go on to fence a node, or to move a guest, for a reason that is gone.
pub const DECISION_FILES: [&str; 2] = ["ha/manager_status", "ha/crm_commands"];

/// Whether this path below `/etc/pve` is the report of a node's LRM. A new cluster would keep the
/// guests of a lost node frozen for the sake of its last report.
pub fn is_node_report(path: &str) -> bool {
    path.starts_with("nodes/") && path.ends_with("/lrm_status")
}

/// Whether the text of one of the [`DECISION_FILES`] says that an administrator has disarmed the
/// manager, or has put a node into maintenance.
pub fn has_administrators_request(text: &str) -> bool {
    let status: Value = serde_json::from_str(text).unwrap_or_default();
    let mut node_requests = status["node_request"].as_object().into_iter().flatten();
    status.get("disarm").is_some()
        || node_requests.any(|(_, request)| request.get("maintenance").is_some())
}

/// A daemon of the HA manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HaDaemon {
    /// The local resource manager, which runs the guests of its node.
    Lrm,
    /// The cluster resource manager. One of them decides for the whole cluster.
    Crm,
}

impl HaDaemon {
    /// An LRM ends only after a CRM has frozen its guests, so all LRMs go before the first CRM.
    pub const STOP_ORDER: [Self; 2] = [Self::Lrm, Self::Crm];

    pub const fn service(self) -> &'static str {
        match self {
            Self::Lrm => "pve-ha-lrm",
            Self::Crm => "pve-ha-crm",
        }
    }
}

/// Whether this node has an HA manager. All else here does nothing without one.
pub fn is_installed(root: &Sysroot) -> bool {
    capabilities::of(root).has_ha_manager && init::is_installed(root, HaDaemon::Lrm.service())
}

/// The operation that has disarmed this node, and has not armed it again.
pub fn disarmed_by(root: &Sysroot) -> Option<String> {
    root.read_trimmed(DISARMED_MARKER)
}

/// For messages: the command line that does what [`arm`] does.
pub fn arm_advice() -> String {
    format!("rm {DISARMED_MARKER}; {START_ADVICE}")
}

/// Whether this daemon runs, or is just starting or stopping.
pub fn is_running(system: &System, daemon: HaDaemon) -> Result<bool> {
    let state = Command::new("systemctl").args(["is-active", daemon.service()]);
    let state = system.runner.output(&state)?.stdout;
    Ok(!["inactive", "failed"].contains(&state.trim()))
}

/// Whether a daemon runs or has left the watchdog armed, or a command waits for the start of one.
pub fn is_in_demand(root: &Sysroot) -> bool {
    let names_daemon = |word: &&str| {
        let mut daemons = HaDaemon::STOP_ORDER.into_iter();
        daemons.any(|daemon| word.contains(daemon.service()))
    };
    let is_daemon_or_start = |words: &[&str]| {
        let has_verb = words.iter().any(|word| word.ends_with("start"));
        words.first().is_some_and(names_daemon) || (has_verb && words.iter().any(names_daemon))
    };
    root.exists(WATCHDOG_ARMED_MARKER) || !root.find_processes(is_daemon_or_start).is_empty()
}

/// Whether the watchdog is armed on a node whose `/etc/pve` takes no writes. The LRM can then
/// neither feed nor release it, so the node is reset within a minute unless `/etc/pve` is repaired.
pub fn is_watchdog_running_out(system: &System) -> bool {
    is_armed(&system.root) && !can_stop_daemons(system)
}

fn is_armed(root: &Sysroot) -> bool {
    root.exists(WATCHDOG_ARMED_MARKER) && is_installed(root)
}

/// An LRM asks the CRM through `/etc/pve` before it stops.
fn can_stop_daemons(system: &System) -> bool {
    pmxcfs::is_responsive(system, PMXCFS_TIMEOUT)
        && liveness::prove_without_hanging(system, PMXCFS_TIMEOUT).is_ok()
}

/// Stops one daemon on behalf of `operation`, and keeps it stopped until [`arm`]. After the last one
/// of [`HaDaemon::STOP_ORDER`], this fails unless the watchdog is released.
pub fn disarm(system: &System, daemon: HaDaemon, operation: &str) -> Result<()> {
    if !is_installed(&system.root) {
        return Ok(());
    }
    files::write_if_changed(
        &system.root.path(DISARMED_MARKER),
        format!("{operation}\n"),
        0o644,
    )?;
    stop(system, daemon)
}

/// Undoes [`disarm`]. Does nothing on a node that is not disarmed.
pub fn arm(system: &System) -> Result<()> {
    if !system.root.exists(DISARMED_MARKER) {
        return Ok(());
    }
    let _lock = mark_start_as_due(&system.root)?;
    files::remove(&system.root.path(DISARMED_MARKER))?;
    start(system)
}

/// Stops the LRM until the next boot. Its guests keep running, and no other node takes them. Does
/// nothing if that cannot work.
pub fn freeze_resources(system: &System) -> Result<()> {
    if !is_armed(&system.root) || !can_stop_daemons(system) {
        return Ok(());
    }
    stop(system, HaDaemon::Lrm)
}

/// Runs `work`, which stops corosync or pmxcfs on this node alone, without an armed watchdog. If
/// the watchdog is running out already, only the work can save the node, so it begins at once.
pub fn while_disarmed<T>(system: &System, work: impl FnOnce() -> Result<T>) -> Result<T> {
    // Idle daemons are left alone: they may hang in the very pmxcfs that is to be repaired.
    if !is_armed(&system.root) || !can_stop_daemons(system) {
        return work();
    }

    let _lock = mark_start_as_due(&system.root)?;
    let stopped = HaDaemon::STOP_ORDER
        .into_iter()
        .try_for_each(|daemon| stop(system, daemon));
    let done = stopped.and_then(|()| work());
    let started = start(system);

    let value = done?;
    started?;
    Ok(value)
}

fn mark_start_as_due(root: &Sysroot) -> Result<Flock<File>> {
    files::create_dir(&root.path("/run/cias"), 0o755)?;
    files::lock_shared(&root.path(START_DUE_MARKER))
}

/// For the agent: starts the daemons for a process that died in [`while_disarmed`] or [`arm`]. Without
/// a working `/etc/pve` their watchdog could reset the node, so this waits for that.
pub fn start_after_interruption(system: &System) -> Result<()> {
    let root = &system.root;
    if !root.exists(START_DUE_MARKER) || root.exists(DISARMED_MARKER) {
        return Ok(());
    }
    let Ok(_lock) = files::try_lock(&root.path(START_DUE_MARKER), String::new) else {
        return Ok(());
    };
    if !can_stop_daemons(system) {
        return Ok(());
    }
    log::info!("the HA manager is started, because an interrupted command has left it stopped");
    start(system)
}

fn stop(system: &System, daemon: HaDaemon) -> Result<()> {
    let root = &system.root;
    let service = daemon.service();
    let refusal = |found: String| {
        ErrorClass::Refused.error(format!(
            "the HA manager would have this node fenced when corosync stops, because {found}: \
             `ha-manager status` and {} show why",
            init::log_advice(root, service)
        ))
    };

    let failure = match init::force(system, service, ServiceAction::Stop) {
        Ok(failure) => failure,
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
        Err(error) => format!("{error:#}"),
    };
    if !failure.is_empty() {
        return Err(refusal(format!("{service} does not stop ({failure})")));
    }

    if daemon == HaDaemon::Crm {
        let is_released = Wait::new(system.runner, RELEASE_TIMEOUT)
            .until(|| Ok(!root.exists(WATCHDOG_ARMED_MARKER)))?;
        if !is_released {
            return Err(refusal(format!(
                "its watchdog is still armed ({WATCHDOG_ARMED_MARKER} exists)"
            )));
        }
    }
    Ok(())
}

/// Starts the daemons as a boot would, so one that an administrator has disabled stays stopped.
fn start(system: &System) -> Result<()> {
    let mut failures = Vec::new();
    for daemon in HaDaemon::STOP_ORDER.into_iter().rev() {
        let service = daemon.service();
        if let Some(failure) = init::control(system, service, ServiceAction::Start)? {
            failures.push(format!("{service}: {failure}"));
        }
    }

    ensure!(
        failures.is_empty(),
        "the HA manager does not start again ({}), and restarts no guests until \
         `{START_ADVICE}` works",
        failures.join("; ")
    );
    files::remove(&system.root.path(START_DUE_MARKER))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, assert_fails, cluster};

    use super::*;
    use crate::cluster::testing::add_enabled_unit;
    use crate::programs::{Fake, Pve9Fake};
    use crate::testing::mark_as_pve9;

    const ALL_CALLS: [&str; 4] = [
        "systemctl stop pve-ha-lrm",
        "systemctl stop pve-ha-crm",
        "systemctl start pve-ha-crm",
        "systemctl start pve-ha-lrm",
    ];

    fn armed_node() -> Tree {
        let tree = Tree::from_text("/var/lib/cias/\n/run/watchdog-mux.active/\n");
        mark_as_pve9(&tree.root());
        cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 1)]);
        for daemon in HaDaemon::STOP_ORDER {
            add_enabled_unit(&tree.root(), daemon.service());
        }
        tree
    }

    fn releasing_daemons(tree: &Tree) -> Pve9Fake {
        let marker = tree.root().path(WATCHDOG_ARMED_MARKER);
        Pve9Fake::default().does("systemctl stop pve-ha-crm", move || {
            std::fs::remove_dir(&marker).unwrap();
        })
    }

    fn starts_and_stops(fake: &Pve9Fake) -> Vec<String> {
        let mut lines = fake.lines();
        lines.retain(|line| line.starts_with("systemctl st"));
        lines
    }

    #[test]
    fn a_node_stays_disarmed_until_it_is_armed_once() {
        let tree = armed_node();
        let fake = releasing_daemons(&tree);
        let system = fake.on(tree.root());

        for daemon in HaDaemon::STOP_ORDER {
            disarm(&system, daemon, "cias rebuild").unwrap();
        }
        assert_eq!(disarmed_by(&tree.root()).unwrap(), "cias rebuild");

        arm(&system).unwrap();
        arm(&system).unwrap();
        assert_eq!(disarmed_by(&tree.root()), None);
        assert_eq!(starts_and_stops(&fake), ALL_CALLS);
    }

    #[test]
    fn work_begins_once_the_watchdog_is_released_and_is_followed_by_arming_even_if_it_fails() {
        let tree = armed_node();
        let fake = releasing_daemons(&tree);

        let done: Result<()> = while_disarmed(&fake.on(tree.root()), || {
            assert!(!tree.root().exists(WATCHDOG_ARMED_MARKER));
            anyhow::bail!("pmxcfs does not start")
        });

        assert_fails(done, ErrorClass::Failed, "pmxcfs does not start");
        assert_eq!(starts_and_stops(&fake), ALL_CALLS);
    }

    #[test]
    fn the_agent_arms_a_node_once_the_process_that_has_disarmed_it_is_gone() {
        let tree = armed_node();
        let fake = releasing_daemons(&tree);
        let system = fake.on(tree.root());

        let die_during_work = || {
            while_disarmed(&system, || -> Result<()> {
                start_after_interruption(&system)?;
                std::panic::resume_unwind(Box::new(()))
            })
        };
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(die_during_work)).is_err());
        assert_eq!(starts_and_stops(&fake), ALL_CALLS[..2]);

        start_after_interruption(&system).unwrap();
        start_after_interruption(&system).unwrap();
        assert_eq!(starts_and_stops(&fake), ALL_CALLS);
    }

    #[test]
    fn work_is_refused_while_the_watchdog_stays_armed() {
        for (fake, reason) in [
            (Pve9Fake::default(), "still armed"),
            (
                Pve9Fake::default().fails("systemctl stop pve-ha-lrm", 1, "Job canceled"),
                "pve-ha-lrm does not stop (Job canceled)",
            ),
        ] {
            let tree = armed_node();
            let done: Result<()> = while_disarmed(&fake.on(tree.root()), || panic!("it has begun"));

            assert_fails(done, ErrorClass::Refused, reason);
            assert!(starts_and_stops(&fake).ends_with(&[ALL_CALLS[3].to_owned()]));
        }
    }

    #[test]
    fn an_idle_ha_manager_and_a_node_without_one_are_left_alone() {
        let idle = armed_node();
        std::fs::remove_dir(idle.root().path(WATCHDOG_ARMED_MARKER)).unwrap();
        let fake = Pve9Fake::default();
        while_disarmed(&fake.on(idle.root()), || Ok(())).unwrap();
        assert_eq!(fake.lines(), [""; 0]);

        let pve3 = Tree::from_text("/var/lib/cias/\n");
        let fake = Fake::default();
        disarm(&fake.on(pve3.root()), HaDaemon::Lrm, "cias leave").unwrap();
        assert_eq!((fake.lines().len(), disarmed_by(&pve3.root())), (0, None));
    }

    #[test]
    fn a_node_without_pmxcfs_is_repaired_at_once_because_its_lrm_cannot_stop() {
        let tree = armed_node();
        let fake = Pve9Fake::default();
        let system = fake.on(tree.root());
        assert!(!is_watchdog_running_out(&system));

        std::fs::remove_dir_all(tree.root().path(pmxcfs::MOUNT_POINT)).unwrap();
        assert!(is_watchdog_running_out(&system));
        while_disarmed(&system, || Ok(())).unwrap();
        freeze_resources(&system).unwrap();
        assert_eq!(starts_and_stops(&fake), [""; 0]);
    }
}
