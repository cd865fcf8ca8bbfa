//! One build of MooseFS.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::host::output_of;

const PACKAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/storage");

/// A tree with `usr/bin` and `usr/sbin`.
#[derive(Clone)]
pub struct Programs {
    tree: PathBuf,
    _unpacked: Option<Arc<TempDir>>,
}

impl Programs {
    /// `tree` is an absolute path. `/` names the programs that this machine has installed.
    pub fn at(tree: impl Into<PathBuf>) -> Self {
        Self {
            tree: tree.into(),
            _unpacked: None,
        }
    }

    /// The tree that `CIAS_MOOSEFS_TREE` names, or else the newest package in `target/storage`.
    pub fn under_test() -> Result<Self> {
        if let Some(tree) = std::env::var_os("CIAS_MOOSEFS_TREE") {
            return Ok(Self::at(std::path::absolute(tree)?));
        }
        let entries = Path::new(PACKAGES)
            .read_dir()
            .into_iter()
            .flatten()
            .flatten();
        let package = entries
            .filter(|entry| {
                entry
                    .file_name()
                    .to_string_lossy()
                    .starts_with("cias-moosefs_")
            })
            .max_by_key(|entry| entry.metadata().and_then(|file| file.modified()).ok())
            .context(
                "MooseFS is not built: run `cias-builder packages storage --out target/storage`",
            )?;

        let tree = tempfile::tempdir()?;
        output_of(
            Command::new("dpkg-deb")
                .arg("--extract")
                .arg(package.path())
                .arg(tree.path()),
        )?;
        Ok(Self {
            tree: tree.path().to_owned(),
            _unpacked: Some(Arc::new(tree)),
        })
    }

    /// Whether this build can prove a storage key. Stock MooseFS and CIAS 0.5.0 cannot.
    pub fn knows_storage_key(&self) -> Result<bool> {
        let mount = self.find("mfsmount").context("the build has no mfsmount")?;
        Ok(String::from_utf8_lossy(&std::fs::read(mount)?).contains("mfskeyfile"))
    }

    /// The path of the program `name`, if it is part of this build.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        let paths = ["usr/sbin", "usr/bin"].map(|directory| self.tree.join(directory).join(name));
        paths.into_iter().find(|path| path.exists())
    }
}
