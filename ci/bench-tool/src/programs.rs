//! The programs under test and a site for them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;

use crate::loops::run_program;

/// Has the shape of a SHA-512 crypt hash, but belongs to no password.
const PASSWORD_HASH: &str = "$6$salt$aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

#[derive(Clone, Debug)]
pub struct ProgramsUnderTest {
    /// `cias-builder`, as released.
    pub builder: PathBuf,
    /// The static `cias-firstboot`.
    pub node: PathBuf,
    /// A site file made by `cias-builder init`.
    pub site: PathBuf,
}

impl ProgramsUnderTest {
    /// Finds the programs and makes a site below `work`.
    pub fn new(builder: &Path, node: &Path, work: &Path) -> Result<Self> {
        let locate = |path: &Path| {
            path.canonicalize().map_err(|_| {
                ErrorClass::MissingTool.error(format!(
                    "{} is missing; `ci/build released` makes it",
                    path.display()
                ))
            })
        };
        let programs = Self {
            builder: locate(builder)?,
            node: locate(node)?,
            site: work.join("site.toml"),
        };

        files::remove(&programs.site)?;
        let builder = programs.builder.to_string_lossy();
        let site = programs.site.to_string_lossy();
        let init = [
            "init",
            "--out",
            &site,
            "--mail",
            "admin@example.com",
            "--accept-eula",
            "--password-hash",
            PASSWORD_HASH,
        ];
        run_program(&builder, &init).context("making a site file")?;
        Ok(programs)
    }
}
