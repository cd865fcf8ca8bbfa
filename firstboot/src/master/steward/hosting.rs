//! What each node does for its own guests: it has frozen ones thawed, and takes part in moves.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use super::serve::{Request, ask};
use super::{Steward, sources};
use crate::host::clock;
use crate::host::runner::Command;
use crate::host::wait::await_soon;
use crate::master::guard::view::View;
use crate::master::guests::carry::{self, Part};
use crate::master::guests::life::LIFE;
use crate::master::guests::moves::{self, Ownership};
use crate::master::guests::processes;

/// Gets this node's life back: it asks the Master which guests are still its own, and ends the others.
pub(super) fn revive(steward: &Steward, view: &View) -> Result<()> {
    if view.guests.pulse.has_life {
        return Ok(());
    }
    let revived = ask_master(steward, view);
    steward.tell(|report| report.stays_frozen = revived.as_ref().err().map(|error| format!("{error:#}")))?;
    revived
}

fn ask_master(steward: &Steward, view: &View) -> Result<()> {
    let (asked, master) = (clock::monotonic(), view.leader().context("no Master is heard")?);
    let Ownership { owned, taken } =
        sources::talk(steward, master, Duration::ZERO, |channel| ask(channel, &Request::Guests(view.me)))?;
    steward.logged(|system| {
        if !taken.is_disjoint(&view.guests.frozen) {
            // Its mounts may hold writes of theirs, which a shutdown would bring to disks that have changed since.
            system.log.say(&format!("guests: {taken:?} run elsewhere by now: this machine restarts"));
            system.log.sync();
            system.runner.run(&Command::new("reboot").args(["-f", "-n"]))?;
            anyhow::bail!("this machine must be reset, and `reboot` has not done it");
        }
        let strangers = || processes::running(&system.root).into_iter().filter(|(id, _)| !owned.contains(id));
        for (id, process) in strangers() {
            system.log.say(&format!("guests: {id} is no longer this node's, and is ended"));
            processes::signal(process, Signal::SIGKILL);
        }
        let have_ended = await_soon(system.runner, LIFE, || strangers().next().is_none().then_some(()))?;
        ensure!(
            have_ended.is_some(),
            "a guest that is no longer this node's does not end: reset this machine"
        );
        system
            .log
            .note(&format!("guests: may run, says {}; frozen were {:?}", master.1.name, view.guests.frozen));
        steward.tell(|report| report.revived = Some(asked))
    })
}

/// Does this node's next part in a move. Starts come first, as a restore may take hours.
pub(super) fn carry_on(steward: &Steward, view: &View) -> Result<()> {
    if !view.guests.pulse.has_life || view.card.is_leaving {
        return Ok(());
    }
    let (root, me) = (&steward.node.root, &view.card.name);
    let open = moves::open(root);
    // The other end of a live migration may have outlived the dead node.
    let runs_elsewhere = |id| {
        view.hosts().any(|(card, pulse)| card.name != *me && pulse.has_life && pulse.guests.contains(id))
    };
    let due = open
        .iter()
        .filter(|each| !runs_elsewhere(&each.id))
        .filter_map(|each| Some((each, carry::part(root, me, each)?)));
    let Some((each, part)) = due.min_by_key(|(_, part)| *part != Part::Start) else { return Ok(()) };
    steward.proven_members()?;
    steward.logged(|system| carry::out(system, each, part))
}
