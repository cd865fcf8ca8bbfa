//! Runs the election daemon on the real machine.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::node::VotingNode;
use cias_cluster::voting::view::{ELECTOR_ERROR_FILE, ElectorView};
use cias_election::master::participant::Participant;
use cias_election::master::wire::DecodedFrame;
use cias_guests::failover_context::MASTER_LOG;
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_host::{clock, files, logging, watchdog};
use cias_machine::facts::Hardware;
use cias_platform::{ceph, zfs};
use cias_state::role::VOTES_FILE;
use nix::sys::mman::{MlockAllFlags, mlockall};

use super::ElectionDaemon;
use super::decision_log::{self, DecisionLog};
use crate::daemon;
use crate::elector::environment::{DaemonEnvironment, RealMachine};

/// Equal to corosync's priority. With a lower one, a busy corosync would starve the daemon on a
/// single processor, and the watchdog would reset a healthy machine.
const REAL_TIME_PRIORITY: &str = "99";

const MEMORY_INTERVAL: Duration = Duration::from_secs(10);

/// The stacks of all threads are locked in memory.
const MEMORY_WATCHER_STACK: usize = 256 << 10;

/// Runs the election daemon until the program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    let log_queue = decision_log::spawn_writer(root.path(MASTER_LOG));
    let log = RefCell::new(DecisionLog::new(log_queue));
    let ceph_bytes = watch_ceph_memory(root)?;

    daemon::run(root, "guard", |node| {
        // This thread must never wait for the log file.
        let _muted = logging::mute();
        let mut log = log.borrow_mut();

        let result = run_once(node, &mut log, &ceph_bytes);
        if let Err(error) = &result {
            log.report_problem(format!("the daemon fails, and starts again: {error:#}"));
        }
        result
    })
}

/// Follows the memory of Ceph's daemons. That takes a thread, because it reads the disk and asks them.
fn watch_ceph_memory(root: &Sysroot) -> Result<Arc<AtomicU64>> {
    let bytes = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&bytes);
    let root = root.clone();
    let watcher = std::thread::Builder::new().stack_size(MEMORY_WATCHER_STACK);
    watcher.spawn(move || {
        loop {
            shared.store(ceph::daemon_memory(&root), Ordering::Relaxed);
            std::thread::sleep(MEMORY_INTERVAL);
        }
    })?;
    Ok(bytes)
}

/// Starts the daemon, and runs it until it must exit or fails.
fn run_once(node: &VotingNode, log: &mut DecisionLog, ceph_bytes: &AtomicU64) -> Result<()> {
    let mut daemon = start_daemon(node)?;
    let memory = Hardware::read(&node.root).memory;
    let without_arc = memory - zfs::arc_bytes(&node.root, memory);
    let guest_bytes = || without_arc.saturating_sub(ceph_bytes.load(Ordering::Relaxed));
    files::remove(&node.root.path(ELECTOR_ERROR_FILE))?;
    become_real_time(log);
    log.resume_from(daemon.fencer.state.clone());

    let result = tick_until_exit(&mut daemon, log, guest_bytes);

    // The decisions since the last complete tick may explain a failure.
    if let Some(view) = ElectorView::read_last(&node.root) {
        let decisions = daemon.participant.elector.take_decisions();
        log.record(&decisions, &daemon.fencer.thaw_reasons, view);
    }
    result
}

fn tick_until_exit(
    daemon: &mut ElectionDaemon<RealMachine>,
    log: &mut DecisionLog,
    guest_bytes: impl Fn() -> u64,
) -> Result<()> {
    while !daemon.may_end() {
        // Other nodes plan with this figure, so it leaves out what guests cannot have.
        daemon.fencer.state.heartbeat.memory_mib = guest_bytes() >> 20;

        let started = clock::monotonic();
        let cpu_time_before = clock::thread_cpu_time();
        let view = daemon.tick()?;
        let pause = view.tick_interval(clock::thread_cpu_time().saturating_sub(cpu_time_before));

        let decisions = daemon.participant.elector.take_decisions();
        log.record(&decisions, &daemon.fencer.thaw_reasons, view);
        handle_frames_until(daemon, started + pause)?;
    }
    Ok(())
}

/// Locks the process in memory, and gives this thread real-time priority. A container may allow
/// neither. The daemon is then just as safe, but loses the Master's role sooner under load.
fn become_real_time(log: &mut DecisionLog) {
    if let Err(error) = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE) {
        log.report_problem(format!("the daemon is not locked in memory: {error}"));
    }

    let pid = std::process::id().to_string();
    let chrt = Command::new("chrt").args(["-r", "-p", REAL_TIME_PRIORITY, &pid]);
    if let Err(error) = cias_platform::programs::quiet_runner().run(&chrt) {
        log.report_problem(format!("the daemon has no real-time priority: {error:#}"));
    }
}

fn start_daemon(node: &VotingNode) -> Result<ElectionDaemon<'_, RealMachine<'_>>> {
    let root = &node.root;
    let machine = RealMachine::open(node)?;
    let last = ElectorView::read_last(root);
    let serving_term = last.as_ref().and_then(|last| last.serving_term);
    let participant =
        Participant::open(node.id, root.path(VOTES_FILE), serving_term, last.is_none())?;

    // A watchdog that the previous daemon left armed still protects the guests, and must keep its
    // driver.
    let is_armed = last
        .as_ref()
        .is_some_and(|last| last.fencing.is_watchdog_armed);
    let wants_watchdog = machine.fences_guests() && node.site.master.wants_watchdog();
    if root.is_real() && wants_watchdog && !is_armed {
        watchdog::load_driver(
            root,
            &cias_platform::programs::quiet_runner(),
            node.site.guests.wants_hardware_watchdog(),
        );
    }

    ElectionDaemon::new(&node.site, &node.identity, machine, participant, last)
}

/// Handles frames until `deadline`, or until some node reports another phase.
fn handle_frames_until(daemon: &mut ElectionDaemon<RealMachine>, deadline: Duration) -> Result<()> {
    while let Some(remaining) = deadline.checked_sub(clock::monotonic()) {
        let mut has_phase_changed = false;
        for frame in daemon.environment.receive_frames(remaining)? {
            match daemon.environment.decode_frame(&frame)? {
                DecodedFrame::Nothing | DecodedFrame::Reply(_) => {}
                DecodedFrame::Lease(from, message) => {
                    daemon.receive_lease_message(from, message)?;
                }
                DecodedFrame::Envelope(from, envelope) => {
                    has_phase_changed |= daemon.receive_envelope(from, *envelope)?;
                }
            }
        }
        if has_phase_changed {
            break;
        }
    }
    Ok(())
}
