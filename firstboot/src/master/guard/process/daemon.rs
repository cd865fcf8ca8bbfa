//! Runs the election daemon on the real machine.

use std::time::Duration;

use anyhow::Result;
use nix::sys::mman::{MlockAllFlags, mlockall};

use super::Process;
use super::decision_log::{self, DecisionLog};
use crate::facts::Hardware;
use crate::host::runner::{Command, Runner};
use crate::host::system::Sysroot;
use crate::host::{clock, files, logging, watchdog};
use crate::master::LOG;
use crate::master::guard::platform::Machine;
use crate::master::guard::view::{TROUBLE, View};
use crate::master::resident::{self, Node};
use crate::state::role::VOTES;
use cias_election::master::seat::Seat;
use cias_election::master::wire::Heard;

/// Equal to corosync's priority. With a lower one, a busy corosync would starve the daemon on a
/// single processor, and the watchdog would reset a healthy machine.
const PRIORITY: &str = "99";

/// Runs the election daemon until the program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    let log_queue = decision_log::spawn_writer(root.path(LOG));

    resident::run(root, "guard", |node| {
        // This thread must never wait for the log file.
        let _muted = logging::mute();
        let mut log = DecisionLog::new(log_queue.clone());

        let mut daemon = start(node)?;
        files::remove(&root.path(TROUBLE))?;
        become_real_time(&mut log);

        while !daemon.may_end() {
            let started = clock::monotonic();
            let cpu_time_before = clock::worked();
            let view = daemon.look()?;
            let pause = view.pause(clock::worked().saturating_sub(cpu_time_before));

            log.record(&daemon.seat.guard.take_decisions(), view);
            listen(&mut daemon, started + pause)?;
        }
        Ok(())
    })
}

/// Locks the process in memory, and gives this thread real-time priority. A container may allow
/// neither. The daemon is then just as safe, but loses the Master's role sooner under load.
fn become_real_time(log: &mut DecisionLog) {
    if let Err(error) = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE) {
        log.push(format!("the daemon is not locked in memory: {error}"));
    }

    let pid = std::process::id().to_string();
    let chrt = Command::new("chrt").args(["-r", "-p", PRIORITY, &pid]);
    if let Err(error) = cias_platform::programs::quiet_runner().run(&chrt) {
        log.push(format!("the daemon has no real-time priority: {error:#}"));
    }
}

fn start(node: &Node) -> Result<Process<'_, Machine<'_>>> {
    let root = &node.root;
    let machine = Machine::open(node)?;
    let last = View::last(root);
    let serving_term = last.as_ref().and_then(|last| last.serves);
    let participant = Seat::open(node.id, root.path(VOTES), serving_term, last.is_none())?;

    // A watchdog that the previous daemon left armed still protects the guests, and must keep its
    // driver.
    let is_armed = last.as_ref().is_some_and(|last| last.guests.is_armed);
    if root.is_machine() && node.site.master.wants_watchdog() && !is_armed {
        watchdog::load_driver(
            root,
            &cias_platform::programs::quiet_runner(),
            node.site.guests.wants_hardware_watchdog(),
        );
    }

    let mut daemon = Process::new(&node.site, &node.place, machine, participant, last)?;
    daemon.keeper.kept.pulse.memory = Hardware::read(root).memory >> 20;
    Ok(daemon)
}

/// Handles frames until `deadline`, or until some node reports another phase.
fn listen(daemon: &mut Process<Machine>, deadline: Duration) -> Result<()> {
    while let Some(remaining) = deadline.checked_sub(clock::monotonic()) {
        let mut has_phase_changed = false;
        for frame in daemon.platform.receive(remaining)? {
            match daemon.platform.read(&frame)? {
                Heard::Nothing | Heard::Reply(_) => {}
                Heard::Word(from, message) => daemon.hear_word(from, message)?,
                Heard::Letter(from, envelope) => {
                    has_phase_changed |= daemon.hear_letter(from, *envelope)?;
                }
            }
        }
        if has_phase_changed {
            break;
        }
    }
    Ok(())
}
