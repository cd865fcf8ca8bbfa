//! Safety, which must hold at every moment of a run, and liveness, which must hold in the end.

use std::collections::BTreeMap;
use std::time::Duration;

use cias_election::master::message::Term;
use cias_election::master::timing::ElectorTiming;

use super::{ClusterSimulation, LastWrite, SECOND};
use crate::elector::firewall::Admission;
use crate::elector::simulate::group::{ServerSet, WITNESS_INDEX, machine_id, server_name};
use crate::elector::simulate::machine::GuestState;
use crate::elector::simulate::plan::{BackgroundNoise, CLUSTER_FORMED_AT, Fault};

/// A majority that stays connected for this long has a Master. The time of the restore is not
/// counted.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Long enough for the guests of an unreachable node to move.
const MIN_RUN_AFTER_SCHEDULE: Duration = Duration::from_mins(1);

/// All must be well again this long after the schedule: two minutes of waiting for the last Master
/// after a boot, and two for the takeover and the guests.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(4);

/// A run ends when all has been well for this long.
const REQUIRED_HEALTHY_TIME: Duration = Duration::from_secs(20);

/// All guest ids lie closer together than this.
const GUEST_SLOTS: usize = 32;

#[derive(Default)]
pub(super) struct LivenessState {
    /// For how long each connected majority has been without a Master.
    leaderless_for: BTreeMap<ServerSet, Duration>,
    last_problem: Duration,
    /// The node of the last `cias promote --alone`, and the version of its voter set before that.
    pub(crate) promotion: Option<(usize, Option<(Term, u64)>)>,
    /// The run is over, and has kept all promises.
    pub(crate) is_settled: bool,
}

