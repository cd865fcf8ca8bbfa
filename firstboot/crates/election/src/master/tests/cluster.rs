//! A cluster in which each node runs the real election.
//! Stand-ins play the wire, keepalived and the takeover. The voter set is fixed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{SECONDS, id, participant, votes_file};
use crate::founder::MachineId;
use crate::master::message::{Ballot, ElectionMessage, Term};
use crate::master::metadata::QuorumState;
use crate::master::participant::{Membership, Participant};
use crate::master::state::{ElectorAction, ElectorPhase};
use crate::master::timing::ElectorTiming;
use crate::master::wire::Envelope;

const TIME_STEP: Duration = Duration::from_millis(100);

struct TestNode {
    participant: Participant,
    has_vip: bool,
    /// When the node's keepalived last heard a holder of the VIP, or could not have taken it.
    last_advert: Duration,
    paused_until: Duration,
}

pub(crate) struct TestCluster {
    /// Pairs of sender and receiver between which no frame passes.
    pub(crate) blocked: BTreeSet<(u8, u8)>,
    nodes: Vec<TestNode>,
    now: Duration,
    wire: VecDeque<(u8, u8, Envelope)>,
    winners: BTreeMap<Term, u8>,
}

impl TestCluster {
    /// Node 0 is the Master.
    pub(crate) fn new(count: u8) -> Self {
        let node = |number| {
            let mut participant = participant(number, votes_file(count), false);
            participant.elector.set_priority(50 - number);
            TestNode {
                participant,
                has_vip: number == 0,
                last_advert: Duration::ZERO,
                paused_until: Duration::ZERO,
            }
        };

        let mut cluster = Self {
            blocked: BTreeSet::new(),
            nodes: (0..count).map(node).collect(),
            now: Duration::ZERO,
            wire: VecDeque::new(),
            winners: BTreeMap::from([(1, 0)]),
        };
        cluster.run(SECONDS(10));
        assert_eq!(
            (cluster.master(), cluster.ballot(0).term),
            (Some(0), 1),
            "{count} nodes"
        );
        cluster
    }

    pub(crate) fn numbers(&self) -> std::ops::Range<u8> {
        0..u8::try_from(self.nodes.len()).unwrap()
    }

    fn node(&mut self, number: u8) -> &mut TestNode {
        &mut self.nodes[usize::from(number)]
    }

    fn participant(&self, number: u8) -> &Participant {
        &self.nodes[usize::from(number)].participant
    }

    pub(crate) fn ballot(&self, number: u8) -> Ballot {
        self.participant(number).elector.ballot()
    }

    fn leads(&self, number: u8) -> bool {
        self.participant(number).elector.holds_lease(self.now)
    }

    pub(crate) fn master(&self) -> Option<u8> {
        self.numbers().find(|at| {
            self.leads(*at) && self.participant(*at).elector.phase() == ElectorPhase::Master
        })
    }

    /// Is there a Master for which all nodes vote?
    pub(crate) fn is_unanimous(&self) -> bool {
        self.master().is_some_and(|master| {
            self.numbers()
                .all(|at| self.ballot(at) == self.ballot(master))
        })
    }

    /// Blocks all frames to this node.
    pub(crate) fn deafen(&mut self, number: u8) {
        self.blocked
            .extend(self.numbers().map(|other| (other, number)));
    }

    /// Blocks all frames to and from this node.
    pub(crate) fn cut_off(&mut self, number: u8) {
        self.blocked.extend(
            self.numbers()
                .flat_map(|other| [(other, number), (number, other)]),
        );
    }

    /// Lets time pass. Panics if two nodes have a majority at once, or win the same term.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += TIME_STEP;
            for number in self.numbers() {
                self.run_keepalived(number);
                self.tick(number);
            }
            while let Some((from, to, envelope)) = self.wire.pop_front() {
                self.deliver(from, to, envelope);
            }

