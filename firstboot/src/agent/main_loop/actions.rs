//! Acts on the events of the election: frames, files, `cias run`.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::address_conflict::was_refused_for_conflict;
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::founder::output::{DiscoveryEvent, PendingRequest};
use cias_election::founder::rank::DiscoveryPhase;
use cias_election::founder::refusal::RefusalCause;
use cias_guests::local::autostart::CEPH_WAIT_MARKER;
use cias_health::status::{NodeStatus, OverallState, is_journal_locked};
use cias_host::logging::record_if_failed;
use cias_host::{clock, interfaces};
use cias_machine::eligibility::PINNED_PRIORITY;
use cias_master::ActionOutcome;
use cias_notify::event::FOREIGN_VRRP_REMEDY;
use cias_state::agent::{SavedOffer, StopReason};
use cias_state::backoff::Backoff;
use cias_state::{engine, journal, pause, role};

use super::Agent;
use crate::agent::job::{Job, JobKind};
use crate::agent::notifier::AgentNotice;
use crate::agent::other_platform;
use crate::agent::supervisor::waits_only_for_guests;

/// How long the boot's own `cias run` gets before the agent checks whether it is done.
const BOOT_RUN_GRACE: Duration = Duration::from_mins(2);

/// How often a node checks whether the device that holds its address has left.
const ADDRESS_RETRY_DELAY: Duration = Duration::from_secs(15);

