//! How this node stands in its cluster, what follows from that, and the answers to requests for a place.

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

/// How often the agent checks how this node stands.
pub(super) const STAND: Duration = Duration::from_secs(2);

impl Agent<'_> {
    /// Carries out the answers of the ledger worker.
    pub(super) fn take_answers(&mut self) -> Result<()> {
        while let Some(answer) = self.desk.answer() {
            let now = self.clock.elapsed();
            match answer {
                Answer::Stands(standing) => {
                    self.shown.cluster = None;
                    self.stand(standing, now)?;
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
                    self.log.note(&format!(
                        "gives {} as {} to {}",
                        offer.address, offer.name, offer.to
                    ));
                    let frame = self.machine.offer(offer, now);
                    self.send(&frame)?;
                }
                Answer::Refusal(refusal, who) => {
                    self.tell_refusal(&refusal, who, now);
                    self.log.note(&format!(
                        "gives {} no place: {}",
                        refusal.to, refusal.reason
                    ));
                    let reason = longest_text(&refusal.reason);
                    let frame = self.machine.refuse(Refusal { reason, ..refusal }, now);
                    self.send(&frame)?;
                }
            }
        }
        Ok(())
    }

    /// Tells the administrator, at most once an hour for each machine and reason.
    fn tell_refusal(&mut self, refusal: &Refusal, who: HardwareId, now: Duration) {
        let Refusal { to, reason, .. } = refusal;
        if self.mailed.is_new(
            &format!("{to} {}", longest_text(&notify::gist(reason))),
            now.as_secs(),
        ) {
            self.tell(News::NoPlace(refusal.clone(), who));
        }
    }

    /// Follows the guard, also while `/etc/pve` hangs: a node that has lost the role no longer says that it serves,
    /// and a `cias run` that waits for a Master goes on once there is one.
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
                // It may have been removed while it was cut off.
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

    /// A member stays one without quorum: a Master then still sends, but gives no places.
    fn stand(&mut self, standing: Standing, now: Duration) -> Result<()> {
        // A node that votes is a member from its start on, and its boot may have taken long to get this far.
        if standing != Standing::Away
            && !std::mem::replace(&mut self.had_quorum, true)
            && role::is_voting(self.root)
        {
            self.go_on_later();
        }
        let phase = self.machine.rank().phase;
        let serves = match (standing, phase) {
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
        let out = self.machine.set_member(serves, now);
        self.carry_out(out)
    }
}
