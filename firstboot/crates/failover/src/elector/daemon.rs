//! `cias guard`, the election daemon: requests votes, grants its own, and renews the firewall
//! lease.
//!
//! The daemon must answer within seconds on a machine under any load. So it is locked in memory,
//! runs with real-time priority, writes nothing to disk but its votes, and leaves everything that
//! may be slow to the failover manager.

pub(super) mod decision_log;
mod main_loop;
mod voters;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::{ElectorView, FailoverReport, THAW_REQUEST, TakeoverStage};
use cias_election::founder::{MachineId, Nonce};
use cias_election::master::defect::NodeDefect;
use cias_election::master::message::{ElectionMessage, Term};
use cias_election::master::participant::{Participant, newly_unreachable};
use cias_election::master::state::{ElectorAction, ElectorPhase};
use cias_election::master::wire::{Envelope, LeaseMessage, PeerStatus};
use cias_host::failpoint::{Precaution, is_left_out};
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;
use cias_site::{NodeIdentity, Site};

use super::environment::{DaemonEnvironment, FirewallChange};
use super::firewall::Admission;
use crate::self_fencing::GuestFencer;

pub use main_loop::run;

/// The failover manager counts as dead when its last report is older than this.
const FAILOVER_MANAGER_TIMEOUT: Duration = Duration::from_secs(15);

/// A period in which this node has had a majority without a gap.
#[derive(Clone, Copy)]
struct Leadership {
    term: Term,
    since: Duration,
    last_checked: Duration,
}

/// The election daemon. All its effects go through `environment`, so that the simulator can run it.
pub(super) struct ElectionDaemon<'n, E> {
    pub(super) environment: E,
    site: &'n Site,
    identity: &'n NodeIdentity,
    participant: Participant,
    fencer: GuestFencer,
    leadership: Option<Leadership>,
    report: FailoverReport,
    has_vip: bool,
    /// The term in which clients were admitted to the local metadata server.
    serving_term: Option<Term>,
    /// keepalived must not run before this time.
    keepalived_paused_until: Duration,
    /// The status that this node last sent to all others.
    last_broadcast_status: PeerStatus,
}

impl<'n, E: DaemonEnvironment> ElectionDaemon<'n, E> {
    /// Resumes from `last`, the view that an earlier daemon published during this boot.
    pub(super) fn new(
        site: &'n Site,
        identity: &'n NodeIdentity,
        environment: E,
        mut participant: Participant,
        last: Option<ElectorView>,
    ) -> Result<Self> {
        let fencing = last.as_ref().map_or_default(|last| last.fencing.clone());
        let fencer = GuestFencer::new(fencing, environment.now());

        if let Some(last) = last {
            participant.advance_position(last.status.position)?;
            participant.resume_waiting(&last.status);
            participant.peers = last.peers;
        }

        Ok(Self {
            serving_term: participant.elector.serving_term(),
            report: FailoverReport::default(),
            has_vip: false,
            keepalived_paused_until: Duration::ZERO,
            last_broadcast_status: PeerStatus::default(),
            environment,
            site,
            identity,
            participant,
            fencer,
            leadership: None,
        })
    }

    /// Has the daemon been told to end, and is the watchdog disarmed?
    pub(super) fn may_end(&self) -> bool {
        self.environment.must_exit() && !self.fencer.state.is_watchdog_armed
    }

    /// Does the periodic work, and returns the view that it has published.
    pub(super) fn tick(&mut self) -> Result<ElectorView> {
        self.report = self.environment.failover_report();
        self.has_vip = self.environment.has_vip()?;
        self.participant.elector.set_priority(self.report.priority);

        self.update_voter_set()?;
        self.forget_removed_peers();

        if self.participant.voter_set.is_some() {
            self.environment.change_firewall(FirewallChange::Prepare)?;
            self.update_admission()?;
            self.environment.change_firewall(FirewallChange::Enforce)?;
            self.participant.advance_position(self.report.position)?;
            self.follow_takeover()?;
        }

        let may_campaign = self.has_vip && self.reason_not_to_lead().is_none();
        let actions = self
            .participant
            .elector
            .tick(self.environment.now(), may_campaign);
        self.execute(actions)?;

        self.update_peer_filters()?;
        if self.status() != self.last_broadcast_status {
            self.send(None, ElectionMessage::Hello)?;
        }
        self.fence_guests()?;
        self.publish_view()
    }

