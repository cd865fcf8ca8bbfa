//! `cias guard`: asks for votes, gives its own, and renews the kernel's lease.
//!
//! It must answer within seconds on a machine under any load. So it is locked in memory, runs in real time,
//! writes nothing to a disk but its votes, and leaves all that may take long to the steward.

mod voters;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use nix::sys::mman::{MlockAllFlags, mlockall};

use super::keeper::Keeper;
use super::lease::{Admitted, Lease};
use super::message::{Message, Reign};
use super::seat::{Seat, just_silent};
use super::sockets::Sockets;
use super::state::{Output, Phase};
use super::timing::Timing;
use super::view::{self, Report, Stage, TROUBLE, View};
use super::wire::{self, Card, Heard, Word};
use crate::election::MachineId;
use crate::host::runner::{Command, Host, Runner};
use crate::host::system::Sysroot;
use crate::host::{clock, files, port, watchdog};
use crate::master::resident::{self, Node};
use crate::services::keepalived::conf::MANUAL;
use crate::state::role::{VIEW, VOTES};

/// A steward that was silent for so long is dead.
const STEWARD: Duration = Duration::from_secs(15);

/// Its real-time priority, which is that of corosync. With a lower one it would get no turn on a single processor
/// while corosync is busy, and the watchdog would restart a healthy machine.
const PRIORITY: &str = "99";

/// Runs until its program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    resident::run(root, "guard", |node| {
        let mut process = Process::new(node)?;
        files::remove(&root.path(TROUBLE))?;
        // A container may allow neither. The guard is then as safe, and gives the role up sooner under load.
        let _ = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE);
        let _ = process.host.output(&Command::new("chrt").args([
            "-r",
            "-p",
            PRIORITY,
            &std::process::id().to_string(),
        ]));
        while !node.is_outdated() || process.keeper.kept.is_armed {
            let due = clock::monotonic() + process.look()?;
            process.listen(due)?;
        }
        Ok(())
    })
}

struct Process<'n> {
    node: &'n Node,
    host: Host<'static>,
    seat: Seat,
    sockets: Sockets,
    lease: Lease,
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

impl<'n> Process<'n> {
    fn new(node: &'n Node) -> Result<Self> {
        let (root, network, host) = (&node.root, &node.site.network, Host::new(|_| ()));
        let outside = network.wan_address.map(|wan| wan.address);
        let addresses: Vec<Ipv4Addr> = [network.vip, node.place.address].into_iter().chain(outside).collect();
        let mut lease = Lease::new(root, addresses);
        lease.prepare(&host)?;
        let last = View::last(root);
        let (key, serves) = (wire::key(&node.site.secrets.key)?, last.as_ref().and_then(|last| last.serves));
        let mut seat = Seat::open(node.id, &key, root.path(VOTES), serves, last.is_none())?;
        // A watchdog that the last guard has left armed still protects the guests, and must keep its driver.
        let is_armed = last.as_ref().is_some_and(|last| last.guests.is_armed);
        if root.is_machine() && node.site.master.wants_watchdog() && !is_armed {
            watchdog::load_driver(root, &host, node.site.guests.wants_hardware_watchdog());
        }
        let keeper = Keeper::new(root, last.as_ref().map(|last| last.guests.clone()).unwrap_or_default())?;
        if let Some(last) = last {
            seat.reach(last.card.mark)?;
            seat.peers = last.peers;
        }
        Ok(Self {
            serves: seat.guard.serves(),
            sockets: Sockets::open(network.witness)?,
            report: Report::default(),
            has_address: false,
            rests: Duration::ZERO,
            told: Card::default(),
            node,
            host,
            seat,
            lease,
            keeper,
            leads: None,
        })
    }

    /// Does what is due, and returns the time until it must look again.
    fn look(&mut self) -> Result<Duration> {
        let before = clock::worked();
        self.report = Report::last(&self.node.root);
        self.has_address = port::has(self.node.site.network.vip)?;
        self.seat.guard.set_priority(self.report.priority);
        self.change_voters()?;
        self.forget_removed();
        if self.seat.roster.is_some() {
            self.lease.prepare(&self.host)?;
            self.admit()?;
            self.lease.enforce(&self.host)?;
            self.seat.reach(self.report.mark)?;
            self.follow_steward()?;
        }
        let may_ask = self.has_address && self.unfit().is_none();
        let out = self.seat.guard.tick(clock::monotonic(), may_ask);
        self.carry_out(out)?;
        self.list_peers()?;
        if self.card() != self.told {
            self.send(None, Message::Hello)?;
        }
        self.keep_guests()?;
        Ok(self.publish()?.pause(clock::worked().saturating_sub(before)))
    }

