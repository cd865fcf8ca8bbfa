//! What a scenario is, and what it runs with.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::base::{BaseImage, ImageVariant};
use crate::site::ProgramsUnderTest;

/// What a scenario runs with.
pub struct Lab {
    /// Directory for images and consoles of this run.
    pub directory: PathBuf,
    /// The stand-in for the stock image.
    pub base: BaseImage,
    /// The programs under test.
    pub programs: ProgramsUnderTest,
    /// Limit on each server's processor time in a cluster, in percent of one processor; `None` is
    /// no limit.
    pub cpu_percent: Option<u8>,
    /// A program that servers in containers run instead of the packaged one, such as a debug build.
    pub unpacked: Option<PathBuf>,
}

/// One scenario.
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// What the scenario shows, in a sentence.
    pub description: &'static str,
    /// The image that the scenario needs.
    pub image: ImageVariant,
    /// The steps and checks. [`Scenario::run`] adds the log lines.
    pub(crate) run: fn(&Lab) -> Result<()>,
}

impl Scenario {
    /// Runs the scenario, and prints how long it took.
    pub fn run(&self, lab: &Lab) -> Result<()> {
        let start = Instant::now();
        eprintln!("lab: {}: {}", self.name, self.description);
        (self.run)(lab).with_context(|| format!("scenario {}", self.name))?;
        eprintln!(
            "lab: {}: passed in {} s",
            self.name,
            start.elapsed().as_secs()
        );
        Ok(())
    }
}
