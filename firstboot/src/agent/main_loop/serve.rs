//! Acts on this node's membership of the cluster, and sends the answers to requests for an
//! identity.

use std::time::Duration;

use anyhow::Result;
use cias_election::founder::frame::{IdentityRefusal, truncate_for_frame};
use cias_election::founder::output::PendingRequest;
use cias_election::founder::rank::{DiscoveryPhase, FounderProgress};
use cias_health::status::votes::ElectionStatus;
use cias_health::status::{OverallState, banner};
use cias_site::HardwareId;
use cias_state::journal;
use cias_state::role::{self, MasterRole};

use super::Agent;
use super::standoff::other_site_refusal;
use crate::agent::ledger_worker::{Membership, WorkerReply};
use crate::agent::notifier::AgentNotice;

pub(super) const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Agent<'_> {
    pub(super) fn handle_ledger_replies(&mut self) -> Result<()> {
        while let Some(reply) = self.ledger.next_reply() {
            let now = self.started.elapsed();
            match reply {
                WorkerReply::Membership(membership) => {
                    self.status.cluster_problem = None;
                    self.apply_membership(membership, now)?;
                }
                WorkerReply::Unknown(reason) => {
                    if self.status.cluster_problem.as_ref() != Some(&reason) {
                        self.announce(&format!(
                            "cannot tell how it stands to the cluster: {reason}"
                        ));
                    }
                    self.status.cluster_problem = Some(reason);
                }
                WorkerReply::Offer(offer) => {
                    log::debug!("gives {} as {} to {}", offer.address, offer.name, offer.to);
                    let frame = self.election.offer(offer, now);
                    self.send(&frame)?;
                }
                WorkerReply::Refusal(refusal, hardware) => self.send_refusal(refusal, hardware)?,
            }
        }
        Ok(())
    }

    pub(super) fn refuse_other_site(
        &mut self,
        pending: PendingRequest,
        keys: &[String],
    ) -> Result<()> {
        let refusal = IdentityRefusal {
            to: pending.from,
            echo: pending.nonce,
            is_final: false,
            reason: other_site_refusal(keys),
        };
        self.send_refusal(refusal, pending.request.hardware)
    }

    fn send_refusal(&mut self, mut refusal: IdentityRefusal, hardware: HardwareId) -> Result<()> {
        let now = self.started.elapsed();
        self.notify_of_refusal(&refusal, hardware, now);
        log::debug!("gives {} no address: {}", refusal.to, refusal.reason);
        refusal.reason = truncate_for_frame(&refusal.reason);
        let frame = self.election.refuse(refusal, now);
        self.send(&frame)
    }

    /// Notifies the administrator, at most once an hour for each server and reason.
    fn notify_of_refusal(
        &mut self,
        refusal: &IdentityRefusal,
        hardware: HardwareId,
        now: Duration,
    ) {
        let IdentityRefusal { to, reason, .. } = refusal;
        let key = format!(
            "{to} {}",
            truncate_for_frame(&cias_notify::deduplication_key(reason))
        );
        if self.mailed.admit(&key, now.as_secs()) {
            self.notify(AgentNotice::IdentityRefused(refusal.clone(), hardware));
        }
    }

    /// Follows the elector, even while `/etc/pve` hangs. A node that has lost the Master's role
    /// stops saying that it serves, and a `cias run` that waits for a Master continues once there
    /// is one.
    pub(super) fn follow_votes(&mut self, now: Duration) -> Result<()> {
        let votes = ElectionStatus::read(self.root).filter(|votes| votes.active);
        if votes.is_some()
            && self.election.rank().phase == DiscoveryPhase::Serving
            && !MasterRole::of(self.root, None).is_master()
        {
            self.apply_membership(Membership::Member, now)?;
        }

        if votes != self.votes {
            if votes.is_some()
                && let Ok(identity) = journal::read_identity(self.root)
            {
                self.election.set_held_address(identity.address);
            }
            let has_master = |votes: &Option<ElectionStatus>| {
                votes.as_ref().is_some_and(|votes| votes.master.is_some())
            };
            if has_master(&votes) && !has_master(&self.votes) {
                // This node may have been removed while it was cut off.
                self.election.recheck_identity(now);
                if self.journal_status()?.state == OverallState::Waiting {
                    self.retry_at = Some(now);
                }
            }
            self.votes = votes;
            banner::refresh_in_background(self.root);
        }
        Ok(())
    }

    /// Losing quorum changes nothing here: a Master then still sends, but gives out no identities.
    fn apply_membership(&mut self, membership: Membership, now: Duration) -> Result<()> {
        if membership != Membership::NoQuorum && !self.had_quorum {
            self.had_quorum = true;
            // A voting node is a member from its start, and its boot may have taken long to get
            // this far.
            if role::is_voting(self.root) {
                self.schedule_run_after_boot();
                // The guests of a node whose quorum came late need not wait for the next retry.
                if self.job.is_none() && self.journal_status()?.state == OverallState::Waiting {
                    self.retry_at = Some(now);
                }
            }
        }

        let phase = self.election.rank().phase;
        let serves = match (membership, phase) {
            (_, DiscoveryPhase::Stopped)
            | (Membership::NoQuorum, _)
            | (Membership::Serving, DiscoveryPhase::Serving)
            | (Membership::Member, DiscoveryPhase::Member) => return Ok(()),
            (Membership::Serving, _) => true,
            (Membership::Member, _) => false,
        };

        if serves && !role::is_voting(self.root) && self.saved.progress != FounderProgress::Founded
        {
            self.saved.progress = FounderProgress::Founded;
            self.save_and_act()?;
            if self.save_error.is_some() {
                return Ok(());
            }
            self.notify(AgentNotice::ClusterCreated);
        }

        let events = self.election.set_member(serves, now);
        self.apply_events(events)
    }
}
