//! What a scenario is, and what it runs with.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result};
use cias_platform::Platform;

use crate::base::{self, BaseImage, BaseOptions, ImageVariant};
use crate::site::ProgramsUnderTest;

/// What a scenario runs with.
#[derive(Clone)]
pub struct Lab {
    /// Directory for images and consoles of this run.
    pub directory: PathBuf,
    /// The stand-in for the stock image.
    pub base: BaseImage,
    /// How that image was made.
    pub base_options: BaseOptions,
    /// The programs under test.
    pub programs: ProgramsUnderTest,
    /// A tar archive of Proxmox's real programs, which servers in containers get instead of the
    /// stand-ins.
    pub real_programs: Option<PathBuf>,
}

impl Lab {
    /// What the servers run that are installed from this lab's image.
    pub(crate) fn platform(&self) -> Platform {
        match self.base.variant {
            ImageVariant::Pve9 => Platform::Pve9,
            _ => Platform::Pve3,
        }
    }

    /// The same lab with another image, and its stand-ins.
    pub(crate) fn with_image(&self, variant: ImageVariant) -> Result<Self> {
        let base_options = BaseOptions {
            variant,
            ..self.base_options.clone()
        };
        Ok(Self {
            directory: run_directory(&base_options),
            base: ensure_image(&base_options)?,
            base_options,
            real_programs: None,
            ..self.clone()
        })
    }
}

/// Makes the stand-in for a stock image, unless it is cached.
pub fn ensure_image(options: &BaseOptions) -> Result<BaseImage> {
    match options.variant {
        ImageVariant::Pve9 => crate::pve9::ensure(options),
        _ => base::ensure(options),
    }
}

/// The directory for the runs with that image.
pub fn run_directory(options: &BaseOptions) -> PathBuf {
    let runs = options.work.join("run");
    runs.join(options.variant.run_subdirectory())
}

/// One scenario.
#[derive(Clone, Copy)]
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