    /// Handles an election message. Returns true if the sender's phase has changed, so that a tick
    /// is due.
    pub(super) fn receive_envelope(&mut self, from: MachineId, envelope: Envelope) -> Result<bool> {
        let has_phase_changed = self
            .participant
            .peers
            .get(&from)
            .is_some_and(|peer| peer.status.phase != envelope.status.phase);
        let is_member = self
            .report
            .members
            .as_ref()
            .is_some_and(|members| members.contains(&from));
        let actions =
            self.participant
                .receive(from, envelope, is_member, self.environment.now())?;

        // A node that was promoted alone may run this node's guests, whoever granted the guest
        // lease.
        let was_overruled = self.participant.take_overruled();
        if was_overruled && !is_left_out(Precaution::OwnershipCheck) {
            self.fencer.state.lease.revoke(self.environment.now());
        }

        self.execute(actions)?;
        self.extend_lease_if_leaderless();
        Ok(has_phase_changed)
    }

    /// Tells the firewall whose VRRP advertisements to drop, and whose chunkservers have just
    /// become unreachable. While this node has a majority, only `cias switch` can take the VIP from
    /// it.
    fn update_peer_filters(&mut self) -> Result<()> {
        if self.participant.voter_set.is_none() {
            return Ok(());
        }

        let now = self.environment.now();
        let peers = &self.participant.peers;
        let ignored: Vec<Ipv4Addr> = if self.participant.elector.holds_lease(now) {
            peers
                .values()
                .filter(|peer| peer.status.priority != MANUAL_SWITCH_PRIORITY)
                .filter_map(|peer| peer.status.address)
                .collect()
        } else {
            Vec::new()
        };

        self.environment
            .change_firewall(FirewallChange::IgnoreAdverts(ignored))?;
        self.environment
            .change_firewall(FirewallChange::RefuseChunkservers(newly_unreachable(
                peers, now,
            )))
    }

    /// Freezes or thaws the guests, feeds the watchdog, and sends this node's heartbeat.
    fn fence_guests(&mut self) -> Result<()> {
        let site = self.site;
        let is_voting = self.participant.voter_set.is_some();
        let fences_guests = self.environment.fences_guests();

        let skips_ownership_check =
            !site.guests.restarts_elsewhere() && is_left_out(Precaution::OwnershipCheck);
        if !is_voting || skips_ownership_check {
            self.fencer.state.lease.renew_from(self.environment.now());
        }
        if let Some(at) = self.report.ownership_confirmed_at {
            self.fencer.state.lease.renew_from(at);
        }
        self.fencer.state.is_thaw_forced |= self.environment.take_request(THAW_REQUEST)?;

        self.fencer.fence_guests(
            &mut self.environment,
            &self.report.hosted,
            fences_guests && site.guests.restarts_elsewhere(),
        );
        if is_voting {
            self.environment
                .change_firewall(FirewallChange::BlockWrites(
                    self.fencer.state.must_block_writes(),
                ))?;
        }

        let is_staying = is_voting && !self.report.is_leaving && !self.environment.must_exit();
        let wants_watchdog = fences_guests && is_staying && site.master.wants_watchdog();
        self.fencer
            .update_watchdog(&mut self.environment, wants_watchdog)?;

        let heartbeat = self.fencer.begin_heartbeat_if_due(&mut self.environment);
        let now = self.environment.now();
        self.update_leadership(now);
        match heartbeat {
            Some(nonce) if is_voting => self.send_heartbeat(nonce, now),
            _ => Ok(()),
        }
    }

    fn update_leadership(&mut self, now: Duration) {
        let elector = &self.participant.elector;
        if !elector.holds_lease(now) {
            self.leadership = None;
            return;
        }

        // A daemon that stalled for a whole lease has heard nobody meanwhile, which counts as a
        // gap.
        let term = elector.ballot().term;
        let since = match self.leadership {
            Some(old) if old.term == term && now < old.last_checked + elector.timing().lease => {
                old.since
            }
            _ => now,
        };
        self.leadership = Some(Leadership {
            term,
            since,
            last_checked: now,
        });
    }

    fn send_heartbeat(&mut self, nonce: Nonce, now: Duration) -> Result<()> {
        // The Master grants its own guest lease.
        if self.leadership.is_some() {
            self.fencer.state.lease.extend(nonce, now);
        }
        self.participant.count_answers_to(nonce, now);

        for batch in self.participant.take_batches(now) {
            self.environment
                .send_lease_message(None, LeaseMessage::FreeVote(batch))?;
        }

        let heartbeat = self.fencer.state.heartbeat.clone();
        self.environment
            .send_lease_message(None, LeaseMessage::Heartbeat(nonce, heartbeat))
    }