impl Agent<'_> {
    fn handle_refusal(&mut self, reason: &str, cause: &RefusalCause, delay: Duration) {
        let refused = format!(
            "{reason}; tried again in {} s",
            (delay * self.time_scale).as_secs()
        );
        self.announce(&format!("a Master refused this server: {refused}"));
        self.status.refused = Some(cias_site::escape_invisible(&refused));

        if let Some(master_version) = other_platform::master_version_in(cause) {
            self.give_up_founding(master_version);
        }
    }

    /// Keeps this server from ever creating a cluster beside that of a Master of another platform.
    fn give_up_founding(&mut self, master_version: &str) {
        self.election.forbid_cluster_creation();
        let obstacle = other_platform::obstacle(master_version);
        if !self.obstacles.contains(&obstacle) {
            self.obstacles.push(obstacle);
        }

        // The next refusal tries again.
        record_if_failed(other_platform::record(self.root, master_version));
    }

    pub(super) fn apply_events(&mut self, events: Vec<DiscoveryEvent>) -> Result<()> {
        for event in events {
            match event {
                DiscoveryEvent::Send(frame) => self.send(&frame)?,
                DiscoveryEvent::PhaseChanged(phase) => self.handle_phase_change(phase),
                DiscoveryEvent::Elected => {
                    self.saved.elected = true;
                    self.saved.election_boot_id = engine::current_boot_id(self.root);
                    self.announce("this machine creates the cluster");
                    self.save_and_act()?;
                }
                DiscoveryEvent::Yielded(other) => {
                    self.begin_yield(format!("yields to {other}; nothing was begun here"))?;
                }
                DiscoveryEvent::Stopped(other) => self.stop_for_other_founder(other)?,
                DiscoveryEvent::Retired(..) if self.root.exists(pause::LEFT_MARKER) => {}
                DiscoveryEvent::Retired(reason, RefusalCause::MayRejoin)
                    if !self.root.exists(pause::REJOIN_MARKER) =>
                {
                    self.announce(&cias_site::escape_invisible(&reason));
                    self.start_job(JobKind::RejoinAsNew)?;
                }
                DiscoveryEvent::Retired(reason, _) => {
                    self.stop(StopReason {
                        reason: cias_site::escape_invisible(&reason),
                        is_retired: true,
                    })?;
                    self.step_back(true)?;
                }
                // The previous or next Master is heard for some seconds longer than it has the
                // role.
                DiscoveryEvent::Rival(other)
                    if ElectorView::read_last(self.root)
                        .is_some_and(|view| view.is_in_same_cluster(other)) => {}
                DiscoveryEvent::Rival(other) => {
                    self.announce(&format!("another founder or Master is there: {other}"));
                    self.notify(AgentNotice::Rival(other));
                    self.status.rivals.push(other.to_string());
                }
                DiscoveryEvent::IdentityRequested(pending) => self.handle_identity_request(pending),
                DiscoveryEvent::OtherSiteRequested(pending, keys) => {
                    self.refuse_other_site(pending, &keys)?;
                }
                DiscoveryEvent::Offered(offer) => {
                    self.set_clock(offer.time);
                    self.saved.elected = false;
                    self.saved.offer = Some(SavedOffer::from(&offer));
                    self.status.refused = None;
                    self.announce(&format!(
                        "the Master at {} gave this server {} as {}",
                        offer.master, offer.address, offer.name
                    ));
                    self.save_and_act()?;
                }
                DiscoveryEvent::Refused(reason, cause, delay) => {
                    self.handle_refusal(&reason, &cause, delay);
                }
                DiscoveryEvent::Confirmed => self.status.refused = None,
                DiscoveryEvent::MasterMoved(master) => {
                    self.announce(&format!("the Master is at {master} now"));
                    if let Some(offer) = &mut self.saved.offer {
                        offer.master = master;
                    }
                    self.save_and_act()?;
                }
                DiscoveryEvent::DuplicateId => {
                    if !self.status.has_duplicate_id {
                        self.announce(
"another machine claims to be this one: two NICs have the same address, or a recorded frame is played back",
);
                    }
                    self.status.has_duplicate_id = true;
                }
            }
        }
        Ok(())
    }

    fn handle_phase_change(&mut self, phase: DiscoveryPhase) {
        self.announce(&format!("is now {}", phase.name()));
        log::debug!(
            "is now {}, because {}",
            phase.name(),
            self.election.phase_reason()
        );
        if matches!(
            phase,
            DiscoveryPhase::Founder
                | DiscoveryPhase::Offered
                | DiscoveryPhase::Member
                | DiscoveryPhase::Serving
        ) {
            self.status.refused = None;
            // Once the nodes vote, a change of phase is a change of Master and no boot. A scheduled
            // run would only hold repairs back.
            if !role::is_voting(self.root) {
                self.schedule_run_after_boot();
            }
        }
        self.publish_status(true);
    }

    fn handle_identity_request(&mut self, pending: PendingRequest) {
        // A founder that asks for an identity has given up its cluster.
        let id = pending.from.to_string();
        self.status.rivals.retain(|rival| *rival != id);

        if pending.request.held_address.is_none() {
            self.postpone_lone_examination();
        }
        self.ledger.request_identity(pending);
    }

    fn stop_for_other_founder(&mut self, other: MachineId) -> Result<()> {
        let leader = self
            .election
            .leader(self.started.elapsed())
            .filter(|leader| leader.id == other);
        let pin_advice = if self.is_pinned
            && leader.is_some_and(|leader| leader.priority == PINNED_PRIORITY)
        {
            "; role.founder pins both, as it does where servers of one chassis share a serial number: pin the one by a MAC address in the site file \
             that the image is built from"
        } else {
            ""
        };

        let reason = format!(
            "this machine has begun to create a cluster and {other} leads one already: it joins that by itself, unless it has other nodes, guests or data{pin_advice}"
        );
        self.stop(StopReason {
            reason,
            is_retired: false,
        })?;
        self.step_back(false)
    }

    /// Stops this server. It sets nothing up any more, even after a restart.
    pub(super) fn stop(&mut self, stopped: StopReason) -> Result<()> {
        self.announce(&format!("STOPPED: {}", stopped.reason));
        let notice = AgentNotice::Stopped(stopped.reason.clone());

        if let Some(job) = &self.job {
            job.stop();
        }
        self.retry_at = None;
        self.saved.stopped = Some(stopped);
        let saved = self.save_and_act();
        // Notify only after the state is saved: a message that cannot be sent is queued on the same
        // disk.
        self.notify(notice);
        saved
    }

    /// Queues a message to the administrator.
    pub(super) fn notify(&self, notice: AgentNotice) {
        // If the thread is gone, the agent is about to end.
        let _ = self.notices.send(notice);
    }

    /// Sets the clock to the Master's time before any file gets a wrong one.
    fn set_clock(&mut self, time: u64) {
        match clock::set_if_skewed(self.root, time) {
            Ok(None) => {}
            Ok(Some(offset)) => {
                let direction = if offset > 0 { "behind" } else { "ahead of" };
                self.announce(&format!(
                    "the clock was {} s {direction} the Master's and was set",
                    offset.unsigned_abs()
                ));
                self.saved.hardware_clock_pending = true;
            }
            Err(error) => self.announce(&format!("warning: {error:#}")),
        }
    }

    /// A node that was removed stops its cluster services. A founder that has stopped for another
    /// one gives up the address and the services that both would have.
    pub(super) fn step_back(&mut self, is_retired: bool) -> Result<()> {
        self.start_job(if is_retired {
            JobKind::Leave
        } else {
            JobKind::Withdraw
        })
    }

    fn start_job(&mut self, kind: JobKind) -> Result<()> {
        let wake = self.wake_sender.try_clone().context("copying a socket")?;
        let previous = self.job.take();
        self.job = Some(Job::start(kind, previous, self.root, &self.site, wake));
        Ok(())
    }

    /// Writes the state to disk, and only then acts on it. A failed write is repeated at the next
    /// check.
    pub(super) fn save_and_act(&mut self) -> Result<()> {
        match self.saved.write(self.root) {
            Ok(()) => {
                self.save_error = None;
                self.election.set_progress(self.saved.progress);
                self.start_run_if_needed()
            }
            Err(error) => {
                let reason = format!("{error:#}");
                if self.save_error.as_ref() != Some(&reason) {
                    self.announce(&format!(
                        "nothing is begun before it can be remembered, and that failed: {reason}"
                    ));
                }
                self.save_error = Some(reason);
                Ok(())
            }
        }
    }

    /// Starts `cias run` if this server's role is decided and something is left to do. An election
    /// counts only while this server is still the founder.
    pub(super) fn start_run_if_needed(&mut self) -> Result<()> {
        self.retry_at = None;
        let rank = self.election.rank();
        let creates_cluster = rank.is_founder() && (self.is_pinned || self.saved.elected);
        let is_decided =
            creates_cluster || self.saved.offer.is_some() || role::is_voting(self.root);
        if is_decided
            && !self.is_stopped()
            && self.job.is_none()
            && self.journal_status()?.state != OverallState::Done
        {
            self.announce("runs `cias run`");
            self.start_job(JobKind::BringUp {
                stepped: self.saved.hardware_clock_pending,
            })?;
        }
        Ok(())
    }

    /// Withdraws the report of a run that failed or waits, once another `cias run` has done the rest.
    /// A failure that the journal has not recorded stays, because nothing shows its end.
    pub(super) fn forget_run_finished_by_hand(&mut self) {
        if self.status.run_outcome.is_none() || !self.is_run_unfinished {
            self.has_run_left_work = false;
            return;
        }

        let Ok(journal) = self.journal_status() else {
            return;
        };
        if journal.state != OverallState::Done {
            self.has_run_left_work = true;
        } else if self.has_run_left_work && self.job.is_none() {
            self.has_run_left_work = false;
            self.status.clear_run_outcome();
        }
    }

    /// Schedules a `cias run` for whatever the boot's own run may leave undone.
    pub(super) fn schedule_run_after_boot(&mut self) {
        if self.job.is_none() && self.retry_at.is_none() && self.pending_yield.is_none() {
            self.retry_at = Some(self.started.elapsed() + BOOT_RUN_GRACE / self.time_scale);
        }
    }

    /// Runs `cias run` again, as at a boot, because something that it had set up is `lost`. A
    /// running job or a planned retry goes first, unless that retry is only for guests.
    pub(super) fn repair_loss(&mut self, lost: &str) -> Result<()> {
        if self.is_stopped() || self.job.is_some() {
            return Ok(());
        }
        let is_retry_for_guests = || -> Result<bool> {
            Ok(journal::read(self.root)?
                .is_some_and(|journal| waits_only_for_guests(self.root, &journal)))
        };
        if self.retry_at.is_none() || is_retry_for_guests()? {
            self.retry_at = None;
            self.announce(&format!("{lost} is to be done again: runs `cias run`"));
            self.start_job(JobKind::Repair)?;
        }
        Ok(())
    }

    /// Checks whether the VIP is here, and whether another site uses this site's virtual router ID.
    pub(super) fn check_vip(&mut self, now: Duration) -> Result<()> {
        self.report_vrrp_conflict(now);
        self.handle_vip_arrival(now)
    }

    /// Retries a `cias run` that waits for the VIP as soon as that arrives, instead of after its
    /// delay.
    fn handle_vip_arrival(&mut self, now: Duration) -> Result<()> {
        // If the addresses cannot be listed now, the next check tells.
        if let Ok(is_here) = interfaces::has_address(self.vip.address) {
            self.vip.arrival.observe(is_here);
        }
        if !self.is_stopped() {
            self.vip.resume_metadata_server(self.root, now);
        }

        if !self.vip.arrival.is_run_pending()
            || self.is_stopped()
            || self.job.is_some()
            || is_journal_locked(self.root)
        {
            return Ok(());
        }

        let journal = journal::read(self.root)?.unwrap_or_default();
        let boot = engine::current_boot_id(self.root);
        let should_retry = self.vip.arrival.take_pending_run(&journal, boot.as_deref());
        if should_retry {
            self.announce("the Master's address has come, so that what waits goes on");
            self.start_run_if_needed()?;
        }
        Ok(())
    }

    /// Every node shows that another site uses this site's virtual router ID. Only the founder,
    /// which the conflict keeps from being the Master, notifies the administrator.
    fn report_vrrp_conflict(&mut self, now: Duration) {
        let conflict = self.vip.vrrp_listener.current_conflict();
        if let Some(description) = &conflict
            && conflict != self.status.foreign_vrrp
        {
            self.announce(&format!("{description}: {FOREIGN_VRRP_REMEDY}"));
        }
        if let Some(description) = &conflict
            && self.election.rank().is_founder()
            && self.mailed.admit("vrrp", now.as_secs())
        {
            self.notify(AgentNotice::ForeignVrrp(description.clone()));
        }
        self.status.foreign_vrrp = conflict;
    }

    fn is_stopped(&self) -> bool {
        self.election.rank().phase == DiscoveryPhase::Stopped || self.saved.stopped.is_some()
    }

    pub(super) fn journal_status(&self) -> Result<NodeStatus> {
        Ok(NodeStatus::from_journal(
            &journal::read(self.root)?.unwrap_or_default(),
            false,
        ))
    }

    /// A job has set the hardware clock by now, if that was possible.
    fn clear_hardware_clock_pending(&mut self) {
        if !self.saved.hardware_clock_pending {
            return;
        }
        self.saved.hardware_clock_pending = false;
        record_if_failed(self.saved.write(self.root));
    }

    /// Schedules a retry, unless this server has stopped, and returns the delay.
    fn schedule_retry(&mut self, reason: &str) -> Duration {
        // Guests must not stay down for a long pause once their pool is back.
        if self.root.exists(CEPH_WAIT_MARKER) {
            self.backoff = Backoff::default();
        }
        let delay = self.backoff.next_delay(reason);
        self.retry_at = if self.is_stopped() {
            None
        } else {
            Some(self.started.elapsed() + delay / self.time_scale)
        };
        delay
    }

    pub(super) fn collect_finished_job(&mut self) -> Result<()> {
        let Some(outcome) = self.job.as_ref().and_then(Job::result) else {
            return Ok(());
        };
        self.record_creation_begun()?;
        self.job = None;
        if self.pending_yield.is_some() {
            // The job was stopped, so how it ended says nothing.
            return self.try_finish_yield();
        }

        self.clear_hardware_clock_pending();
        let is_success = outcome == ActionOutcome::Done;
        let is_unfinished = !matches!(
            outcome,
            ActionOutcome::Done | ActionOutcome::Left | ActionOutcome::Withdrawn
        );
        let message = match outcome {
            ActionOutcome::Left => {
                "this node was removed from the cluster, and its services were ended".to_owned()
            }
            ActionOutcome::Withdrawn => {
                "this founder has stopped, and its address, keepalived and the enrolment were \
                 given up"
                    .to_owned()
            }
            ActionOutcome::Done => {
                self.backoff = Backoff::default();
                let status = self.journal_status()?;
                let address = status.address.map(|address| address.to_string());
                format!(
                    "this node is {} with {}",
                    status.fqdn.unwrap_or_default(),
                    address.unwrap_or_default()
                )
            }
            ActionOutcome::TryLater(reason) => self.retry_waiting_run(&reason),
            ActionOutcome::Refused(reason)
                if was_refused_for_conflict(self.root, &reason) && !self.is_stopped() =>
            {
                self.notify_of_failure(&reason, true);
                self.retry_at =
                    Some(self.started.elapsed() + ADDRESS_RETRY_DELAY / self.time_scale);
                format!("`cias run` waits: {reason}")
            }
            ActionOutcome::Failed(reason) if !self.is_stopped() => {
                self.notify_of_failure(&reason, true);
                let seconds = self.schedule_retry(&reason).as_secs();
                format!("`cias run` failed and is tried again in {seconds} s: {reason}")
            }
            ActionOutcome::Failed(reason) | ActionOutcome::Refused(reason) => {
                self.notify_of_failure(&reason, false);
                format!(
                    "`cias run` failed, and goes on once that is put right and it is started \
                     again: {reason}"
                )
            }
        };

        if self.status.run_outcome.as_ref() != Some(&message) {
            self.announce(&message);
        }
        self.status.set_run_outcome(message, is_success);
        self.is_run_unfinished = is_unfinished;
        self.forget_run_finished_by_hand();
        self.publish_status(true);
        Ok(())
    }

    /// Schedules another `cias run` after one that said "try later", and returns the announcement.
    fn retry_waiting_run(&mut self, reason: &str) -> String {
        // A join fails if the Master has moved since its offer, and the answer names the new one.
        if self.election.rank().phase == DiscoveryPhase::Offered {
            self.election.recheck_identity(self.started.elapsed());
        }

        let retry_seconds = self.schedule_retry(reason).as_secs();
        format!("`cias run` waits and is tried again in {retry_seconds} s: {reason}")
    }

    fn notify_of_failure(&self, reason: &str, will_retry: bool) {
        self.notify(AgentNotice::Failed {
            reason: reason.to_owned(),
            will_retry,
        });
    }
}
