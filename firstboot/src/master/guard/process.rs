//! `cias guard`: asks for votes, gives its own, and renews the kernel's lease.
//!
//! It must answer within seconds on a machine under any load. So it is locked in memory, runs in real time,
//! writes nothing to a disk but its votes, and leaves all that may take long to the steward.

mod daemon;
mod voters;

pub use daemon::run;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;

use super::keeper::Keeper;
use super::lease::Admitted;
use super::message::{Message, Reign};
use super::platform::{Filter, Platform};
use super::seat::{Seat, just_silent};
use super::state::{Output, Phase};
use super::timing::Timing;
use super::view::{Report, Stage, THAW, View};
use super::wire::{Card, Letter, Word};
use crate::election::MachineId;
use crate::host::failpoint::is_left_out;
use crate::master::fitness::Defect;
use crate::services::keepalived::conf::MANUAL;
use crate::site::{NodeAddress, Site};

/// A steward that was silent for so long is dead.
const STEWARD: Duration = Duration::from_secs(15);

/// The election daemon. All its effects go through `platform`, so that the simulator can run it.
pub(super) struct Process<'n, P> {
    pub(super) platform: P,
    site: &'n Site,
    place: &'n NodeAddress,
    seat: Seat,
    keeper: Keeper,
    /// The reign in which it has a majority, since when it has that without a gap, and when it last looked.
    leads: Option<(Reign, Duration, Duration)>,
    report: Report,
    has_address: bool,
    /// As in [`View`].
    serves: Option<Reign>,
    /// Until when keepalived must not run.
    rests: Duration,
    /// What it last told all others of itself.
    told: Card,
}

impl<'n, P: Platform> Process<'n, P> {
    /// Goes on from the `last` view of an earlier daemon in this boot.
    pub(super) fn new(
        site: &'n Site,
        place: &'n NodeAddress,
        platform: P,
        mut seat: Seat,
        last: Option<View>,
    ) -> Result<Self> {
        let kept = last
            .as_ref()
            .map(|last| last.guests.clone())
            .unwrap_or_default();
        let keeper = Keeper::new(kept, platform.now());
        if let Some(last) = last {
            seat.reach(last.card.mark)?;
            seat.resume_waiting(&last.card);
            seat.peers = last.peers;
        }
        Ok(Self {
            serves: seat.guard.serves(),
            report: Report::default(),
            has_address: false,
            rests: Duration::ZERO,
            told: Card::default(),
            platform,
            site,
            place,
            seat,
            keeper,
            leads: None,
        })
    }

    /// Has the daemon been told to end, and is the watchdog disarmed?
    pub(super) fn may_end(&self) -> bool {
        self.platform.is_outdated() && !self.keeper.kept.is_armed
    }

