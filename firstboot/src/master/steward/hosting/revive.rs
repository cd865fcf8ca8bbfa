//! Gets this node's lease back. First it makes sure that the guests on it are still its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::restart;
use crate::election::MachineId;
use crate::host::clock;
use crate::host::system::System;
use crate::host::wait::await_soon;
use crate::master::guard::view::View;
use crate::master::guard::witness;
use crate::master::guests::comparison::{self, Action, Answer, Present};
use crate::master::guests::config::{self, Config};
use crate::master::guests::life::LIFE;
use crate::master::guests::{processes, superseded};
use crate::master::steward::serve::{Request, ask};
use crate::master::steward::{Steward, locked, sources};
use crate::services::guests::own::{self, Kind};

/// How long frozen guests wait for another node to start one of them or to give it back.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a guest may have a process on two nodes before ownership is compared. A migration ends sooner.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state between two checks.
#[derive(Default)]
pub(super) struct Revival {
    /// The lease came back without the Master's list of guests, which is still to be fetched.
    owes_comparison: bool,
    /// Since when it waits for the start of a taken guest.
    waits_since: Option<Duration>,
    /// Since when a guest of another node has had a process both here and there.
    duplicate_since: Option<Duration>,
}

impl Revival {
    /// Does what is due.
    pub fn keep(&mut self, steward: &Steward, view: &View) -> Result<()> {
        if !view.guests.pulse.has_life {
            let revived = self.revive(steward, view);
            let reason = revived.as_ref().err().map(|error| format!("{error:#}"));
            steward.tell(|report| report.stays_frozen = reason)?;
            return revived;
        }

        self.duplicate_since =
            has_duplicate(steward, view).then(|| self.duplicate_since.unwrap_or(view.at));
        let is_duplicate = self
            .duplicate_since
            .is_some_and(|since| view.at >= since + DUPLICATE_TIMEOUT);
        if (is_duplicate || self.owes_comparison) && steward.quorate_members().is_ok() {
            let answer = ask_master(steward, view)?;
            self.act_on(steward, view, &answer)?;
            self.duplicate_since = None;
        }
        Ok(())
    }

    fn revive(&mut self, steward: &Steward, view: &View) -> Result<()> {
        view.leader().context("no Master is heard")?;

        let mut asked = clock::monotonic();
        let source = match ask_master(steward, view) {
            Ok(answer) => {
                self.act_on(steward, view, &answer)?;
                "the Master"
            }
            Err(error) => {
                asked = clock::monotonic();
                if let Err(doubt) = ask_all_members(steward) {
                    bail!("{error:#}; and they may have been taken: {doubt:#}");
                }
                self.owes_comparison = true;
                "every member"
            }
        };

        steward.tell(|report| report.revived = Some(asked))?;
        // The lease matters more than the line about it, which a full disk would refuse.
        let _ = steward.logged(|system| {
            system.log.note(&format!(
                "guests: may run, says {source}; frozen were {:?}",
                view.guests.frozen
            ));
            Ok(())
        });
        Ok(())
    }

    /// Succeeds once no guest of another node can do harm here.
    fn act_on(&mut self, steward: &Steward, view: &View, answer: &Answer) -> Result<()> {
        let root = &steward.node.root;
        let present = Present {
            machines: own::alive(root, Kind::Machine),
            frozen: view.guests.frozen.clone(),
            containers: own::alive(root, Kind::Container),
        };
        let may_wait = self
            .waits_since
            .is_none_or(|since| clock::since(since) < START_TIMEOUT);

        match comparison::compare(answer, &present, may_wait) {
            Action::Wait(ids) => {
                self.waits_since.get_or_insert_with(clock::monotonic);
                bail!("another node is trying to start {ids:?}")
            }
            Action::Reset(taken) => steward.logged(|system| {
                signal_all(system, &taken, Signal::SIGKILL);
                restart::reset(steward, system, view, &answer.ownership, &taken)
            }),
            Action::Resume { kill, disconnect } => {
                if !kill.is_empty() || !disconnect.is_empty() {
                    steward.logged(|system| end_strangers(system, &kill, &disconnect))?;
                }

                let listed_here = config::owned(root, &view.card.name).unwrap_or_default();
                let outdated = comparison::outdated(answer, &listed_here);
                ensure!(
                    outdated.is_empty(),
                    "this node's /etc/pve still lists {outdated:?}, which have moved: `pvecm status` shows whether it \
                     has joined the Master"
                );
                *self = Self::default();
                Ok(())
            }
        }
    }
}

