//! A stand-in for the failover manager's work on the metadata: its report, the takeover, and
//! following a new history.

use std::time::Duration;

use super::World;
use crate::master::guard::simulate::group::{Group, WITNESS, id, name, number};
use crate::master::guard::simulate::plan::Defect;
use crate::master::guard::view::{Stage, View};
use crate::services::moosefs::history::{FIRST, Mark};
use cias_election::master::message::Reign;
use cias_election::master::state::Phase;

/// How long a takeover waits for the other nodes in each of its stages.
const TAKEOVER_PEER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(in crate::master::guard::simulate) struct Metadata {
    pub runs: bool,
    /// The term of the takeover that is under way, and the deadline of its current stage.
    takeover: Option<(Reign, Duration)>,
}

impl World<'_> {
    pub(super) fn manage_metadata(&mut self, index: usize) {
        let priority = self.priority(index);
        let server = &mut self.servers[index];
        let clock = server.clock(self.now);
        let is_founder = index == 0 && server.disk.votes.is_none() && self.written.term == 0;
        server.boot.metadata.runs |= is_founder;

        let report = &mut server.boot.machine.report;
        report.at = clock;
        report.priority = priority;
        report.history = report.history.max(server.disk.history());
        report.may_begin = is_founder;

        let view = server.fresh_view(self.now);
        if server.disk.votes.is_none() || view.as_ref().is_some_and(|view| !view.rests) {
            server.boot.keepalived.runs = true;
        } else {
            self.stop_keepalived(index);
        }

        let leading_term = view.as_ref().and_then(|view| view.serves.or(view.takes()));
        if let Some((term, _)) = self.servers[index].boot.metadata.takeover
            && (leading_term != Some(term) || self.servers[index].boot.machine.report.is_leaving)
        {
            self.reach(index, term, Stage::Lost);
        }

        let Some(view) = view.filter(|view| view.roster.is_some()) else {
            return;
        };
        match leading_term {
            Some(term) if !self.servers[index].boot.machine.report.is_leaving => {
                self.lead(index, &view, term);
            }
            _ => {
                self.servers[index].boot.metadata.runs = false;
                self.follow(index, &view);
            }
        }
    }

    fn reach(&mut self, index: usize, term: Reign, stage: Stage) {
        let until = match stage {
            Stage::Begun => Some(self.now + Duration::from_millis(self.rng.u64(300..2500))),
            Stage::Started | Stage::Ready => Some(self.now + TAKEOVER_PEER_TIMEOUT),
            _ => None,
        };
        let boot = &mut self.servers[index].boot;
        boot.metadata.takeover = until.map(|until| (term, until));
        boot.machine.report.stage = Some((term, stage));
        if until.is_none() {
            self.note(index, format_args!("takeover of term {term}: {stage:?}"));
        }
    }

    /// Takes the role over, or keeps it.
    fn lead(&mut self, index: usize, view: &View, term: Reign) {
        let boot = &mut self.servers[index].boot;
        let is_due = boot
            .metadata
            .takeover
            .is_some_and(|(_, until)| self.now >= until);
        match boot.machine.report.stage_of(term) {
            None if view.card.phase == Phase::Taker => {
                boot.metadata.runs = false;
                self.reach(index, term, Stage::Begun);
            }
            None | Some(Stage::Ready) if !boot.metadata.runs => {
                self.reach(index, term, Stage::Lost);
            }
            Some(Stage::Begun) if is_due => {
                let stage = if self.restore(index, view, term) {
                    Stage::Started
                } else {
                    Stage::Failed
                };
                self.reach(index, term, stage);
            }
            Some(Stage::Started) => {
                let mut others = view.living().filter(|(_, status)| {
                    status.address.is_some() && status.ballot.to.is_some() && !status.is_leaving
                });
                if is_due
                    || others.all(|(id, status)| {
                        status.history >= term || !self.can_talk(index, number(id))
                    })
                {
                    self.servers[index].boot.machine.report.mark = Mark {
                        history: term,
                        version: 0,
                    };
                    self.reach(index, term, Stage::Ready);
                }
            }
            Some(Stage::Ready) if view.serves == Some(term) => boot.metadata.takeover = None,
            Some(Stage::Ready) if is_due => self.reach(index, term, Stage::Failed),
            None if term == FIRST => {
                boot.machine.report.mark = Mark {
                    history: FIRST,
                    version: 0,
                };
            }
            _ => {}
        }
    }

    /// Begins a new history with the newest metadata of a majority. Returns false if that cannot be
    /// had.
    fn restore(&mut self, index: usize, view: &View, term: Reign) -> bool {
        let Some(voter_set) = &view.roster else {
            return false;
        };
        let answered = Group::of(|other| {
            let status = view
                .living()
                .find(|(living, _)| *living == id(other))
                .map(|(_, status)| status);
            let was_master = view
                .peers
                .get(&id(other))
                .is_some_and(|peer| peer.card.phase == Phase::Master);
            if other == WITNESS {
                return status.is_some();
            }
            self.can_talk(index, other)
                && (was_master || status.is_some_and(|status| status.ballot.to.is_some()))
        });
        let Some(source) = answered
            .nodes()
            .max_by_key(|node| self.servers[*node].disk.history())
        else {
            return false;
        };

        let newest = self.servers[source].disk.history();
        let takes_any = voter_set.is_forced || self.plan.defect == Some(Defect::NoCopy);
        let is_recent = takes_any || newest >= view.card.mark.history;
        if !voter_set.voters.is_majority(&answered.ids()) || !is_recent || newest >= term {
            return false;
        }

        self.note(
            index,
            format_args!(
                "restores the metadata of term {newest} from {}",
                name(source)
            ),
        );
        let mut histories = self.servers[source].disk.histories.clone();
        histories.push(term);
        if voter_set.is_forced {
            // The administrator has accepted the loss of everything that only the unreachable nodes
            // have.
            self.written.term = newest;
        }
        self.servers[index].disk.histories = histories;
        self.servers[index].boot.metadata.runs = true;
        true
    }

    /// Fetches the leader's history if this node has an older one. That takes a second on average.
    fn follow(&mut self, index: usize, view: &View) {
        let Some((leader, status)) = view.leader() else {
            return;
        };
        let leader = number(leader);
        if status.history <= self.servers[index].disk.history()
            || status.history != status.ballot.reign
        {
            return;
        }

        if self.plan.defect == Some(Defect::NoCopy) {
            self.servers[index].boot.machine.report.history = status.history;
        } else if self.can_talk(index, leader) && self.rng.u8(..4) == 0 {
            self.servers[index].disk.histories = self.servers[leader].disk.histories.clone();
        }
    }
}
