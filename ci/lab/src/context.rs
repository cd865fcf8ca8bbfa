//! What a scenario is, and what it runs with.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::base::{Base, Variant};
use crate::site::Programs;

/// What a scenario runs with.
pub struct Lab {
    /// Directory for images and consoles of this run.
    pub directory: PathBuf,
    /// The stand-in for the stock image.
    pub base: Base,
    /// The programs under test.
    pub programs: Programs,
    /// Limit on each server's processor time in a cluster, in percent of one processor; `None` is
    /// no limit.
    pub processor: Option<u8>,
    /// What servers in containers run in place of the package's program.
    pub unpacked: Option<PathBuf>,
}

/// One scenario.
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// What the scenario shows, in a sentence.
    pub shows: &'static str,
    /// The image that the scenario needs.
    pub image: Variant,
    /// The steps and checks. [`Scenario::run`] adds the log lines.
    pub(crate) run: fn(&Lab) -> Result<()>,
}

impl Scenario {
    /// Runs the scenario, and prints how long it took.
    pub fn run(&self, lab: &Lab) -> Result<()> {
        let start = Instant::now();
        eprintln!("lab: {}: {}", self.name, self.shows);
        (self.run)(lab).with_context(|| format!("scenario {}", self.name))?;
        eprintln!(
            "lab: {}: passed in {} s",
            self.name,
            start.elapsed().as_secs()
        );
        Ok(())
    }
}
