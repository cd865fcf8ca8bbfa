//! Acts on this node's membership of the cluster, and sends the answers to requests for an
//! identity.

use std::time::Duration;

use anyhow::Result;

use super::Agent;
use crate::agent::ledger_worker::{Answer, Standing};
use crate::agent::notifier::News;
use crate::election::frame::{Refusal, longest_text};
use crate::election::rank::{Phase, Progress};
use crate::notify;
use crate::site::HardwareId;
use crate::state::journal;
use crate::state::role::{self, Office};
use crate::status::votes::Votes;
use crate::status::{Overall, banner};

pub(super) const STAND: Duration = Duration::from_secs(2);

impl Agent<'_> {
    pub(super) fn take_answers(&mut self) -> Result<()> {
        while let Some(answer) = self.desk.answer() {
            let now = self.clock.elapsed();
            match answer {
                Answer::Stands(membership) => {
                    self.shown.cluster = None;
                    self.stand(membership, now)?;
                }
                Answer::Unknown(reason) => {
                    if self.shown.cluster.as_ref() != Some(&reason) {
                        self.reporter.say(&format!(
                            "cannot tell how it stands to the cluster: {reason}"
                        ));
                    }
                    self.shown.cluster = Some(reason);
                }
                Answer::Offer(offer) => {
                    log::debug!("gives {} as {} to {}", offer.address, offer.name, offer.to);
                    let frame = self.machine.offer(offer, now);
                    self.send(&frame)?;
                }
                Answer::Refusal(refusal, who) => {
                    self.tell_refusal(&refusal, who, now);
                    log::debug!("gives {} no address: {}", refusal.to, refusal.reason);
                    let reason = longest_text(&refusal.reason);
                    let frame = self.machine.refuse(Refusal { reason, ..refusal }, now);
                    self.send(&frame)?;
                }
            }
        }
        Ok(())
    }

    /// Notifies the administrator, at most once an hour for each server and reason.
    fn tell_refusal(&mut self, refusal: &Refusal, who: HardwareId, now: Duration) {
        let Refusal { to, reason, .. } = refusal;
        let key = format!("{to} {}", longest_text(&notify::gist(reason)));
        if self.mailed.is_new(&key, now.as_secs()) {
            self.tell(News::NoPlace(refusal.clone(), who));
        }
    }

    /// Follows the elector, even while `/etc/pve` hangs. A node that has lost the Master's role
    /// stops saying that it serves, and a `cias run` that waits for a Master continues once there
    /// is one.
    pub(super) fn follow_votes(&mut self, now: Duration) -> Result<()> {
        let votes = Votes::read(self.root).filter(|votes| votes.active);
        if votes.is_some()
            && self.machine.rank().phase == Phase::Serving
            && !Office::of(self.root, None).is_master()
        {
            self.stand(Standing::Member, now)?;
        }

        if votes != self.votes {
            if votes.is_some()
                && let Ok(place) = journal::place(self.root)
            {
                self.machine.set_held(place.address);
            }
            let has_master =
                |votes: &Option<Votes>| votes.as_ref().is_some_and(|votes| votes.master.is_some());
            if has_master(&votes) && !has_master(&self.votes) {
                // This node may have been removed while it was cut off.
                self.machine.doubt_place(now);
                if self.state()?.state == Overall::Waiting {
                    self.again = Some(now);
                }
            }
            self.votes = votes;
            banner::refresh(self.root);
        }
        Ok(())
    }

    /// Losing quorum changes nothing here: a Master then still sends, but gives out no identities.
    fn stand(&mut self, membership: Standing, now: Duration) -> Result<()> {
        if membership != Standing::Away && !self.had_quorum {
            self.had_quorum = true;
            // A voting node is a member from its start, and its boot may have taken long to get
            // this far.
            if role::is_voting(self.root) {
                self.go_on_later();
            }
        }
        let phase = self.machine.rank().phase;
        let serves = match (membership, phase) {
            (_, Phase::Stopped)
            | (Standing::Away, _)
            | (Standing::Serving, Phase::Serving)
            | (Standing::Member, Phase::Member) => return Ok(()),
            (Standing::Serving, _) => true,
            (Standing::Member, _) => false,
        };

        if serves && !role::is_voting(self.root) && self.memory.progress != Progress::Founded {
            self.memory.progress = Progress::Founded;
            self.remember()?;
            if self.unwritten.is_some() {
                return Ok(());
            }
            self.tell(News::Founded);
        }

        let outputs = self.machine.set_member(serves, now);
        self.carry_out(outputs)
    }
}
