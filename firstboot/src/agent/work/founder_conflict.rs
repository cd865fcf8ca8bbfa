//! A founder may yield to another one only if the journal says that nothing of its founding was begun.

use anyhow::Result;

use super::Agent;
use crate::election::rank::Progress;
use crate::state::journal::{self, Journal};

impl Agent<'_> {
    /// Once `cias run` has begun to take the founder's identity, this machine does not yield any more.
    pub(super) fn note_begun(&mut self) -> Result<()> {
        let may_begin =
            self.memory.progress == Progress::Nothing && (self.memory.elected || self.is_pinned);
        if may_begin && journal::read(self.root)?.is_some_and(|state| state.is_founders()) {
            self.memory.progress = Progress::Settled;
            self.remember()?;
        }
        Ok(())
    }

    /// Stops founding, unless something was begun already. The running job is stopped first, which takes a
    /// moment. `sentence` is reported if nothing was begun.
    pub(super) fn doubt(&mut self, sentence: String) -> Result<()> {
        self.machine.set_in_doubt(true);
        self.again = None;
        self.doubt = Some(sentence);
        if let Some(job) = &self.job {
            job.stop();
        }
        self.resolve()
    }

    /// Settles the doubt by the journal, once no job runs that could change it. If the journal is locked,
    /// somebody else's `cias run` may be taking the founder's identity; the next periodic check tries again.
    pub(super) fn resolve(&mut self) -> Result<()> {
        if self.doubt.is_none() || self.job.is_some() {
            return Ok(());
        }
        let journal = match Journal::open(self.root) {
            Ok(journal) => journal,
            Err(error) => {
                let sentence =
                    format!("it cannot tell yet whether anything was begun here: {error:#}");
                if self.shown.run.as_ref() != Some(&sentence) {
                    self.reporter.say(&sentence);
                }
                self.shown.run = Some(sentence);
                return Ok(());
            }
        };
        let is_begun = journal.state().is_founders();
        // With `Progress::Settled` this machine stops if the other one is still there.
        self.memory.progress = if is_begun {
            Progress::Settled
        } else {
            Progress::Nothing
        };
        if !is_begun {
            (self.memory.elected, self.memory.boot) = (false, None);
        }
        // Written while the journal is locked, so that whoever locks it next reads the new state.
        self.remember()?;
        if self.unwritten.is_none() {
            self.machine.set_in_doubt(false);
            self.shown.run = None;
            if let (Some(sentence), false) = (self.doubt.take(), is_begun) {
                self.reporter.say(&sentence);
            }
        }
        Ok(())
    }
}
