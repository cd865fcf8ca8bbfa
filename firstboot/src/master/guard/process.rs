//! `cias guard`, the election daemon: requests votes, grants its own, and renews the firewall
//! lease.
//!
//! The daemon must answer within seconds on a machine under any load. So it is locked in memory,
//! runs with real-time priority, writes nothing to disk but its votes, and leaves everything that
//! may be slow to the failover manager.

mod daemon;
pub(super) mod decision_log;
mod voters;

pub use daemon::run;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;

use super::keeper::Keeper;
use super::lease::Admitted;
use super::platform::{Filter, Platform};
use super::view::{Report, Stage, THAW, View};
use crate::election::{MachineId, Nonce};
use crate::host::failpoint::{Precaution, is_left_out};
use crate::services::keepalived::conf::MANUAL;
use crate::site::{NodeAddress, Site};
use cias_election::master::defect::Defect;
use cias_election::master::message::{Message, Reign};
use cias_election::master::seat::{Seat, just_silent};
use cias_election::master::state::{Output, Phase};
use cias_election::master::wire::{Card, Letter, Word};

/// The failover manager counts as dead when its last report is older than this.
const STEWARD: Duration = Duration::from_secs(15);

/// A period in which this node has had a majority without a gap.
#[derive(Clone, Copy)]
struct Leadership {
    term: Reign,
    since: Duration,
    last_checked: Duration,
}

/// The election daemon. All its effects go through `environment`, so that the simulator can run it.
pub(super) struct Process<'n, P> {
    pub(super) platform: P,
    site: &'n Site,
    place: &'n NodeAddress,
    seat: Seat,
    keeper: Keeper,
    leads: Option<Leadership>,
    report: Report,
    has_address: bool,
    /// The term in which clients were admitted to the local metadata server.
    serves: Option<Reign>,
    /// keepalived must not run before this time.
    rests: Duration,
    /// The status that this node last sent to all others.
    told: Card,
}

impl<'n, P: Platform> Process<'n, P> {
    /// Resumes from `last`, the view that an earlier daemon published during this boot.
    pub(super) fn new(
        site: &'n Site,
        identity: &'n NodeAddress,
        environment: P,
        mut participant: Seat,
        last: Option<View>,
    ) -> Result<Self> {
        let fencing = last
            .as_ref()
            .map(|last| last.guests.clone())
            .unwrap_or_default();
        let fencer = Keeper::new(fencing, environment.now());

        if let Some(last) = last {
            participant.reach(last.card.mark)?;
            participant.resume_waiting(&last.card);
            participant.peers = last.peers;
        }

        Ok(Self {
            serves: participant.guard.serves(),
            report: Report::default(),
            has_address: false,
            rests: Duration::ZERO,
            told: Card::default(),
            platform: environment,
            site,
            place: identity,
            seat: participant,
            keeper: fencer,
            leads: None,
        })
    }

    /// Has the daemon been told to end, and is the watchdog disarmed?
    pub(super) fn may_end(&self) -> bool {
        self.platform.is_outdated() && !self.keeper.kept.is_armed
    }

    /// Does the periodic work, and returns the view that it has published.
    pub(super) fn look(&mut self) -> Result<View> {
        self.report = self.platform.report();
        self.has_address = self.platform.has_vip()?;
        self.seat.guard.set_priority(self.report.priority);

        self.change_voters()?;
        self.forget_removed();

        if self.seat.roster.is_some() {
            self.platform.filter(Filter::Prepare)?;
            self.admit()?;
            self.platform.filter(Filter::Enforce)?;
            self.seat.reach(self.report.mark)?;
            self.follow_steward()?;
        }

        let may_campaign = self.has_address && self.unfit().is_none();
        let outputs = self.seat.guard.tick(self.platform.now(), may_campaign);
        self.carry_out(outputs)?;

        self.list_peers()?;
        if self.card() != self.told {
            self.send(None, Message::Hello)?;
        }
        self.keep_guests()?;
        self.publish()
    }

