//! A stand-in for the failover manager's work on the metadata: its report, the takeover, and
//! following a new history.

use std::time::Duration;

use cias_cluster::voting::view::{ElectorView, TakeoverStage};
use cias_election::master::message::Term;
use cias_election::master::metadata::MetadataPosition;
use cias_election::master::state::ElectorPhase;
use cias_storage::moosefs::history::FIRST_TERM;

use super::ClusterSimulation;
use crate::elector::simulate::group::{
    ServerSet, WITNESS_INDEX, machine_id, server_index, server_name,
};
use crate::elector::simulate::plan::ElectorSeededDefect;

/// How long a takeover waits for the other nodes in each of its stages.
const TAKEOVER_PEER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct SimulatedMetadataServer {
    pub(crate) is_running: bool,
    /// The term of the takeover that is under way, and the deadline of its current stage.
    takeover: Option<(Term, Duration)>,
}

impl ClusterSimulation<'_> {
    pub(super) fn manage_metadata(&mut self, index: usize) {
        let priority = self.priority(index);
        let server = &mut self.servers[index];
        let clock = server.clock(self.now);
        let is_founder = index == 0 && server.disk.votes.is_none() && self.last_write.term == 0;
        server.boot.metadata.is_running |= is_founder;

        let report = &mut server.boot.machine.report;
        report.written_at = clock;
        report.priority = priority;
        report.history = report.history.max(server.disk.history());
        report.may_begin_voting = is_founder;

        let view = server.fresh_view(self.now);
        if server.disk.votes.is_none()
            || view.as_ref().is_some_and(|view| !view.is_keepalived_paused)
        {
            server.boot.keepalived.is_running = true;
        } else {
            self.stop_keepalived(index);
        }

        let leading_term = view.as_ref().and_then(|view| view.leading_term());
        if let Some((term, _)) = self.servers[index].boot.metadata.takeover
            && (leading_term != Some(term) || self.servers[index].boot.machine.report.is_leaving)
        {
            self.enter_stage(index, term, TakeoverStage::Lost);
        }

        let Some(view) = view.filter(|view| view.voter_set.is_some()) else {
            return;
        };
        match leading_term {
            Some(term) if !self.servers[index].boot.machine.report.is_leaving => {
                self.lead(index, &view, term);
            }
            _ => {
                self.servers[index].boot.metadata.is_running = false;
                self.follow(index, &view);
            }
        }
    }

    fn enter_stage(&mut self, index: usize, term: Term, stage: TakeoverStage) {
        let until = match stage {
            TakeoverStage::Begun => Some(self.now + Duration::from_millis(self.rng.u64(300..2500))),
            TakeoverStage::Started | TakeoverStage::Ready => Some(self.now + TAKEOVER_PEER_TIMEOUT),
            _ => None,
        };
        let boot = &mut self.servers[index].boot;
        boot.metadata.takeover = until.map(|until| (term, until));
        boot.machine.report.takeover_stage = Some((term, stage));
        if until.is_none() {
            self.record(index, format_args!("takeover of term {term}: {stage:?}"));
        }
    }

    /// Takes the role over, or keeps it.
    fn lead(&mut self, index: usize, view: &ElectorView, term: Term) {
        let boot = &mut self.servers[index].boot;
        let is_due = boot
            .metadata
            .takeover
            .is_some_and(|(_, until)| self.now >= until);
        match boot.machine.report.stage_of(term) {
            None if view.status.phase == ElectorPhase::TakingOver => {
                boot.metadata.is_running = false;
                self.enter_stage(index, term, TakeoverStage::Begun);
            }
            None | Some(TakeoverStage::Ready) if !boot.metadata.is_running => {
                self.enter_stage(index, term, TakeoverStage::Lost);
            }
            Some(TakeoverStage::Begun) if is_due => {
                let stage = if self.restore(index, view, term) {
                    TakeoverStage::Started
                } else {
                    TakeoverStage::Failed
                };
                self.enter_stage(index, term, stage);
            }
            Some(TakeoverStage::Started) => {
                let mut others = view.reachable().filter(|(_, status)| {
                    status.address.is_some()
                        && status.ballot.voted_for.is_some()
                        && !status.is_leaving
                });
                if is_due
                    || others.all(|(id, status)| {
                        status.history >= term || !self.can_talk(index, server_index(id))
                    })
                {
                    self.servers[index].boot.machine.report.position = MetadataPosition {
                        history: term,
                        version: 0,
                    };
                    self.enter_stage(index, term, TakeoverStage::Ready);
                }
            }
            Some(TakeoverStage::Ready) if view.serving_term == Some(term) => {
                boot.metadata.takeover = None;
            }
            Some(TakeoverStage::Ready) if is_due => {
                self.enter_stage(index, term, TakeoverStage::Failed);
            }
            None if term == FIRST_TERM => {
                boot.machine.report.position = MetadataPosition {
                    history: FIRST_TERM,
                    version: 0,
                };
            }
            _ => {}
        }
    }

    /// Begins a new history with the newest metadata of a majority. Returns false if that cannot be
    /// had.
    fn restore(&mut self, index: usize, view: &ElectorView, term: Term) -> bool {
        let Some(voter_set) = &view.voter_set else {
            return false;
        };
        let answered = ServerSet::matching(|other| {
            let status = view
                .reachable()
                .find(|(id, _)| *id == machine_id(other))
                .map(|(_, status)| status);
            let was_master = view
                .peers
                .get(&machine_id(other))
                .is_some_and(|peer| peer.status.phase == ElectorPhase::Master);
            if other == WITNESS_INDEX {
                return status.is_some();
            }
            self.can_talk(index, other)
                && (was_master || status.is_some_and(|status| status.ballot.voted_for.is_some()))
        });
        let Some(source) = answered
            .nodes()
            .max_by_key(|node| self.servers[*node].disk.history())
        else {
            return false;
        };

        let newest = self.servers[source].disk.history();
        let takes_any =
            voter_set.is_forced || self.plan.defect == Some(ElectorSeededDefect::NoCopy);
        let is_recent = takes_any || newest >= view.status.position.history;
        if !voter_set.voters.is_majority(&answered.ids()) || !is_recent || newest >= term {
            return false;
        }

        self.record(
            index,
            format_args!(
                "restores the metadata of term {newest} from {}",
                server_name(source)
            ),
        );
        let mut histories = self.servers[source].disk.histories.clone();
        histories.push(term);
        if voter_set.is_forced {
            // The administrator has accepted the loss of everything that only the unreachable nodes
            // have.
            self.last_write.term = newest;
        }
        self.servers[index].disk.histories = histories;
        self.servers[index].boot.metadata.is_running = true;
        true
    }

    /// Fetches the leader's history if this node has an older one. That takes a second on average.
    fn follow(&mut self, index: usize, view: &ElectorView) {
        let Some((leader, status)) = view.leader() else {
            return;
        };
        let leader = server_index(leader);
        if status.history <= self.servers[index].disk.history()
            || status.history != status.ballot.term
        {
            return;
        }

        if self.plan.defect == Some(ElectorSeededDefect::NoCopy) {
            self.servers[index].boot.machine.report.history = status.history;
        } else if self.can_talk(index, leader) && self.rng.u8(..4) == 0 {
            self.servers[index].disk.histories = self.servers[leader].disk.histories.clone();
        }
    }
}
