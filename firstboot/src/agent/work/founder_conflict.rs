//! A founder may yield to another one only if its journal says that it has not begun to create a
//! cluster.

use anyhow::Result;

use super::Agent;
use crate::election::rank::Progress;
use crate::state::journal::{self, Journal};

impl Agent<'_> {
    /// Once `cias run` has begun to take the founder's identity, this server does not yield any
    /// more.
    pub(super) fn note_begun(&mut self) -> Result<()> {
        let may_begin =
            self.memory.progress == Progress::Nothing && (self.memory.elected || self.is_pinned);
        if may_begin && journal::read(self.root)?.is_some_and(|state| state.is_founders()) {
            self.memory.progress = Progress::Settled;
            self.remember()?;
        }
        Ok(())
    }

    /// Stops creating a cluster, unless that has begun already. The running job is stopped first,
    /// which takes a moment. `message` is announced if nothing had begun.
    pub(super) fn doubt(&mut self, message: String) -> Result<()> {
        self.machine.set_in_doubt(true);
        self.again = None;
        self.doubt = Some(message);
        if let Some(job) = &self.job {
            job.stop();
        }
        self.resolve()
    }

    /// Decides by the journal whether to yield, once no job runs that could change it. If the
    /// journal is locked, somebody else's `cias run` may be taking the founder's identity, and the
    /// next periodic check tries again.
    pub(super) fn resolve(&mut self) -> Result<()> {
        if self.doubt.is_none() || self.job.is_some() {
            return Ok(());
        }

        let journal = match Journal::open(self.root) {
            Ok(journal) => journal,
            Err(error) => {
                let message =
                    format!("it cannot tell yet whether anything was begun here: {error:#}");
                if self.shown.run.as_ref() != Some(&message) {
                    self.reporter.say(&message);
                }
                self.shown.run = Some(message);
                return Ok(());
            }
        };

        let is_begun = journal.state().is_founders();
        if is_begun {
            // With this progress the server stops if the other founder is still there.
            self.memory.progress = Progress::Settled;
        } else {
            self.memory.progress = Progress::Nothing;
            self.memory.elected = false;
            self.memory.boot = None;
        }

        // Save while the journal is locked, so that whoever locks it next reads the new state.
        self.remember()?;
        if self.unwritten.is_none() {
            self.machine.set_in_doubt(false);
            self.shown.run = None;
            let message = self.doubt.take();
            if !is_begun && let Some(message) = message {
                self.reporter.say(&message);
            }
        }
        Ok(())
    }
}
