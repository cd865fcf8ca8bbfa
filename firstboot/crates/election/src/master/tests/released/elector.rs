//! A deliberately frozen copy of the state machine of release ca2d6a9, without its comments and
//! without the methods that no test calls.
//!
//! The tests of mixed clusters run it against the current code, as happens during an upgrade. Do
//! not fix, tidy or extend its logic: it must keep behaving like the nodes in the field. Only the
//! names of the types and public methods follow the product, so that the tests can drive both
//! alike.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::founder::{MachineId, Nonce};
use crate::master::message::{Ballot, ElectionMessage, Term, VoteRequest};
use crate::master::state::{ElectorAction, ElectorPhase, ElectorSetup, LEASE_SLOTS};
use crate::master::timing::ElectorTiming;

struct Round {
    number: Nonce,
    slot: usize,
    reign: Term,
    stamped: Duration,
    votes: BTreeSet<MachineId>,
    is_won: bool,
}

pub(crate) struct ReleasedElector {
    start: ElectorSetup,
    started: Duration,
    ballot: Ballot,
    bound: Duration,
    phase: ElectorPhase,
    since: Duration,
    homeless: Option<Duration>,
    serves: Option<Term>,
    campaign: Option<Term>,
    rounds: Vec<Round>,
    open_slot: usize,
    late: Option<(Term, Duration)>,
    open: Duration,
    next_ask: Duration,
    next_hello: Duration,
    pauses: Duration,
    heard: BTreeMap<MachineId, (Duration, Duration)>,
}

impl ReleasedElector {
    pub(crate) fn new(start: ElectorSetup, now: Duration) -> Self {
        Self {
            started: now,
            ballot: start.ballot,
            bound: now + start.timing.vote_binding,
            phase: ElectorPhase::Voter,
            since: now,
            homeless: None,
            serves: start.serving_term,
            campaign: None,
            rounds: Vec::new(),
            open_slot: 0,
            late: None,
            open: now,
            next_ask: now,
            next_hello: now,
            pauses: now,
            heard: BTreeMap::new(),
            start,
        }
    }

    pub(crate) fn phase(&self) -> ElectorPhase {
        self.phase
    }