/// Does a guest that is not this node's run both here and elsewhere, outside of a migration?
fn has_duplicate(steward: &Steward, view: &View) -> bool {
    let root = &steward.node.root;
    let me = &view.card.name;
    let belongs_elsewhere = |id: &u32| {
        let owner = config::owner(root, *id).filter(|owner| owner != me);
        let guest = owner.and_then(|owner| Config::read(root, &config::file(&owner, *id)).ok());
        guest.is_some_and(|guest| guest.lock != "migrate")
    };

    let others = view.hosts().filter(|(card, _)| card.name != *me);
    others
        .flat_map(|(_, pulse)| pulse.guests.intersection(&view.guests.pulse.guests))
        .any(belongs_elsewhere)
}

fn ask_master(steward: &Steward, view: &View) -> Result<Answer> {
    let master = view.leader().context("no Master is heard")?;
    sources::talk(steward, master, Duration::ZERO, |channel| {
        ask(channel, &Request::Guests(view.me))
    })
}

/// Succeeds if every node that could have been the Master says that it has taken no guest from this one.
fn ask_all_members(steward: &Steward) -> Result<()> {
    let view = View::read(&steward.node.root).context("this node's guard does not answer")?;
    let living: BTreeMap<MachineId, _> = view.living().collect();

    let mut members = locked(&steward.report).members.clone().unwrap_or_default();
    members.extend(view.peers.keys().chain([&view.me]));
    members.remove(&witness::ID);

    let unheard = members.iter().filter(|id| !living.contains_key(id)).count();
    ensure!(
        unheard == 0,
        "{unheard} of the {} nodes cannot be asked",
        members.len()
    );
    let known_voters = members
        .iter()
        .chain([&witness::ID])
        .filter(|id| view.is_voter(**id))
        .count();
    ensure!(
        view.roster
            .as_ref()
            .is_some_and(|set| set.voters.count() == known_voters),
        "a voter cannot be asked"
    );

    for (card, pulse) in view.hosts().filter(|(card, _)| card.name != view.card.name) {
        let both: Vec<_> = pulse.guests.intersection(&view.guests.frozen).collect();
        ensure!(both.is_empty(), "{both:?} also run on {}", card.name);
    }

    let request = Request::Untouched(view.me);
    let ask_member = &|id: MachineId| {
        sources::talk(steward, (id, living[&id]), Duration::ZERO, |channel| {
            ask::<()>(channel, &request)
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = members
            .into_iter()
            .map(|id| scope.spawn(move || ask_member(id)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().ok().context("asking a member")?)
    })
}

fn signal_all(system: &System, ids: &BTreeSet<u32>, signal: Signal) {
    for (id, process) in processes::running(&system.root) {
        if ids.contains(&id) {
            processes::signal(process, signal);
        }
    }
}

fn end_strangers(system: &System, kill: &BTreeSet<u32>, disconnect: &BTreeSet<u32>) -> Result<()> {
    for id in disconnect {
        superseded::disconnect(system, *id)?;
    }

    for id in kill {
        system.log.say(&format!(
            "guests: {id} is no longer this node's, and is ended"
        ));
    }
    signal_all(system, kill, Signal::SIGKILL);

    let have_ended = || {
        own::alive(&system.root, Kind::Machine)
            .is_disjoint(kill)
            .then_some(())
    };
    await_soon(system.runner, LIFE, have_ended)?
        .context("a guest that is no longer this node's does not end: reset this machine")
}