    /// Does what is due, and returns the view that it has published.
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
        let may_ask = self.has_address && self.unfit().is_none();
        let out = self.seat.guard.tick(self.platform.now(), may_ask);
        self.carry_out(out)?;
        self.list_peers()?;
        if self.card() != self.told {
            self.send(None, Message::Hello)?;
        }
        self.keep_guests()?;
        self.publish()
    }

    /// Answers a message of the election. Returns whether its sender is in another phase, so that a look is due.
    pub(super) fn hear_letter(&mut self, from: MachineId, letter: Letter) -> Result<bool> {
        let is_news = self
            .seat
            .peers
            .get(&from)
            .is_some_and(|peer| peer.card.phase != letter.card.phase);
        let is_member = self
            .report
            .members
            .as_ref()
            .is_some_and(|all| all.contains(&from));
        let out = self
            .seat
            .hear(from, letter, is_member, self.platform.now())?;
        // The node that has gone on alone may run this node's guests, whoever has granted its lease.
        if self.seat.take_overruled() && !is_left_out("ownership-check") {
            self.keeper.kept.life.revoke(self.platform.now());
        }
        self.carry_out(out)?;
        self.prolong_lease_without_master();
        Ok(is_news)
    }

    /// Tells the kernel who cannot take the addresses from this node, and who has just died. While this node has a
    /// majority, only a switch by hand takes them.
    fn list_peers(&mut self) -> Result<()> {
        if self.seat.roster.is_none() {
            return Ok(());
        }
        let now = self.platform.now();
        let peers = &self.seat.peers;
        let others = peers
            .values()
            .filter(|peer| self.seat.guard.leads(now) && peer.card.priority != MANUAL);
        let ignored: Vec<Ipv4Addr> = others.filter_map(|peer| peer.card.address).collect();
        self.platform.filter(Filter::IgnoreAdverts(ignored))?;
        self.platform
            .filter(Filter::RefuseChunkservers(just_silent(peers, now)))
    }

    /// Freezes or thaws the guests, feeds the watchdog, and sends this node's pulse.
    fn keep_guests(&mut self) -> Result<()> {
        let site = self.site;
        let is_voting = self.seat.roster.is_some();
        let is_unchecked = !site.guests.restart() && is_left_out("ownership-check");
        if !is_voting || is_unchecked {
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
        let stays = is_voting && !self.report.is_leaving && !self.platform.is_outdated();
        self.keeper
            .keep_watchdog(&mut self.platform, stays && site.master.wants_watchdog())?;

        let number = self.keeper.pulse(&mut self.platform).filter(|_| is_voting);
        let now = self.platform.now();
        let reign = self.seat.guard.ballot().reign;
        // A guard that has stalled has heard nobody meanwhile.
        let unbroken = self
            .leads
            .filter(|(of, _, looked)| *of == reign && *looked + Timing::default().gate > now);
        self.leads = self
            .seat
            .guard
            .leads(now)
            .then(|| (reign, unbroken.map_or(now, |(_, since, _)| since), now));
        let Some(number) = number else { return Ok(()) };
        if self.leads.is_some() {
            self.keeper.kept.life.prolong(number, now);
        }
        self.seat.count_answers_to(number, now);
        self.platform
            .send_word(None, Word::Pulse(number, self.keeper.kept.pulse.clone()))
    }

    /// Only its letters show that the sender belongs to this cluster.
    pub(super) fn hear_word(&mut self, from: MachineId, word: Word) -> Result<()> {
        let now = self.platform.now();
        let Some(peer) = self
            .seat
            .peers
            .get_mut(&from)
            .filter(|peer| peer.lives(now))
        else {
            return Ok(());
        };
        match word {
            Word::GoOn(number) => self.keeper.kept.life.prolong(number, now),
            Word::Pulse(number, pulse) => {
                peer.pulse = Some((now, pulse));
                if self.seat.guard.leads(now) {
                    self.platform.send_word(Some(from), Word::GoOn(number))?;
                }
                self.answer_without_master(from, number)?;
            }
        }
        Ok(())
    }

    /// This node, and the others that are heard now and whose card `fits`.
    fn those(&self, fits: impl Fn(&Card) -> bool) -> BTreeSet<MachineId> {
        let now = self.platform.now();
        let others = self
            .seat
            .peers
            .iter()
            .filter(|(_, peer)| peer.lives(now) && fits(&peer.card));
        others.map(|(id, _)| *id).chain([self.seat.me]).collect()
    }

    /// Lets clients in once the steward is ready, or gives the role up.
    fn follow_steward(&mut self) -> Result<()> {
        let now = self.platform.now();
        let reign = self.seat.guard.ballot().reign;
        if self.serves.is_none() && self.seat.guard.phase() != Phase::Taker {
            return Ok(());
        }
        let is_switch = |card: &Card| card.phase == Phase::Candidate && card.priority == MANUAL;
        if self.unfit().is_some() || !self.has_address && self.those(is_switch).len() > 1 {
            return self.resign();
        }
        match self.report.stage_of(reign) {
            Some(Stage::Lost) => self.resign(),
            Some(Stage::Failed) => {
                self.rests = now + Timing::default().rest;
                self.resign()
            }
            Some(Stage::Ready) => {
                // A witness has no metadata, nor has a node with a full disk. It is enough that they know of the
                // new history, because then no older one is restored.
                let copies = self.those(|card| card.history == reign || card.mark.history == reign);
                let out = self.seat.guard.restored(reign, &copies, now);
                self.carry_out(out)
            }
            _ => Ok(()),
        }
    }

    fn resign(&mut self) -> Result<()> {
        let out = self.seat.guard.resign(self.platform.now());
        self.carry_out(out)
    }

    /// Why this node cannot be the Master, whatever the others say. One that serves needs no steward.
    fn unfit(&self) -> Option<&'static str> {
        if self.report.is_leaving {
            Some("its services were ended: `cias run` starts them again")
        } else if !self
            .seat
            .roster
            .as_ref()
            .is_some_and(|roster| roster.voters.has(self.seat.me))
        {
            Some("it has no vote: a Master gives it one")
        } else if self.report.steps_aside_for.is_some() {
            Some("it leaves the role to a healthier node: /var/log/cias/master.log tells why")
        } else if self.serves.is_some() {
            None
        } else if let Some(obstacle) = self.seat.obstacle() {
            Some(obstacle.explanation())
        } else if self.is_steward_dead() {
            Some("its steward does not run: /etc/inittab starts it")
        } else {
            (self.platform.now() < self.rests)
                .then_some("it has tried in vain, and lets another node try")
        }
    }

    fn is_steward_dead(&self) -> bool {
        self.report.at.is_zero() || self.platform.now().saturating_sub(self.report.at) > STEWARD
    }

    fn carry_out(&mut self, out: Vec<Output>) -> Result<()> {
        for output in out {
            match output {
                Output::Stamp(slot) => {
                    self.platform.filter(Filter::Stamp(slot))?;
                    let out = self.seat.guard.stamped(self.platform.now());
                    self.carry_out(out)?;
                }
                Output::Save(_) => self.seat.save()?,
                Output::Tell(message) => self.send(None, message)?,
                Output::Answer(to, message) => self.send(Some(to), message)?,
                Output::Open(slot) => self.platform.filter(Filter::Open(slot))?,
                Output::Close => self.platform.filter(Filter::Close)?,
                Output::Admit(reign) => self.serve(Some(reign))?,
                Output::TakeOver(_) | Output::End => self.serve(None)?,
                Output::StopAddress => self.rests = Duration::MAX,
                Output::StartAddress => self.rests = Duration::ZERO,
                Output::RestAddress => {
                    self.rests = self.platform.now() + Timing::default().candidate_rest
                }
            }
        }
        Ok(())
    }

    /// Published at once: a guard that is started after this one must not go on with a reign that has ended.
    fn serve(&mut self, reign: Option<Reign>) -> Result<()> {
        self.serves = reign;
        self.admit()?;
        self.publish().map(drop)
    }

    fn admit(&mut self) -> Result<()> {
        let guard = &self.seat.guard;
        let who = match (
            self.serves,
            guard.phase(),
            self.report.stage_of(guard.ballot().reign),
        ) {
            (Some(_), ..) => Admitted::All,
            (None, Phase::Taker, Some(Stage::Started | Stage::Ready)) => Admitted::Servers,
            _ => Admitted::Nobody,
        };
        self.platform.filter(Filter::Admit(who))
    }

    fn card(&self) -> Card {
        let Report {
            priority,
            history,
            has_chunks,
            is_leaving,
            ..
        } = self.report;
        let name = self.place.name.clone();
        let address = Some(self.place.address);
        let defect = if self.is_steward_dead() {
            Some(Defect::Unavailable)
        } else {
            self.report.defect
        };
        Card {
            name,
            address,
            priority,
            history,
            has_chunks,
            defect,
            is_leaving,
            ..self.seat.card()
        }
    }

    fn send(&mut self, to: Option<MachineId>, message: Message) -> Result<()> {
        if to.is_none() {
            self.told = self.card();
        }
        let letter = self.seat.letter(self.card(), message);
        self.platform.send_letter(to, letter)
    }

    fn publish(&mut self) -> Result<View> {
        let at = self.platform.now();
        let guard = &self.seat.guard;
        let outvoted =
            "it hears no majority of the voters, or waits for the last Master after a boot";
        let view = View {
            at,
            me: self.seat.me,
            card: self.card(),
            is_master: self.serves.is_some() && self.has_address && guard.phase() != Phase::Lapsed,
            serves: self.serves,
            against: self
                .unfit()
                .or((!guard.may_have_address(at)).then_some(outvoted))
                .map(String::from),
            rests: at < self.rests
                || self.report.is_leaving
                || self.report.steps_aside_for.is_some() && self.has_address,
            witness: self.site.network.witness,
            roster: self.seat.roster.clone(),
            peers: self.seat.peers.clone(),
            leads: self
                .leads
                .filter(|_| guard.leads(at))
                .map(|(_, since, _)| since),
            guests: self.keeper.kept.clone(),
        };
        self.platform.publish(&view).map(|()| view)
    }
}