impl ClusterSimulation<'_> {
    /// Does this node's firewall let packets through to its metadata server?
    fn are_ports_open(&self, index: usize) -> bool {
        let server = &self.servers[index];
        server.boot.is_on
            && server
                .boot
                .kernel
                .is_open(server.clock(self.now), self.plan.defect)
    }

    /// Does the metadata server of this node let clients write?
    fn serves(&self, index: usize) -> bool {
        let boot = &self.servers[index].boot;
        let is_ready = boot.metadata.is_running
            && boot.machine.has_vip
            && boot.kernel.admitted == Some(Admission::All);
        is_ready && self.are_ports_open(index) && !self.suffers(index, Fault::Hang)
    }

    /// The node that clients use.
    pub(super) fn master(&self) -> Option<usize> {
        (0..WITNESS_INDEX).find(|index| self.serves(*index))
    }

    pub(super) fn check_safety(&mut self) {
        let open = ServerSet::matching(|index| self.are_ports_open(index));
        if open.count() > 1 {
            let names: Vec<&str> = open.nodes().map(server_name).collect();
            self.fail(format_args!(
                "two Masters: {} have their ports open at the same time",
                names.join(" and ")
            ));
        }
        if let Some(master) = open.nodes().find(|index| self.serves(*index)) {
            self.write_as_client(master);
        }
        if let Some(what) = self.duplicate_guest() {
            self.fail(format_args!("{what}"));
        }
    }

    /// A client writes, and must find everything that was written before.
    fn write_as_client(&mut self, master: usize) {
        let LastWrite {
            term: last_term,
            time: last_write,
        } = self.last_write;
        let server = &mut self.servers[master];
        server.boot.has_taken_part = true;
        let term = server.disk.history();
        if term != last_term {
            if last_term > 0 && !server.disk.histories.contains(&last_term) {
                self.fail(format_args!(
                    "{} serves without what was written in term {last_term}",
                    server_name(master)
                ));
            }
            self.record(master, format_args!("serves in term {term}"));
        }
        self.longest_outage = self.longest_outage.max(self.now.saturating_sub(last_write));
        self.last_write = LastWrite {
            term,
            time: self.now,
        };
    }

    fn duplicate_guest(&self) -> Option<String> {
        let mut hosts = [None; GUEST_SLOTS];
        for index in (0..WITNESS_INDEX).filter(|index| !self.suffers(*index, Fault::Hang)) {
            let guests = &self.servers[index].boot.machine.guests;
            for (guest, _) in guests
                .iter()
                .filter(|(_, state)| **state == GuestState::Running)
            {
                let previous_host = hosts[*guest as usize % GUEST_SLOTS].replace(index);
                if let Some(other) = previous_host
                    && !self.is_starting(index, *guest)
                    && !self.is_starting(other, *guest)
                {
                    return Some(format!(
                        "guest {guest} runs twice: on {} and on {}",
                        server_name(other),
                        server_name(index)
                    ));
                }
            }
        }
        None
    }

    /// Called once a second.
    pub(super) fn check_liveness(&mut self) {
        if self.now < CLUSTER_FORMED_AT {
            return;
        }

        let majorities = if self.master().is_some() {
            Vec::new()
        } else {
            self.connected_majorities()
        };
        self.check_election_time(&majorities);

        if self.now + REQUIRED_HEALTHY_TIME
            < self.schedule_end + MIN_RUN_AFTER_SCHEDULE + self.plan.restore_time()
        {
            self.liveness.last_problem = self.now;
            return;
        }

        let problem = match self.master() {
            Some(master) => self.find_missing_vote(master),
            None => majorities.first().map(|_| "nobody can write".to_owned()),
        };
        if let Some(what) = problem.or_else(|| self.needlessly_frozen(self.master())) {
            self.liveness.last_problem = self.now;
            if self.now > self.schedule_end + RECOVERY_TIMEOUT + self.plan.restore_time() {
                self.fail(format_args!("long after the last fault, {what}"));
            }
        }
        self.liveness.is_settled = self.now >= self.liveness.last_problem + REQUIRED_HEALTHY_TIME;
    }

    fn check_election_time(&mut self, majorities: &[ServerSet]) {
        self.liveness
            .leaderless_for
            .retain(|group, _| majorities.contains(group));
        if self.noise() != BackgroundNoise::default() {
            self.liveness.leaderless_for.clear();
            return;
        }
        if (0..WITNESS_INDEX).any(|index| self.are_ports_open(index)) {
            return;
        }

        for group in majorities {
            if self.waits_after_boot(*group) {
                continue;
            }
            let wait = self.liveness.leaderless_for.entry(*group).or_default();
            *wait += SECOND;
            if *wait > ELECTION_TIMEOUT {
                let names: Vec<&str> = group.servers().map(server_name).collect();
                let limit = ELECTION_TIMEOUT.as_secs();
                self.fail(format_args!(
                    "no Master, although {} were connected for {limit} s",
                    names.join(", ")
                ));
                return;
            }
        }
    }

    /// Does everything on this server work, leaving its network aside?
    pub(super) fn is_healthy(&self, index: usize) -> bool {
        let boot = &self.servers[index].boot;
        let faults = [
            Fault::Hang,
            Fault::DaemonStalls,
            Fault::DaemonKilled,
            Fault::ReadOnlyDisk,
        ];
        boot.daemon.is_some()
            && boot.shutdown.is_none()
            && !faults.iter().any(|fault| self.suffers(index, *fault))
    }

    /// The sets of healthy servers that hear each other and have what it takes to elect a Master.
    fn connected_majorities(&self) -> Vec<ServerSet> {
        let healthy = ServerSet::matching(|index| {
            self.is_healthy(index) && self.servers[index].disk.votes.is_some()
        });
        healthy
            .subsets()
            .filter(|group| self.is_connected(*group) && self.can_elect(*group))
            .collect()
    }

    fn can_elect(&self, group: ServerSet) -> bool {
        // The group also learns of newer voter sets and metadata from any server that one of its
        // members hears.
        let heard = ServerSet::matching(|index| {
            group
                .servers()
                .any(|member| self.receivers[index].contains(member))
        });
        let votes_files = || {
            heard
                .servers()
                .filter_map(|index| self.servers[index].disk.votes.as_ref())
        };
        let Some(voter_set) = votes_files()
            .map(|votes| &votes.voter_set)
            .max_by_key(|voter_set| voter_set.version)
        else {
            return false;
        };
        let is_known = group
            .servers()
            .any(|index| self.servers[index].disk.voter_set() == Some(voter_set));
        if !is_known
            || !voter_set.voters.is_majority(&group.ids())
            || !group
                .servers()
                .all(|index| voter_set.voters.contains(machine_id(index)))
        {
            return false;
        }

        // After a boot, a node that is a majority by itself waits until it has heard another one.
        let is_awake = |index: usize| {
            let is_peer = |other: usize| {
                other != index && self.is_healthy(other) && self.servers[other].disk.votes.is_some()
            };
            self.servers[index].boot.has_taken_part
                || heard
                    .servers()
                    .any(|other| is_peer(other) && self.can_talk(index, other))
        };
        if group.count() == 1 && !group.nodes().any(is_awake) {
            return false;
        }

        let known = votes_files()
            .map(|votes| votes.position.history)
            .max()
            .unwrap_or_default();
        group
            .nodes()
            .any(|index| self.servers[index].disk.history() >= known)
    }

    /// After a boot, a node waits for the last Master, whose disk has the newest metadata.
    fn waits_after_boot(&self, group: ServerSet) -> bool {
        group.nodes().all(|index| {
            let boot = &self.servers[index].boot;
            let uptime = self.now.saturating_sub(boot.machine.clock.booted);
            !boot.has_taken_part
                && uptime < ElectorTiming::default().wait_for_last_master.mul_f64(1.02)
        })
    }

    /// Names a healthy member that the Master reaches, and whose vote it cannot count on.
    fn find_missing_vote(&self, master: usize) -> Option<String> {
        let votes = self.servers[master]
            .disk
            .votes
            .as_ref()
            .filter(|_| self.is_healthy(master))?;
        let members = self.servers[master].boot.machine.report.members.as_ref()?;
        let lacks_vote = |index: &usize| {
            let ballot = self.servers[*index]
                .disk
                .votes
                .as_ref()
                .map(|own| own.ballot);
            let is_member = members.contains(&machine_id(*index)) && ballot.is_some();
            let counts =
                votes.voter_set.voters.contains(machine_id(*index)) && ballot == Some(votes.ballot);
            is_member && self.is_healthy(*index) && self.can_talk(master, *index) && !counts
        };
        let node = (0..WITNESS_INDEX).find(lacks_vote)?;
        Some(format!("{} has not got its vote back", server_name(node)))
    }
}