    pub(crate) fn holds_lease(&self, now: Duration) -> bool {
        matches!(self.phase, ElectorPhase::TakingOver | ElectorPhase::Master) && now < self.open
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn may_have_vip(&self, now: Duration) -> bool {
        let ElectorTiming {
            min_majority_contact: steady,
            peer_timeout: silent,
            wait_for_last_master: returns,
            ..
        } = self.start.timing;
        let was_master = self.ballot.voted_for == Some(self.start.me);
        let hears = |for_so_long: Duration| {
            let steady = self.heard.iter().filter(|(_, (since, last))| {
                now.saturating_sub(*last) < silent && now.saturating_sub(*since) >= for_so_long
            });
            let mut voters: BTreeSet<MachineId> = steady.map(|(id, _)| *id).collect();
            voters.insert(self.start.me);
            self.start.voters.is_majority(&voters)
        };
        match self.phase {
            ElectorPhase::LeaseExpired => false,
            ElectorPhase::Candidate | ElectorPhase::TakingOver | ElectorPhase::Master => true,
            ElectorPhase::Voter if was_master => hears(Duration::ZERO),
            ElectorPhase::Voter => {
                hears(steady)
                    && (!self.start.is_boot || now.saturating_sub(self.started) >= returns)
            }
        }
    }

    pub(crate) fn tick(&mut self, now: Duration, has_address: bool) -> Vec<ElectorAction> {
        let mut out = Vec::new();
        let ElectorTiming {
            request_interval: ask,
            campaign_timeout: candidate,
            vip_grace: homeless,
            ..
        } = self.start.timing;
        self.homeless = if has_address {
            None
        } else {
            self.homeless.or(Some(now))
        };
        let is_homeless = self
            .homeless
            .is_some_and(|since| now.saturating_sub(since) >= homeless);
        match self.phase {
            ElectorPhase::Voter if has_address => self.enter(ElectorPhase::Candidate, now),
            ElectorPhase::Candidate if !has_address => self.enter(ElectorPhase::Voter, now),
            ElectorPhase::Candidate if now.saturating_sub(self.since) >= candidate => {
                out.push(ElectorAction::PauseKeepalived);
                self.enter(ElectorPhase::Voter, now);
            }
            ElectorPhase::TakingOver if now >= self.open || is_homeless => {
                out.push(ElectorAction::RevokeSlots);
                self.end(now, &mut out);
            }
            ElectorPhase::Master if now >= self.open => {
                out.push(ElectorAction::StopKeepalived);
                self.enter(ElectorPhase::LeaseExpired, now);
            }
            ElectorPhase::Master if is_homeless => {
                out.extend([ElectorAction::RevokeSlots, ElectorAction::StartKeepalived]);
                self.enter(ElectorPhase::Voter, now);
            }
            _ => {}
        }
        self.give_up(now, &mut out);
        if now >= self.next_hello {
            self.next_hello = now + Duration::from_secs(1);
            out.push(ElectorAction::Broadcast(ElectionMessage::Hello));
        }
        let is_free = now >= self.bound || self.ballot.voted_for == Some(self.start.me);
        if self.phase != ElectorPhase::Voter
            && now >= self.next_ask
            && now >= self.pauses
            && is_free
        {
            self.next_ask = now + ask;
            let slot = self.other_slot();
            self.rounds.retain(|round| round.slot != slot);
            out.push(ElectorAction::RestartSlot(slot));
        }
        out
    }

    fn other_slot(&self) -> usize {
        (self.open_slot + 1) % LEASE_SLOTS
    }

    pub(crate) fn on_slot_restarted(&mut self, now: Duration) -> Vec<ElectorAction> {
        let mut out = Vec::new();
        let me = self.start.me;
        let reign = self.wanted();
        self.vote(
            Ballot {
                term: reign,
                voted_for: Some(me),
            },
            now,
            &mut out,
        );
        let number = (self.start.nonces)();
        let (votes, slot) = (BTreeSet::from([me]), self.other_slot());
        self.rounds.push(Round {
            number,
            slot,
            reign,
            stamped: now,
            votes,
            is_won: false,
        });
        out.push(ElectorAction::Broadcast(ElectionMessage::RequestVote(
            VoteRequest {
                term: reign,
                nonce: number,
                priority: self.start.priority,
            },
        )));
        self.count(number, now, &mut out);
        out
    }

    fn wanted(&mut self) -> Term {
        let Ballot {
            term: reign,
            voted_for: to,
        } = self.ballot;
        let is_own = to == Some(self.start.me);
        if is_own && self.serves == Some(reign) {
            return reign;
        }
        let asked = self
            .campaign
            .filter(|asked| *asked > reign || is_own && *asked == reign);
        *self.campaign.insert(asked.unwrap_or(reign + 1))
    }

    pub(crate) fn on_metadata_restored(
        &mut self,
        reign: Term,
        copies: &BTreeSet<MachineId>,
        now: Duration,
    ) -> Vec<ElectorAction> {
        if self.phase != ElectorPhase::TakingOver || self.ballot.term != reign || now >= self.open {
            return Vec::new();
        }
        self.serves = Some(reign);
        if self.start.voters.is_majority_without(self.start.me, copies) {
            return Vec::new();
        }
        self.campaign = None;
        self.enter(ElectorPhase::Master, now);
        vec![ElectorAction::AdmitClients(reign)]
    }

    fn is_late(&mut self, reign: Term, now: Duration) {
        if reign >= self.ballot.term && self.phase != ElectorPhase::Voter && self.late.is_none() {
            self.late = Some((reign, now));
        }
    }

    fn give_up(&mut self, now: Duration, out: &mut Vec<ElectorAction>) {
        let patience = self.start.timing.request_interval * 2;
        let is_due = |(_, since): &mut (Term, Duration)| {
            now >= self.open && now.saturating_sub(*since) >= patience
        };
        if let Some((reign, _)) = self.late.take_if(is_due) {
            self.end(now, out);
            self.campaign = Some(reign.max(self.ballot.term) + 1);
        }
    }

    fn end(&mut self, now: Duration, out: &mut Vec<ElectorAction>) {
        if self.serves.take().is_some() || self.phase == ElectorPhase::TakingOver {
            out.push(ElectorAction::StopMetadataServer);
        }
        if self.phase == ElectorPhase::LeaseExpired {
            out.push(ElectorAction::StartKeepalived);
        }
        if self.phase != ElectorPhase::Candidate {
            self.enter(ElectorPhase::Voter, now);
        }
    }

    fn enter(&mut self, phase: ElectorPhase, now: Duration) {
        (self.phase, self.since) = (phase, now);
        if phase == ElectorPhase::Candidate {
            (self.campaign, self.next_ask) = (None, now);
        }
    }

    pub(crate) fn receive(
        &mut self,
        from: MachineId,
        message: ElectionMessage,
        now: Duration,
    ) -> Vec<ElectorAction> {
        let mut out = Vec::new();
        if from == self.start.me || !self.start.voters.contains(from) {
            return out;
        }
        let silent = self.start.timing.peer_timeout;
        let heard = self.heard.entry(from).or_insert((now, now));
        if now.saturating_sub(heard.1) >= silent {
            heard.0 = now;
        }
        heard.1 = now;
        match message {
            ElectionMessage::Resign(reign)
                if self.ballot
                    == (Ballot {
                        term: reign,
                        voted_for: Some(from),
                    }) =>
            {
                self.bound = now;
            }
            ElectionMessage::Hello | ElectionMessage::Resign(_) => {}
            ElectionMessage::RequestVote(ask) => self.answer(from, ask, now, &mut out),
            ElectionMessage::Vote {
                term: reign,
                nonce: round,
            } => {
                if let Some(found) = self
                    .rounds
                    .iter_mut()
                    .find(|found| found.number == round && found.reign == reign)
                {
                    found.votes.insert(from);
                    self.count(round, now, &mut out);
                }
            }
            ElectionMessage::LaterTerm(reign) => self.is_late(reign, now),
        }
        out
    }

    fn answer(
        &mut self,
        from: MachineId,
        ask: VoteRequest,
        now: Duration,
        out: &mut Vec<ElectorAction>,
    ) {
        let is_higher = (ask.priority, from) > (self.start.priority, self.start.me);
        if self.phase == ElectorPhase::Candidate && is_higher {
            self.pauses = now + self.start.timing.vote_binding;
        }
        let Ballot {
            term: reign,
            voted_for: to,
        } = self.ballot;
        if ask.term < reign || ask.term == reign && to != Some(from) {
            out.push(ElectorAction::Reply(
                from,
                ElectionMessage::LaterTerm(reign),
            ));
            return;
        }
        if now < self.bound && to != Some(from) {
            return;
        }
        self.end(now, out);
        self.campaign = None;
        self.start.is_boot = false;
        self.vote(
            Ballot {
                term: ask.term,
                voted_for: Some(from),
            },
            now,
            out,
        );
        out.push(ElectorAction::Reply(
            from,
            ElectionMessage::Vote {
                term: ask.term,
                nonce: ask.nonce,
            },
        ));
    }

    fn vote(&mut self, ballot: Ballot, now: Duration, out: &mut Vec<ElectorAction>) {
        if self.ballot != ballot {
            self.ballot = ballot;
            self.rounds.clear();
            self.late = None;
            out.push(ElectorAction::SaveBallot(ballot));
        }
        self.bound = now + self.start.timing.vote_binding;
    }

    fn count(&mut self, number: Nonce, now: Duration, out: &mut Vec<ElectorAction>) {
        let ElectorTiming { lease: gate, .. } = self.start.timing;
        let voters = &self.start.voters;
        let won = self
            .rounds
            .iter_mut()
            .find(|round| round.number == number && !round.is_won);
        let Some(round) = won.filter(|round| voters.is_majority(&round.votes)) else {
            return;
        };
        round.is_won = true;
        self.late = None;
        self.campaign = Some(round.reign);
        let (slot, reign, until) = (round.slot, round.reign, round.stamped + gate);
        if until <= now {
            return;
        }
        match self.phase {
            ElectorPhase::Voter => {}
            ElectorPhase::LeaseExpired => {
                out.push(ElectorAction::StartKeepalived);
                self.enter(ElectorPhase::Voter, now);
            }
            ElectorPhase::Candidate => {
                (self.open, self.open_slot) = (until, slot);
                out.push(ElectorAction::GrantSlot(slot));
                if self.serves == Some(reign) {
                    self.enter(ElectorPhase::Master, now);
                    out.push(ElectorAction::AdmitClients(reign));
                } else {
                    self.enter(ElectorPhase::TakingOver, now);
                    out.push(ElectorAction::TakeOver(reign));
                }
            }
            ElectorPhase::TakingOver | ElectorPhase::Master => {
                (self.open, self.open_slot) = (until, slot);
                out.push(ElectorAction::GrantSlot(slot));
            }
        }
    }
}