    /// Handles an election message. Returns true if the sender's phase has changed, so that a tick
    /// is due.
    pub(super) fn hear_letter(&mut self, from: MachineId, envelope: Letter) -> Result<bool> {
        let has_phase_changed = self
            .seat
            .peers
            .get(&from)
            .is_some_and(|peer| peer.card.phase != envelope.card.phase);
        let is_member = self
            .report
            .members
            .as_ref()
            .is_some_and(|members| members.contains(&from));
        let outputs = self
            .seat
            .hear(from, envelope, is_member, self.platform.now())?;

        // A node that was promoted alone may run this node's guests, whoever granted the guest
        // lease.
        let was_overruled = self.seat.take_overruled();
        if was_overruled && !is_left_out(Precaution::OwnershipCheck) {
            self.keeper.kept.life.revoke(self.platform.now());
        }

        self.carry_out(outputs)?;
        self.prolong_lease_without_master();
        Ok(has_phase_changed)
    }

    /// Tells the firewall whose VRRP advertisements to drop, and whose chunkservers have just
    /// become unreachable. While this node has a majority, only `cias switch` can take the VIP from
    /// it.
    fn list_peers(&mut self) -> Result<()> {
        if self.seat.roster.is_none() {
            return Ok(());
        }

        let now = self.platform.now();
        let peers = &self.seat.peers;
        let ignored: Vec<Ipv4Addr> = if self.seat.guard.leads(now) {
            peers
                .values()
                .filter(|peer| peer.card.priority != MANUAL)
                .filter_map(|peer| peer.card.address)
                .collect()
        } else {
            Vec::new()
        };

        self.platform.filter(Filter::IgnoreAdverts(ignored))?;
        self.platform
            .filter(Filter::RefuseChunkservers(just_silent(peers, now)))
    }

    /// Freezes or thaws the guests, feeds the watchdog, and sends this node's heartbeat.
    fn keep_guests(&mut self) -> Result<()> {
        let site = self.site;
        let is_voting = self.seat.roster.is_some();

        let skips_ownership_check =
            !site.guests.restart() && is_left_out(Precaution::OwnershipCheck);
        if !is_voting || skips_ownership_check {
            self.keeper.kept.life.revive(self.platform.now());
        }
        if let Some(at) = self.report.revived {
            self.keeper.kept.life.revive(at);
        }
        self.keeper.kept.is_forced |= self.platform.take_request(THAW)?;

        self.keeper.keep_guests(
            &mut self.platform,
            &self.report.hosted,
            site.guests.restart(),
        );
        if is_voting {
            self.platform
                .filter(Filter::HoldWrites(self.keeper.kept.holds_writes()))?;
        }

        let is_staying = is_voting && !self.report.is_leaving && !self.platform.is_outdated();
        let wants_watchdog = is_staying && site.master.wants_watchdog();
        self.keeper
            .keep_watchdog(&mut self.platform, wants_watchdog)?;

        let heartbeat = self.keeper.pulse(&mut self.platform);
        let now = self.platform.now();
        self.update_leadership(now);
        match heartbeat {
            Some(nonce) if is_voting => self.send_heartbeat(nonce, now),
            _ => Ok(()),
        }
    }

    fn update_leadership(&mut self, now: Duration) {
        let elector = &self.seat.guard;
        if !elector.leads(now) {
            self.leads = None;
            return;
        }

        // A daemon that stalled for a whole lease has heard nobody meanwhile, which counts as a
        // gap.
        let term = elector.ballot().reign;
        let since = match self.leads {
            Some(old) if old.term == term && now < old.last_checked + elector.timing().gate => {
                old.since
            }
            _ => now,
        };
        self.leads = Some(Leadership {
            term,
            since,
            last_checked: now,
        });
    }

