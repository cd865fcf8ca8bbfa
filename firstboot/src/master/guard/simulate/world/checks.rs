//! What must hold at every moment of a run, and what must come to hold in the end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{SECOND, World};
use crate::master::guard::lease::Admitted;
use crate::master::guard::simulate::group::{Group, WITNESS, id, name};
use crate::master::guard::simulate::machine::GuestState;
use crate::master::guard::simulate::plan::{FORMED, Fault, Noise};
use cias_election::master::message::Reign;
use cias_election::master::timing::Timing;

/// A majority that stays connected for so long has a Master. The time of the restore is not counted.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// A run goes on for at least so long after its schedule, which is enough for the guests of a silent node to move.
const AFTERMATH: Duration = Duration::from_mins(1);

/// All is well again so long after the schedule: two minutes for the last Master to return after a boot, and two
/// for the takeover and the guests.
const PATIENCE: Duration = Duration::from_mins(4);

/// A run ends when all has been well for so long.
const STEADY: Duration = Duration::from_secs(20);

/// The numbers of all guests lie closer together than this.
const GUEST_SLOTS: usize = 32;

#[derive(Default)]
pub(super) struct Progress {
    /// For how long each connected majority has been without a Master.
    waits: BTreeMap<Group, Duration>,
    /// When something was last amiss.
    amiss: Duration,
    /// The node of the last `cias promote --alone`, and the version of its voter set before that.
    pub promotion: Option<(usize, Option<(Reign, u64)>)>,
    /// The run is over, and has kept all promises.
    pub is_settled: bool,
}