    /// Answers frames until the time `due`, or until some node is in another phase.
    fn listen(&mut self, due: Duration) -> Result<()> {
        let mut is_news = false;
        while let Some(left) = due.checked_sub(clock::monotonic()).filter(|_| !is_news) {
            for frame in self.sockets.receive(left)? {
                let now = clock::monotonic();
                match self.seat.wire.read(&frame, now)? {
                    Heard::Nothing => {}
                    Heard::Reply(reply) => self.sockets.send(&reply)?,
                    Heard::Word(from, word) => self.hear_word(from, word, now)?,
                    Heard::Letter(from, letter) => {
                        is_news |= self
                            .seat
                            .peers
                            .get(&from)
                            .is_some_and(|peer| peer.card.phase != letter.card.phase);
                        let is_member = self.report.members.as_ref().is_some_and(|all| all.contains(&from));
                        let out = self.seat.hear(from, *letter, is_member, now)?;
                        self.carry_out(out)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Tells the kernel who cannot take the addresses from this node, and who has just died. While this node has a
    /// majority, only a switch by hand takes them.
    fn list_peers(&mut self) -> Result<()> {
        if self.seat.roster.is_none() {
            return Ok(());
        }
        let (now, peers) = (clock::monotonic(), &self.seat.peers);
        let others = peers.values().filter(|peer| self.seat.guard.leads(now) && peer.card.priority != MANUAL);
        let ignored: Vec<Ipv4Addr> = others.filter_map(|peer| peer.card.address).collect();
        self.lease.ignore_adverts(&ignored)?;
        self.lease.refuse_chunkservers(&just_silent(peers, now))
    }

    /// Freezes or thaws the guests, feeds the watchdog, and sends this node's pulse.
    fn keep_guests(&mut self) -> Result<()> {
        let (site, is_voting) = (&self.node.site, self.seat.roster.is_some());
        let may_freeze = is_voting && site.guests.restart();
        if let Some(at) = self.report.revived {
            self.keeper.kept.life.revive(at);
        }
        self.keeper.keep_guests(may_freeze);
        if is_voting {
            self.lease.hold_writes(!self.keeper.kept.frozen.is_empty())?;
        }
        let stays = is_voting && !self.report.is_leaving && !self.node.is_outdated();
        self.keeper.keep_watchdog(stays && site.master.wants_watchdog(), may_freeze)?;

        let number = self.keeper.pulse().filter(|_| is_voting);
        let (now, reign) = (clock::monotonic(), self.seat.guard.ballot().reign);
        // A guard that has stalled has heard nobody meanwhile.
        let unbroken =
            self.leads.filter(|(of, _, looked)| *of == reign && *looked + Timing::default().gate > now);
        self.leads =
            self.seat.guard.leads(now).then(|| (reign, unbroken.map_or(now, |(_, since, _)| since), now));
        let Some(number) = number else { return Ok(()) };
        if self.leads.is_some() {
            self.keeper.kept.life.prolong(number, now);
        }
        self.sockets.send(&self.seat.wire.say(None, Word::Pulse(number, self.keeper.kept.pulse.clone()))?)
    }

    /// Only its letters show that the sender belongs to this cluster.
    fn hear_word(&mut self, from: MachineId, word: Word, now: Duration) -> Result<()> {
        let Some(peer) = self.seat.peers.get_mut(&from).filter(|peer| peer.lives(now)) else { return Ok(()) };
        match word {
            Word::GoOn(number) => self.keeper.kept.life.prolong(number, now),
            Word::Pulse(number, pulse) => {
                peer.pulse = Some((now, pulse));
                if self.seat.guard.leads(now) {
                    self.sockets.send(&self.seat.wire.say(Some(from), Word::GoOn(number))?)?;
                }
            }
        }
        Ok(())
    }

    /// This node, and the others that are heard now and whose card `fits`.
    fn those(&self, fits: impl Fn(&Card) -> bool) -> BTreeSet<MachineId> {
        let now = clock::monotonic();
        let others = self.seat.peers.iter().filter(|(_, peer)| peer.lives(now) && fits(&peer.card));
        others.map(|(id, _)| *id).chain([self.seat.me]).collect()
    }

    /// Lets clients in once the steward is ready, or gives the role up.
    fn follow_steward(&mut self) -> Result<()> {
        let (now, reign) = (clock::monotonic(), self.seat.guard.ballot().reign);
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
                // A witness has no metadata. It knows of the new history, so that no older one is restored.
                let has = |card: &Card| if card.address.is_some() { card.history } else { card.mark.history };
                let copies = self.those(|card| has(card) == reign);
                let out = self.seat.guard.restored(reign, &copies, now);
                self.carry_out(out)
            }
            _ => Ok(()),
        }
    }

    fn resign(&mut self) -> Result<()> {
        let out = self.seat.guard.resign(clock::monotonic());
        self.carry_out(out)
    }

    /// Why this node cannot be the Master, whatever the others say. One that serves needs no steward.
    fn unfit(&self) -> Option<&'static str> {
        if self.report.is_leaving {
            Some("its services were ended: `cias run` starts them again")
        } else if !self.seat.roster.as_ref().is_some_and(|roster| roster.voters.has(self.seat.me)) {
            Some("it has no vote: a Master gives it one")
        } else if self.serves.is_some() {
            None
        } else if self.report.at.is_zero() || clock::since(self.report.at) > STEWARD {
            Some("its steward does not run: /etc/inittab starts it")
        } else {
            (clock::monotonic() < self.rests).then_some("it has tried in vain, and lets another node try")
        }
    }

    fn carry_out(&mut self, out: Vec<Output>) -> Result<()> {
        for output in out {
            match output {
                Output::Stamp(slot) => {
                    self.lease.stamp(slot)?;
                    let out = self.seat.guard.stamped(clock::monotonic());
                    self.carry_out(out)?;
                }
                Output::Save(_) => self.seat.save()?,
                Output::Tell(message) => self.send(None, message)?,
                Output::Answer(to, message) => self.send(Some(to), message)?,
                Output::Open(slot) => self.lease.open(slot)?,
                Output::Close => self.lease.close()?,
                Output::Admit(reign) => self.serve(Some(reign))?,
                Output::TakeOver(_) | Output::End => self.serve(None)?,
                Output::StopAddress => self.rests = Duration::MAX,
                Output::StartAddress => self.rests = Duration::ZERO,
                Output::RestAddress => self.rests = clock::monotonic() + Timing::default().rest,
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
        self.lease.admit(match (self.serves, guard.phase(), self.report.stage_of(guard.ballot().reign)) {
            (Some(_), ..) => Admitted::All,
            (None, Phase::Taker, Some(Stage::Started | Stage::Ready)) => Admitted::Servers,
            _ => Admitted::Nobody,
        })
    }

    fn card(&self) -> Card {
        let Report { priority, history, has_chunks, is_leaving, .. } = self.report;
        let (name, address) = (self.node.place.name.clone(), Some(self.node.place.address));
        Card { name, address, priority, history, has_chunks, is_leaving, ..self.seat.card() }
    }

    fn send(&mut self, to: Option<MachineId>, message: Message) -> Result<()> {
        if to.is_none() {
            self.told = self.card();
        }
        let frame = self.seat.frame(to, self.card(), message)?;
        self.sockets.send(&frame)
    }

    fn publish(&self) -> Result<View> {
        let (at, guard) = (clock::monotonic(), &self.seat.guard);
        let outvoted = "it hears no majority of the voters, or waits for the last Master after a boot";
        let view = View {
            at,
            me: self.seat.me,
            card: self.card(),
            is_master: self.serves.is_some() && self.has_address && guard.phase() != Phase::Lapsed,
            serves: self.serves,
            against: self.unfit().or((!guard.may_have_address(at)).then_some(outvoted)).map(String::from),
            rests: at < self.rests || self.report.is_leaving,
            witness: self.node.site.network.witness,
            roster: self.seat.roster.clone(),
            peers: self.seat.peers.clone(),
            leads: self.leads.filter(|_| guard.leads(at)).map(|(_, since, _)| since),
            guests: self.keeper.kept.clone(),
        };
        view::publish(&self.node.root, VIEW, &view).map(|()| view)
    }
}