    fn send_heartbeat(&mut self, nonce: Nonce, now: Duration) -> Result<()> {
        // The Master grants its own guest lease.
        if self.leads.is_some() {
            self.keeper.kept.life.prolong(nonce, now);
        }
        self.seat.count_answers_to(nonce, now);

        let heartbeat = self.keeper.kept.pulse.clone();
        self.platform.send_word(None, Word::Pulse(nonce, heartbeat))
    }

    /// Handles a heartbeat or a grant. Peers without a recent election message are ignored, because
    /// only election messages carry the cluster id.
    pub(super) fn hear_word(&mut self, from: MachineId, message: Word) -> Result<()> {
        let now = self.platform.now();
        let Some(peer) = self
            .seat
            .peers
            .get_mut(&from)
            .filter(|peer| peer.lives(now))
        else {
            return Ok(());
        };

        match message {
            Word::GoOn(nonce) => self.keeper.kept.life.prolong(nonce, now),
            Word::Pulse(nonce, heartbeat) => {
                peer.pulse = Some((now, heartbeat));
                if self.seat.guard.leads(now) {
                    self.platform.send_word(Some(from), Word::GoOn(nonce))?;
                }
                self.answer_without_master(from, nonce)?;
            }
        }
        Ok(())
    }

    /// This node, and the reachable peers whose status satisfies `condition`.
    fn those(&self, condition: impl Fn(&Card) -> bool) -> BTreeSet<MachineId> {
        let now = self.platform.now();
        let others = self
            .seat
            .peers
            .iter()
            .filter(|(_, peer)| peer.lives(now) && condition(&peer.card));
        others.map(|(id, _)| *id).chain([self.seat.me]).collect()
    }

    /// Admits clients once the failover manager is ready, or resigns if this node cannot be the
    /// Master.
    fn follow_steward(&mut self) -> Result<()> {
        let now = self.platform.now();
        let term = self.seat.guard.ballot().reign;
        if self.serves.is_none() && self.seat.guard.phase() != Phase::Taker {
            return Ok(());
        }

        if let Some(reason) = self.unfit() {
            return self.resign(reason);
        }
        let is_chosen_by_hand =
            |status: &Card| status.phase == Phase::Candidate && status.priority == MANUAL;
        // The set always includes this node.
        if !self.has_address && self.those(is_chosen_by_hand).len() > 1 {
            return self.resign("`cias switch` has chosen another node");
        }

        match self.report.stage_of(term) {
            Some(Stage::Lost) => self.resign("its metadata server or its takeover has ended"),
            Some(Stage::Failed) => {
                self.rests = now + self.seat.guard.timing().rest;
                self.resign("its takeover has failed")
            }
            Some(Stage::Ready) => {
                // Neither a witness nor a node with a full disk has the metadata. Knowing of the
                // new history is enough, because then no older one is restored.
                let informed =
                    self.those(|status| status.history == term || status.mark.history == term);
                let outputs = self.seat.guard.restored(term, &informed, now);
                self.carry_out(outputs)
            }
            _ => Ok(()),
        }
    }

    fn resign(&mut self, reason: &'static str) -> Result<()> {
        let outputs = self.seat.guard.resign(reason, self.platform.now());
        self.carry_out(outputs)
    }