            let leaders: Vec<u8> = self.numbers().filter(|at| self.leads(*at)).collect();
            assert!(
                leaders.len() <= 1,
                "the nodes {leaders:?} lead at {:?}",
                self.now
            );
        }
    }

    fn run_keepalived(&mut self, number: u8) {
        let now = self.now;
        let is_heard = |other: &u8| *other != number && !self.blocked.contains(&(*other, number));
        let best_holder = self
            .numbers()
            .filter(is_heard)
            .find(|at| self.nodes[usize::from(*at)].has_vip);
        let must_yield = best_holder.is_some_and(|holder| holder < number) && !self.leads(number);
        let may_have_vip = self.participant(number).elector.may_have_vip(now);

        let node = self.node(number);
        if !may_have_vip || now < node.paused_until || must_yield {
            (node.has_vip, node.last_advert) = (false, now);
        } else if best_holder.is_some() {
            node.last_advert = now;
        } else if now > node.last_advert + SECONDS(3) + TIME_STEP * 2 * u32::from(number) {
            node.has_vip = true;
        }
    }

    fn tick(&mut self, number: u8) {
        let now = self.now;
        let members: BTreeSet<MachineId> = self.numbers().map(id).collect();
        let membership = Membership {
            members: Some(&members),
            has_witness: false,
            is_site_shutdown: false,
            quorum: QuorumState::Unused,
        };
        let participant = &mut self.node(number).participant;
        if participant.poll_new_term(membership, now) {
            let actions = participant.elector.resign("a new term is due", now);
            self.execute(number, actions);
        }

        let term = self.ballot(number).term;
        let node = self.node(number);
        let elector = &mut node.participant.elector;
        let phase = elector.phase();
        let mut actions = elector.on_metadata_restored(term, &members, now);
        actions.extend(elector.tick(now, node.has_vip));
        // The daemon broadcasts every change of its status at once.
        if phase != elector.phase() {
            actions.push(ElectorAction::Broadcast(ElectionMessage::Hello));
        }
        self.execute(number, actions);
    }

    fn deliver(&mut self, from: u8, to: u8, envelope: Envelope) {
        let now = self.now;
        let participant = &mut self.node(to).participant;
        let actions = participant.receive(id(from), envelope, true, now).unwrap();
        self.execute(to, actions);
    }

    fn execute(&mut self, number: u8, actions: Vec<ElectorAction>) {
        let now = self.now;
        for action in actions {
            match action {
                ElectorAction::RestartSlot(_) => {
                    let actions = self.node(number).participant.elector.on_slot_restarted(now);
                    self.execute(number, actions);
                }
                ElectorAction::SaveBallot(_) => {
                    self.node(number).participant.save().unwrap();
                }
                ElectorAction::Broadcast(message) => self.send(number, None, message),
                ElectorAction::Reply(to, message) => self.send(number, Some(to), message),
                ElectorAction::TakeOver(term) => {
                    assert_eq!(self.winners.insert(term, number), None, "term {term}");
                }
                ElectorAction::StopKeepalived => self.node(number).paused_until = Duration::MAX,
                ElectorAction::StartKeepalived => self.node(number).paused_until = Duration::ZERO,
                ElectorAction::PauseKeepalived => {
                    self.node(number).paused_until =
                        now + ElectorTiming::default().pause_after_campaign;
                }
                ElectorAction::GrantSlot(_)
                | ElectorAction::RevokeSlots
                | ElectorAction::AdmitClients(_)
                | ElectorAction::StopMetadataServer => {}
            }
        }
    }

    fn send(&mut self, from: u8, to: Option<MachineId>, message: ElectionMessage) {
        let sender = self.participant(from);
        let sent = sender.envelope(sender.status(), message);
        for other in self.numbers() {
            if other != from
                && to.is_none_or(|to| to == id(other))
                && !self.blocked.contains(&(from, other))
            {
                self.wire.push_back((from, other, sent.clone()));
            }
        }
    }
}
