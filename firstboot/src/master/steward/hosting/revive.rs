//! Gets this node's guest lease back, after making sure that the guests on it are still its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::restart;
use crate::election::MachineId;
use crate::host::clock;
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::master::guard::view::View;
use crate::master::guard::witness;
use crate::master::guests::comparison::{self, Action, Answer, Present};
use crate::master::guests::config::{self, Config};
use crate::master::guests::life::LIFE;
use crate::master::guests::{processes, superseded};
use crate::master::steward::{Steward, locked, sources};
use crate::services::guests::own::{self, Kind};

/// How long frozen guests wait for another node to start one of them or to give it back.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a guest may have a process on two nodes before ownership is compared. A migration ends
/// sooner.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Revival {
    /// The lease came back without the Master's list of guests, which is still to be fetched.
    owes_comparison: bool,
    /// Since when this node has been waiting for another one to start a guest that was taken from
    /// it.
    waits_since: Option<Duration>,
    /// Since when a guest of another node has had a process both here and there.
    duplicate_since: Option<Duration>,
}

impl Revival {
    pub fn keep(&mut self, manager: &Steward, view: &View) -> Result<()> {
        if !view.guests.pulse.has_life {
            let result = self.revive(manager, view);
            let reason = result.as_ref().err().map(|error| format!("{error:#}"));
            manager.tell(|report| report.stays_frozen = reason)?;
            return result;
        }

        if has_duplicate(manager, view) {
            self.duplicate_since.get_or_insert(view.at);
        } else {
            self.duplicate_since = None;
        }
        let is_duplicate = self
            .duplicate_since
            .is_some_and(|since| view.at >= since + DUPLICATE_TIMEOUT);

        if (is_duplicate || self.owes_comparison) && manager.quorate_members().is_ok() {
            let answer = ask_master(manager, view)?;
            self.act_on(manager, view, &answer)?;
            manager.note("guests: the Master has confirmed which guests belong to this node");
            self.duplicate_since = None;
        }
        Ok(())
    }

    fn revive(&mut self, manager: &Steward, view: &View) -> Result<()> {
        view.leader().context("no Master is heard")?;

        // The new lease counts from the request, not from the reply.
        let mut asked_at = clock::monotonic();
        let source = match ask_master(manager, view) {
            Ok(answer) => {
                self.act_on(manager, view, &answer)?;
                "the Master"
            }
            Err(error) => {
                asked_at = clock::monotonic();
                if let Err(members_error) = ask_all_members(manager) {
                    bail!("{error:#}; and they may have been taken: {members_error:#}");
                }
                self.owes_comparison = true;
                "every member"
            }
        };

        manager.tell(|report| report.revived = Some(asked_at))?;
        manager.note(&format!(
            "guests: may run, says {source}; frozen were {:?}",
            view.guests.frozen
        ));
        Ok(())
    }

    /// Acts on the Master's list of guests. Succeeds once no guest of another node can do harm
    /// here.
    fn act_on(&mut self, manager: &Steward, view: &View, answer: &Answer) -> Result<()> {
        let root = &manager.node.root;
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
            Action::Reset(taken) => manager.logged(|system| {
                signal_all(system, &taken, Signal::SIGKILL);
                restart::reset(manager, system, view, &answer.ownership, &taken)
            }),
            Action::Resume { kill, disconnect } => {
                if !kill.is_empty() || !disconnect.is_empty() {
                    manager.logged(|system| end_strangers(system, &kill, &disconnect))?;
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

/// Does a guest of another node run both here and elsewhere, outside a migration?
fn has_duplicate(manager: &Steward, view: &View) -> bool {
    let root = &manager.node.root;
    let own_name = &view.card.name;
    let belongs_elsewhere = |id: &u32| match config::owner(root, *id) {
        Some(owner) if owner != *own_name => Config::read(root, &config::file(&owner, *id))
            .is_ok_and(|guest| guest.lock != "migrate"),
        _ => false,
    };

    let others = view.hosts().filter(|(host, _)| host.name != *own_name);
    others
        .flat_map(|(_, heartbeat)| heartbeat.guests.intersection(&view.guests.pulse.guests))
        .any(belongs_elsewhere)
}

fn ask_master(manager: &Steward, view: &View) -> Result<Answer> {
    let master = view.leader().context("no Master is heard")?;
    sources::talk(manager, master, Duration::ZERO, |client| {
        client.guest_ownership(view.me)
    })
}

/// Succeeds if every node that could have been the Master confirms that it has taken no guest from
/// this one.
fn ask_all_members(manager: &Steward) -> Result<()> {
    let view =
        View::read(&manager.node.root).context("this node's election daemon does not answer")?;
    let living: BTreeMap<MachineId, _> = view.living().collect();

    let mut members = locked(&manager.report).members.clone().unwrap_or_default();
    members.extend(view.peers.keys().chain([&view.me]));
    members.remove(&witness::ID);

    let unreachable = members.iter().filter(|id| !living.contains_key(id)).count();
    ensure!(
        unreachable == 0,
        "{unreachable} of the {} nodes cannot be asked",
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
            .is_some_and(|voter_set| voter_set.voters.count() == known_voters),
        "a voter cannot be asked"
    );

    for (host, heartbeat) in view.hosts().filter(|(host, _)| host.name != view.card.name) {
        let duplicates: Vec<_> = heartbeat.guests.intersection(&view.guests.frozen).collect();
        ensure!(
            duplicates.is_empty(),
            "{duplicates:?} also run on {}",
            host.name
        );
    }

    let ask_member = &|id: MachineId| {
        sources::talk(manager, (id, living[&id]), Duration::ZERO, |client| {
            client.confirm_no_guest_taken(view.me)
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

/// Kills the VMs in `kill`, and takes those in `disconnect` off the network. Other nodes own all of
/// them.
fn end_strangers(system: &System, kill: &BTreeSet<u32>, disconnect: &BTreeSet<u32>) -> Result<()> {
    for id in disconnect {
        log::debug!("guests: {id} was restored elsewhere, and is taken off the network");
        superseded::disconnect(system, *id)?;
    }

    for id in kill {
        log::info!("guests: {id} is no longer this node's, and is ended");
    }
    signal_all(system, kill, Signal::SIGKILL);

    let have_exited = || Ok(own::alive(&system.root, Kind::Machine).is_disjoint(kill));
    ensure!(
        Wait::fast(system.runner, LIFE).until(have_exited)?,
        "a guest that is no longer this node's does not end: reset this machine"
    );
    Ok(())
}