    /// Why this node cannot be the Master, however the others vote.
    fn unfit(&self) -> Option<&'static str> {
        let has_vote = self
            .seat
            .roster
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.has(self.seat.me));

        if self.report.is_leaving {
            Some("its services were ended: `cias run` starts them again")
        } else if !has_vote {
            Some("it has no vote: a Master gives it one")
        } else if self.report.steps_aside_for.is_some() {
            Some("it leaves the role to a healthier node: /var/log/cias/master.log tells why")
        } else if self.serves.is_some() {
            // A node that already serves needs no failover manager.
            None
        } else if let Some(obstacle) = self.seat.obstacle() {
            Some(obstacle.explanation())
        } else if self.is_steward_dead() {
            Some("its failover manager does not run: /etc/inittab starts it")
        } else if self.platform.now() < self.rests {
            Some("it has tried in vain, and lets another node try")
        } else {
            None
        }
    }

    fn is_steward_dead(&self) -> bool {
        self.report.at.is_zero() || self.platform.now().saturating_sub(self.report.at) > STEWARD
    }

    fn carry_out(&mut self, outputs: Vec<Output>) -> Result<()> {
        for output in outputs {
            match output {
                Output::Stamp(slot) => {
                    self.platform.filter(Filter::Stamp(slot))?;
                    let outputs = self.seat.guard.stamped(self.platform.now());
                    self.carry_out(outputs)?;
                }
                Output::Save(_) => self.seat.save()?,
                Output::Tell(message) => self.send(None, message)?,
                Output::Answer(to, message) => self.send(Some(to), message)?,
                Output::Open(slot) => self.platform.filter(Filter::Open(slot))?,
                Output::Close => self.platform.filter(Filter::Close)?,
                Output::Admit(term) => self.serve(Some(term))?,
                Output::TakeOver(_) | Output::End => self.serve(None)?,
                Output::StopAddress => self.rests = Duration::MAX,
                Output::StartAddress => self.rests = Duration::ZERO,
                Output::RestAddress => {
                    self.rests = self.platform.now() + self.seat.guard.timing().candidate_rest;
                }
            }
        }
        Ok(())
    }

    /// Publishes the change at once: a restarted daemon must not resume a term that has ended.
    fn serve(&mut self, term: Option<Reign>) -> Result<()> {
        self.serves = term;
        self.admit()?;
        self.publish()?;
        Ok(())
    }

    fn admit(&mut self) -> Result<()> {
        let elector = &self.seat.guard;
        let stage = self.report.stage_of(elector.ballot().reign);
        let is_restored = matches!(stage, Some(Stage::Started | Stage::Ready));

        let admitted = if self.serves.is_some() {
            Admitted::All
        } else if elector.phase() == Phase::Taker && is_restored {
            Admitted::Servers
        } else {
            Admitted::Nobody
        };
        self.platform.filter(Filter::Admit(admitted))
    }

    fn card(&self) -> Card {
        let defect = if self.is_steward_dead() {
            Some(Defect::Unavailable)
        } else {
            self.report.defect
        };

        Card {
            name: self.place.name.clone(),
            address: Some(self.place.address),
            priority: self.report.priority,
            history: self.report.history,
            has_chunks: self.report.has_chunks,
            defect,
            is_leaving: self.report.is_leaving,
            ..self.seat.card()
        }
    }

    fn send(&mut self, to: Option<MachineId>, message: Message) -> Result<()> {
        if to.is_none() {
            self.told = self.card();
        }
        let envelope = self.seat.letter(self.card(), message);
        self.platform.send_letter(to, envelope)
    }

    fn publish(&mut self) -> Result<View> {
        let now = self.platform.now();
        let elector = &self.seat.guard;

        let mut vip_refusal = self.unfit();
        if vip_refusal.is_none() && !elector.may_have_address(now) {
            vip_refusal = Some(
                "it hears no majority of the voters, or waits for the last Master after a boot",
            );
        }
        let must_hand_vip_over = self.report.steps_aside_for.is_some() && self.has_address;
        let leading_since = match self.leads {
            Some(leadership) if elector.leads(now) => Some(leadership.since),
            _ => None,
        };

        let view = View {
            at: now,
            me: self.seat.me,
            card: self.card(),
            is_master: self.serves.is_some()
                && self.has_address
                && elector.phase() != Phase::Lapsed,
            serves: self.serves,
            against: vip_refusal.map(String::from),
            rests: now < self.rests || self.report.is_leaving || must_hand_vip_over,
            witness: self.site.network.witness,
            roster: self.seat.roster.clone(),
            peers: self.seat.peers.clone(),
            leads: leading_since,
            guests: self.keeper.kept.clone(),
        };
        self.platform.publish(&view)?;
        Ok(view)
    }
}