    /// Handles a heartbeat or an answer to one. Peers without a recent election message are
    /// ignored, because heartbeats and grants carry no cluster id.
    pub(super) fn receive_lease_message(
        &mut self,
        from: MachineId,
        message: LeaseMessage,
    ) -> Result<()> {
        let now = self.environment.now();
        let Some(peer) = self
            .participant
            .peers
            .get_mut(&from)
            .filter(|peer| peer.is_reachable(now))
        else {
            return Ok(());
        };

        match message {
            LeaseMessage::Grant(nonce) => self.fencer.state.lease.extend(nonce, now),
            LeaseMessage::FreeVote(batch) => {
                self.participant.count_batch(from, &batch, now);
                self.extend_lease_if_leaderless();
            }
            LeaseMessage::Heartbeat(nonce, heartbeat) => {
                peer.heartbeat = Some((now, heartbeat));
                if self.participant.elector.holds_lease(now) {
                    self.environment
                        .send_lease_message(Some(from), LeaseMessage::Grant(nonce))?;
                }
                self.participant.add_to_batch(nonce, self.environment.now());
            }
        }
        Ok(())
    }

    /// This node, and the reachable peers whose status satisfies `condition`.
    fn reachable_where(&self, condition: impl Fn(&PeerStatus) -> bool) -> BTreeSet<MachineId> {
        let now = self.environment.now();
        let others = self
            .participant
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_reachable(now) && condition(&peer.status));
        others
            .map(|(id, _)| *id)
            .chain([self.participant.me])
            .collect()
    }

    /// Admits clients once the failover manager is ready, or resigns if this node cannot be the
    /// Master.
    fn follow_takeover(&mut self) -> Result<()> {
        let now = self.environment.now();
        let term = self.participant.elector.ballot().term;
        if self.serving_term.is_none()
            && self.participant.elector.phase() != ElectorPhase::TakingOver
        {
            return Ok(());
        }

        if let Some(reason) = self.reason_not_to_lead() {
            return self.resign(reason);
        }
        let is_chosen_by_hand = |status: &PeerStatus| {
            status.phase == ElectorPhase::Candidate && status.priority == MANUAL_SWITCH_PRIORITY
        };
        // The set always includes this node.
        if !self.has_vip && self.reachable_where(is_chosen_by_hand).len() > 1 {
            return self.resign("`cias switch` has chosen another node");
        }

        match self.report.stage_of(term) {
            Some(TakeoverStage::Lost) => {
                self.resign("its metadata server or its takeover has ended")
            }
            Some(TakeoverStage::Failed) => {
                let pause = self
                    .participant
                    .elector
                    .timing()
                    .pause_after_failed_takeover;
                self.keepalived_paused_until = now + pause;
                self.resign("its takeover has failed")
            }
            Some(TakeoverStage::Ready) => {
                // Neither a witness nor a node with a full disk has the metadata. Knowing of the
                // new history is enough, because then no older one is restored.
                let informed = self.reachable_where(|status| {
                    status.history == term || status.position.history == term
                });
                let actions = self
                    .participant
                    .elector
                    .on_metadata_restored(term, &informed, now);
                self.execute(actions)
            }
            _ => Ok(()),
        }
    }

    fn resign(&mut self, reason: &'static str) -> Result<()> {
        let actions = self
            .participant
            .elector
            .resign(reason, self.environment.now());
        self.execute(actions)
    }

    /// Why this node cannot be the Master, however the others vote.
    fn reason_not_to_lead(&self) -> Option<&'static str> {
        let has_vote = self
            .participant
            .voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.contains(self.participant.me));

        let is_serving = self.serving_term.is_some();
        // keepalived waits for this very answer, so its own absence must not count here.
        let status = PeerStatus {
            defect: self
                .is_failover_manager_dead()
                .then_some(NodeDefect::Unavailable),
            ..self.status()
        };

        if let Some(reason) = status.reason_not_to_lead(has_vote, is_serving) {
            Some(reason)
        } else if self.report.steps_aside_for.is_some() {
            Some("it leaves the role to a healthier node: /var/log/cias/master.log shows why")
        } else if !is_serving && self.environment.now() < self.keepalived_paused_until {
            Some("it has tried in vain, and lets another node try")
        } else {
            None
        }
    }

    fn is_failover_manager_dead(&self) -> bool {
        let written_at = self.report.written_at;
        let age = self.environment.now().saturating_sub(written_at);
        written_at.is_zero() || age > FAILOVER_MANAGER_TIMEOUT
    }

    fn execute(&mut self, actions: Vec<ElectorAction>) -> Result<()> {
        for action in actions {
            match action {
                ElectorAction::RestartSlot(slot) => {
                    self.environment
                        .change_firewall(FirewallChange::RestartSlot(slot))?;
                    let actions = self
                        .participant
                        .elector
                        .on_slot_restarted(self.environment.now());
                    self.execute(actions)?;
                }
                ElectorAction::SaveBallot(_) => self.participant.save()?,
                ElectorAction::Broadcast(message) => self.send(None, message)?,
                ElectorAction::Reply(to, message) => self.send(Some(to), message)?,
                ElectorAction::GrantSlot(slot) => self
                    .environment
                    .change_firewall(FirewallChange::GrantSlot(slot))?,
                ElectorAction::RevokeSlots => self
                    .environment
                    .change_firewall(FirewallChange::RevokeSlots)?,
                ElectorAction::AdmitClients(term) => self.set_serving_term(Some(term))?,
                ElectorAction::TakeOver(_) | ElectorAction::StopMetadataServer => {
                    self.set_serving_term(None)?;
                }
                ElectorAction::StopKeepalived => self.keepalived_paused_until = Duration::MAX,
                ElectorAction::StartKeepalived => self.keepalived_paused_until = Duration::ZERO,
                ElectorAction::PauseKeepalived => {
                    self.keepalived_paused_until = self.environment.now()
                        + self.participant.elector.timing().pause_after_campaign;
                }
            }
        }
        Ok(())
    }

    /// Publishes the change at once: a restarted daemon must not resume a term that has ended.
    fn set_serving_term(&mut self, term: Option<Term>) -> Result<()> {
        self.serving_term = term;
        self.update_admission()?;
        self.publish_view()?;
        Ok(())
    }

    fn update_admission(&mut self) -> Result<()> {
        let elector = &self.participant.elector;
        let stage = self.report.stage_of(elector.ballot().term);
        let is_restored = matches!(stage, Some(TakeoverStage::Started | TakeoverStage::Ready));

        let admitted = if self.serving_term.is_some() {
            Admission::All
        } else if elector.phase() == ElectorPhase::TakingOver && is_restored {
            Admission::Servers
        } else {
            Admission::Nobody
        };
        self.environment
            .change_firewall(FirewallChange::Admit(admitted))
    }

    fn status(&self) -> PeerStatus {
        let defect = if self.is_failover_manager_dead() {
            Some(NodeDefect::Unavailable)
        } else {
            self.report.defect
        };
        // The failover manager keeps this current only on the Master.
        let replicated_under = self.report.replicated_under.filter(|_| {
            self.participant.elector.phase() == ElectorPhase::Master
                && !self.is_failover_manager_dead()
        });

        PeerStatus {
            name: self.identity.name.clone(),
            address: Some(self.identity.address),
            priority: self.report.priority,
            vrrp_checksum: self.report.vrrp_checksum,
            history: self.report.history,
            has_chunks: self.report.has_chunks,
            defect,
            is_leaving: self.report.is_leaving,
            reads_batches: true,
            replicated_under,
            ..self.participant.status()
        }
    }

    fn send(&mut self, to: Option<MachineId>, message: ElectionMessage) -> Result<()> {
        if to.is_none() {
            self.last_broadcast_status = self.status();
        }
        let envelope = self.participant.envelope(self.status(), message);
        self.environment.send_envelope(to, envelope)
    }

    fn publish_view(&mut self) -> Result<ElectorView> {
        let now = self.environment.now();
        let elector = &self.participant.elector;

        let mut vip_refusal = self.reason_not_to_lead();
        if vip_refusal.is_none() && !elector.may_have_vip(now) {
            vip_refusal = Some(
                "it hears no majority of the voters, or waits for the last Master after a boot",
            );
        }
        let must_hand_vip_over = self.report.steps_aside_for.is_some() && self.has_vip;
        let leading_since = match self.leadership {
            Some(leadership) if elector.holds_lease(now) => Some(leadership.since),
            _ => None,
        };

        let view = ElectorView {
            written_at: now,
            me: self.participant.me,
            status: self.status(),
            is_master: self.serving_term.is_some()
                && self.has_vip
                && elector.phase() != ElectorPhase::LeaseExpired,
            serving_term: self.serving_term,
            vip_refusal: vip_refusal.map(String::from),
            is_keepalived_paused: now < self.keepalived_paused_until
                || self.report.is_leaving
                || must_hand_vip_over,
            witness: self.site.network.witness,
            voter_set: self.participant.voter_set.clone(),
            is_voter_set_confirmed: elector.is_voter_set_confirmed(),
            peers: self.participant.peers.clone(),
            leading_since,
            fencing: self.fencer.state.clone(),
        };
        self.environment.publish(&view)?;
        Ok(view)
    }
}
