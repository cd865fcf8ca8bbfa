//! The periodic tasks that run the watchers, and finish what an operation has left open.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::qdevice;
use cias_health::status::{NodeStatus, OverallState};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_master::keepalived::hidden_vip;
use cias_platform::capabilities;
use cias_platform::cluster::liveness;
use cias_setup::provision::package_mismatch::ComparePackages;
use cias_setup::site_file::TakeSiteFile;
use cias_state::backoff::Backoff;
use cias_state::journal;
use cias_state::periodic::{Task, TaskNode};
use cias_state::step::Step;
use cias_state::update::UpdateRecord;
use clap::ValueEnum;

use super::{Watcher, corosync_restart};
use crate::evacuation::stopped_guests;

/// How often a node without quorum compares the cluster's configuration with the other nodes'.
/// With an outdated one it disturbs them, so this is short.
const CONF_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a node checks whether its own `cias update` has rebooted it.
const UPDATE_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// How often a node looks for guests that are still off after its maintenance.
const STOPPED_GUESTS_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The pause after a failure with the QDevice, whose host may ban a node for failed logins.
const QDEVICE_RETRY_DELAY: Duration = Duration::from_mins(5);

/// How often a node whose packages or site file differ from the cluster's compares them again.
const CATCH_UP_INTERVAL: Duration = Duration::from_mins(1);

pub fn of_node(root: &Sysroot) -> Vec<Task> {
    let mut tasks = vec![
        Task::with(
            "quorum",
            CONF_CHECK_INTERVAL,
            Backoff::default(),
            regain_quorum,
        ),
        Task::new("stopped-guests", STOPPED_GUESTS_CHECK_INTERVAL, |node| {
            stopped_guests::start_overdue(node.root)
        }),
        Task::new("catch-up", CATCH_UP_INTERVAL, catch_up_with_cluster),
        Task::new("update", UPDATE_CHECK_INTERVAL, resume_update)
            .only_if(root.is_real() && capabilities::of(root).gets_updates)
            .needs(liveness::is_writable),
    ];

    // The watchers ignore `--root` and act on the real machine, so they do not run in tests.
    if root.is_real() {
        tasks.extend(Watcher::value_variants().iter().copied().map(watcher_task));
    }
    tasks
}

fn watcher_task(watcher: Watcher) -> Task {
    let run = |watcher: &mut Watcher, node: &TaskNode| {
        if *watcher == Watcher::Qdevice && !qdevice::is_watched(node.root, &node.site()?) {
            return Ok(());
        }
        node.run_subcommand(&["watch", watcher.name()])
    };
    let task = Task::with(watcher.name(), watcher.interval(), watcher, run);
    match watcher {
        Watcher::Qdevice => task.paced_by(wait_for_qdevice_check),
        _ => task,
    }
}

fn wait_for_qdevice_check(system: &System) -> Result<()> {
    system.runner.sleep(Watcher::Qdevice.interval())?;
    Wait::new(system.runner, QDEVICE_RETRY_DELAY)
        .every(Watcher::Qdevice.interval())
        .until(|| Ok(!system.root.exists(qdevice::QDEVICE_FAILURE_FILE)))?;
    Ok(())
}

fn regain_quorum(backoff: &mut Backoff, node: &TaskNode) -> Result<()> {
    let runner = cias_platform::programs::runner();
    let system = System::new(node.root.clone(), &runner);
    corosync_restart::regain_quorum(&system, &node.site()?, backoff)
}

fn resume_update(node: &TaskNode) -> Result<()> {
    if let Some(record) = UpdateRecord::read(node.root)?
        && record.resumes_on(node.root, &node.identity()?.name)
    {
        node.run_subcommand(&["update", "--after-reboot"])?;
    }
    Ok(())
}

/// Starts `cias run` when a package mismatch has changed or ended, when the node can take the
/// cluster's site file, or when the VIP belongs on another interface. The agent repeats an unfinished
/// run anyway.
fn catch_up_with_cluster(node: &TaskNode) -> Result<()> {
    let root = node.root;
    let is_done = NodeStatus::from_journal(&journal::read(root)?.unwrap_or_default(), false).state
        == OverallState::Done;
    if !root.is_real() || !is_done || !liveness::is_writable(root) {
        return Ok(());
    }

    let _muted = cias_host::logging::mute();
    let identity = node.identity()?;
    let packages = ComparePackages::new(&identity).check(node.system)?;
    let site_file = TakeSiteFile::new(&identity).check(node.system)?;
    if packages.todo.is_empty() && site_file.todo.is_empty() && !hidden_vip::must_move(root) {
        return Ok(());
    }
    node.run_subcommand(&["run", "--stage", journal::PROVISION_STAGE])
}
