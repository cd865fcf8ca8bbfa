//! What a scenario is, and what it runs with.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use cias_host::runner::{Command, HostRunner, Runner};
use cias_platform::Platform;

use crate::base::{self, BaseImage, BaseOptions, ImageVariant};
use crate::site::ProgramsUnderTest;

/// Where `ci/earlier` puts the programs of the last release.
pub(crate) const EARLIER_RELEASE_DIR: &str = "target/lab/earlier";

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

    /// A lab whose servers are installed by the programs in `directory`, and their version.
    pub(crate) fn of_earlier_release(&self, directory: &Path) -> Result<(Self, String)> {
        let directory = std::path::absolute(directory)?;
        let programs = ProgramsUnderTest {
            builder: directory.join("cias-builder"),
            firstboot: directory.join("cias-firstboot"),
        };
        let command = Command::new(programs.builder.display().to_string()).arg("--version");
        let output = HostRunner::unrestricted().run(&command).with_context(|| {
            let directory = directory.display();
            format!("{directory} has no programs: run `ci/earlier`")
        })?;
        let version = output.stdout.split_whitespace().nth(1);
        let version = version.context("the builder names no version")?;

        let earlier = Self {
            directory: self.directory.join(format!("release-{version}")),
            programs,
            ..self.clone()
        };
        Ok((earlier, version.to_owned()))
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
