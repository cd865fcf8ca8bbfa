//! A founder may yield to another one only if its journal says that it has not begun to create a
//! cluster.

use anyhow::Result;
use cias_election::founder::rank::FounderProgress;
use cias_state::journal::{self, Journal};

use super::Agent;

impl Agent<'_> {
    /// Once `cias run` has begun to take the founder's identity, this server does not yield any
    /// more.
    pub(super) fn record_creation_begun(&mut self) -> Result<()> {
        let may_begin = self.saved.progress == FounderProgress::Nothing
            && (self.saved.elected || self.is_pinned);
        if may_begin && journal::read(self.root)?.is_some_and(|state| state.has_founder_identity())
        {
            self.saved.progress = FounderProgress::Settled;
            self.save_and_act()?;
        }
        Ok(())
    }

    /// Stops creating a cluster, unless that has begun already. The running job is stopped first,
    /// which takes a moment. `message` is announced if nothing had begun.
    pub(super) fn begin_yield(&mut self, message: String) -> Result<()> {
        self.election.set_setup_stopping(true);
        self.retry_at = None;
        self.pending_yield = Some(message);
        if let Some(job) = &self.job {
            job.stop();
        }
        self.try_finish_yield()
    }

    /// Decides by the journal whether to yield, once no job runs that could change it. If the
    /// journal is locked, somebody else's `cias run` may be taking the founder's identity, and the
    /// next periodic check tries again.
    pub(super) fn try_finish_yield(&mut self) -> Result<()> {
        if self.pending_yield.is_none() || self.job.is_some() {
            return Ok(());
        }

        let journal = match Journal::open(self.root) {
            Ok(journal) => journal,
            Err(error) => {
                let message =
                    format!("it cannot tell yet whether anything was begun here: {error:#}");
                if self.status.run_outcome.as_ref() != Some(&message) {
                    self.announce(&message);
                }
                self.status.set_run_outcome(message, false);
                self.is_run_unfinished = false;
                return Ok(());
            }
        };

        let is_begun = journal.state().has_founder_identity();
        if is_begun {
            // With this progress the server stops if the other founder is still there.
            self.saved.progress = FounderProgress::Settled;
        } else {
            self.saved.progress = FounderProgress::Nothing;
            self.saved.elected = false;
            self.saved.election_boot_id = None;
        }

        // Save while the journal is locked, so that whoever locks it next reads the new state.
        self.save_and_act()?;
        if self.save_error.is_none() {
            self.election.set_setup_stopping(false);
            self.status.clear_run_outcome();
            let message = self.pending_yield.take();
            if !is_begun && let Some(message) = message {
                self.announce(&message);
            }
        }
        Ok(())
    }
}
