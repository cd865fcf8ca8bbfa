//! Runs the election daemon on the real machine.

use std::time::Duration;

use anyhow::Result;
use nix::sys::mman::{MlockAllFlags, mlockall};

use super::Process;
use crate::facts::Hardware;
use crate::host::runner::{Command, Host, Runner};
use crate::host::system::Sysroot;
use crate::host::{clock, files, watchdog};
use crate::master::guard::platform::Machine;
use crate::master::guard::seat::Seat;
use crate::master::guard::view::{TROUBLE, View};
use crate::master::guard::wire::Heard;
use crate::master::resident::{self, Node};
use crate::state::role::VOTES;

/// Its real-time priority, which is that of corosync. With a lower one it would get no turn on a single processor
/// while corosync is busy, and the watchdog would restart a healthy machine.
const PRIORITY: &str = "99";

/// Runs until its program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    resident::run(root, "guard", |node| {
        let mut process = start(node)?;
        files::remove(&root.path(TROUBLE))?;
        // A container may allow neither. The guard is then as safe, and gives the role up sooner under load.
        let _ = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE);
        let _ = Host::new(|_| ()).output(&Command::new("chrt").args([
            "-r",
            "-p",
            PRIORITY,
            &std::process::id().to_string(),
        ]));
        while !process.may_end() {
            let began = clock::monotonic();
            let worked = clock::worked();
            let view = process.look()?;
            let pause = view.pause(clock::worked().saturating_sub(worked));
            listen(&mut process, began + pause)?;
        }
        Ok(())
    })
}

/// Sets the daemon up on the real machine.
fn start(node: &Node) -> Result<Process<'_, Machine<'_>>> {
    let root = &node.root;
    let machine = Machine::open(node)?;
    let last = View::last(root);
    let serves = last.as_ref().and_then(|last| last.serves);
    let seat = Seat::open(node.id, root.path(VOTES), serves, last.is_none())?;

    // A watchdog that the last guard has left armed still protects the guests, and must keep its driver.
    let is_armed = last.as_ref().is_some_and(|last| last.guests.is_armed);
    if root.is_machine() && node.site.master.wants_watchdog() && !is_armed {
        watchdog::load_driver(
            root,
            &Host::new(|_| ()),
            node.site.guests.wants_hardware_watchdog(),
        );
    }

    let mut process = Process::new(&node.site, &node.place, machine, seat, last)?;
    process.keeper.kept.pulse.memory = Hardware::read(root).memory >> 20;
    Ok(process)
}

/// Answers frames until the time `due`, or until some node is in another phase.
fn listen(process: &mut Process<Machine>, due: Duration) -> Result<()> {
    let mut is_news = false;
    while let Some(left) = due.checked_sub(clock::monotonic()).filter(|_| !is_news) {
        for frame in process.platform.receive(left)? {
            match process.platform.read(&frame)? {
                Heard::Nothing | Heard::Reply(_) => {}
                Heard::Word(from, word) => process.hear_word(from, word)?,
                Heard::Letter(from, letter) => is_news |= process.hear_letter(from, *letter)?,
            }
        }
    }
    Ok(())
}