impl World<'_> {
    /// Does the kernel of this node let packets through to its metadata server?
    fn is_open(&self, at: usize) -> bool {
        let server = &self.servers[at];
        server.boot.is_on
            && server
                .boot
                .kernel
                .is_open(server.clock(self.now), self.plan.defect)
    }

    /// Does the metadata server of this node let clients write?
    fn serves(&self, at: usize) -> bool {
        let boot = &self.servers[at].boot;
        let is_ready = boot.metadata.runs
            && boot.machine.has_vip
            && boot.kernel.admitted == Some(Admitted::All);
        is_ready && self.is_open(at) && !self.suffers(at, Fault::Hang)
    }

    /// The node that clients use.
    pub(super) fn master(&self) -> Option<usize> {
        (0..WITNESS).find(|at| self.serves(*at))
    }

    pub(super) fn check_safety(&mut self) {
        let open = Group::of(|at| self.is_open(at));
        if open.count() > 1 {
            let names: Vec<&str> = open.nodes().map(name).collect();
            self.fail(format_args!(
                "two Masters: {} have their ports open at the same time",
                names.join(" and ")
            ));
        }
        if let Some(master) = open.nodes().find(|at| self.serves(*at)) {
            self.write(master);
        }
        if let Some(what) = self.duplicate_guest() {
            self.fail(format_args!("{what}"));
        }
    }

    /// A client writes, and finds all that was written before.
    fn write(&mut self, master: usize) {
        let (last_term, last_write) = self.written;
        let server = &mut self.servers[master];
        server.boot.has_taken_part = true;
        let term = server.disk.history();
        if term != last_term {
            if last_term > 0 && !server.disk.histories.contains(&last_term) {
                self.fail(format_args!(
                    "{} serves without what was written in term {last_term}",
                    name(master)
                ));
            }
            self.note(master, format_args!("serves in term {term}"));
        }
        self.longest_gap = self.longest_gap.max(self.now.saturating_sub(last_write));
        self.written = (term, self.now);
    }

    fn duplicate_guest(&self) -> Option<String> {
        let mut hosts = [None; GUEST_SLOTS];
        for at in (0..WITNESS).filter(|at| !self.suffers(*at, Fault::Hang)) {
            let guests = &self.servers[at].boot.machine.guests;
            for (guest, _) in guests
                .iter()
                .filter(|(_, state)| **state == GuestState::Running)
            {
                if let Some(other) = hosts[*guest as usize % GUEST_SLOTS].replace(at)
                    && !self.is_starting(at, *guest)
                    && !self.is_starting(other, *guest)
                {
                    return Some(format!(
                        "guest {guest} runs twice: on {} and on {}",
                        name(other),
                        name(at)
                    ));
                }
            }
        }
        None
    }

    /// Due each second.
    pub(super) fn check_liveness(&mut self) {
        if self.now < FORMED {
            return;
        }
        let majorities = if self.master().is_some() {
            Vec::new()
        } else {
            self.connected_majorities()
        };
        self.check_election_time(&majorities);
        if self.now + STEADY < self.calm + AFTERMATH + self.plan.restore_time() {
            self.progress.amiss = self.now;
            return;
        }

        let amiss = match self.master() {
            Some(master) => self.lacking_vote(master),
            None => majorities.first().map(|_| "nobody can write".to_owned()),
        };
        if let Some(what) = amiss.or_else(|| self.needlessly_frozen(self.master())) {
            self.progress.amiss = self.now;
            if self.now > self.calm + PATIENCE + self.plan.restore_time() {
                self.fail(format_args!("long after the last fault, {what}"));
            }
        }
        self.progress.is_settled = self.now >= self.progress.amiss + STEADY;
    }

    fn check_election_time(&mut self, majorities: &[Group]) {
        self.progress
            .waits
            .retain(|group, _| majorities.contains(group));
        if self.noise() != Noise::default() {
            self.progress.waits.clear();
            return;
        }
        if (0..WITNESS).any(|at| self.is_open(at)) {
            return;
        }

        for group in majorities {
            if self.waits_after_boot(*group) {
                continue;
            }
            let wait = self.progress.waits.entry(*group).or_default();
            *wait += SECOND;
            if *wait > ELECTION_TIMEOUT {
                let names: Vec<&str> = group.servers().map(name).collect();
                let limit = ELECTION_TIMEOUT.as_secs();
                self.fail(format_args!(
                    "no Master, although {} were connected for {limit} s",
                    names.join(", ")
                ));
                return;
            }
        }
    }

    /// Does all run on this server, apart from its network?
    pub(super) fn is_healthy(&self, at: usize) -> bool {
        let boot = &self.servers[at].boot;
        let faults = [
            Fault::Hang,
            Fault::DaemonStalls,
            Fault::DaemonKilled,
            Fault::ReadOnlyDisk,
        ];
        boot.daemon.is_some()
            && boot.shutdown.is_none()
            && !faults.iter().any(|fault| self.suffers(at, *fault))
    }

    /// The groups of healthy servers that hear each other and have what it takes to elect a Master.
    fn connected_majorities(&self) -> Vec<Group> {
        let healthy = Group::of(|at| self.is_healthy(at) && self.servers[at].disk.votes.is_some());
        healthy
            .subsets()
            .filter(|group| self.is_connected(*group) && self.can_elect(*group))
            .collect()
    }

    fn can_elect(&self, group: Group) -> bool {
        // The group also learns of newer voter sets and metadata from the servers that one of it hears.
        let heard = Group::of(|at| group.servers().any(|member| self.receivers[at].has(member)));
        let memories = || {
            heard
                .servers()
                .filter_map(|at| self.servers[at].disk.votes.as_ref())
        };
        let Some(roster) = memories()
            .map(|votes| &votes.roster)
            .max_by_key(|roster| roster.version)
        else {
            return false;
        };
        let is_known = group
            .servers()
            .any(|at| self.servers[at].disk.roster() == Some(roster));
        if !is_known
            || !roster.voters.is_majority(&group.ids())
            || !group.servers().all(|at| roster.voters.has(id(at)))
        {
            return false;
        }

        // After a boot, a node that is a majority by itself waits until it has heard another one.
        let is_awake = |at: usize| {
            let is_peer = |other: usize| {
                other != at && self.is_healthy(other) && self.servers[other].disk.votes.is_some()
            };
            self.servers[at].boot.has_taken_part
                || heard
                    .servers()
                    .any(|other| is_peer(other) && self.can_talk(at, other))
        };
        if group.count() == 1 && !group.nodes().any(is_awake) {
            return false;
        }

        let known = memories()
            .map(|votes| votes.mark.history)
            .max()
            .unwrap_or_default();
        group
            .nodes()
            .any(|at| self.servers[at].disk.history() >= known)
    }

    /// After a boot, a node waits for the last Master, whose disk knows most.
    fn waits_after_boot(&self, group: Group) -> bool {
        group.nodes().all(|at| {
            let boot = &self.servers[at].boot;
            let uptime = self.now.saturating_sub(boot.machine.clock.booted);
            !boot.has_taken_part && uptime < Timing::default().returns.mul_f64(1.02)
        })
    }

    /// Names a healthy member that the Master reaches, and whose vote it cannot count on.
    fn lacking_vote(&self, master: usize) -> Option<String> {
        let votes = self.servers[master]
            .disk
            .votes
            .as_ref()
            .filter(|_| self.is_healthy(master))?;
        let members = self.servers[master].boot.machine.report.members.as_ref()?;
        let lacks_vote = |at: &usize| {
            let ballot = self.servers[*at].disk.votes.as_ref().map(|own| own.ballot);
            let is_member = members.contains(&id(*at)) && ballot.is_some();
            let counts = votes.roster.voters.has(id(*at)) && ballot == Some(votes.ballot);
            is_member && self.is_healthy(*at) && self.can_talk(master, *at) && !counts
        };
        let node = (0..WITNESS).find(lacks_vote)?;
        Some(format!("{} has not got its vote back", name(node)))
    }
}
