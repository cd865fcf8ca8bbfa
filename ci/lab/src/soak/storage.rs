//! Which `MooseFS` and keepalived the nodes of a soak run, and the commands that differ between the
//! versions.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_firstboot::services::moosefs::dialect::{Dialect, V1_6, V4};
use cias_host::runner::{Command, HostRunner, Runner};

use crate::base::write_file;

/// Where the programs come from.
pub(crate) enum StoragePrograms {
    /// The packages that the builder ships, unpacked in this directory.
    Shipped(PathBuf),
    /// This machine's own packages: `MooseFS` 3.0 on Debian 12.
    Host,
    /// The programs of `MooseFS` 1.6.27 in this directory, with this machine's keepalived.
    Old(PathBuf),
}

impl StoragePrograms {
    /// Puts the programs into the directory of a node, which begins as a copy of this machine's
    /// files.
    pub(crate) fn install(&self, node: &Path) -> Result<()> {
        // A node has no /usr/bin of its own, and /usr/sbin comes first in its PATH.
        let programs = node.join("usr/sbin");
        match self {
            Self::Host => Ok(()),
            Self::Old(directory) => {
                copy_contents(directory, &programs)?;
                list_packages(node, &V1_6, "1.6.27")
            }
            Self::Shipped(tree) => {
                copy_contents(&tree.join("usr/sbin"), &programs)?;
                copy_contents(&tree.join("usr/bin"), &programs)?;
                copy_contents(&tree.join("etc/init.d"), &node.join("etc/init.d"))?;
                use_host_python(&programs.join("mfscgiserv"))?;
                list_packages(node, &V4, "4.57.5")
            }
        }
    }
}

fn copy_contents(from: &Path, to: &Path) -> Result<()> {
    let paths = [&from.join("."), to].map(|path| path.display().to_string());
    HostRunner::unrestricted().run(
        &Command::new("cp")
            .args(["-a", "--remove-destination"])
            .args(paths),
    )?;
    Ok(())
}

/// The shipped script names an interpreter below /usr/lib, where a node sees only this machine's
/// files.
fn use_host_python(script: &Path) -> Result<()> {
    let text = fs::read_to_string(script)?;
    let body = text.split_once('\n').map_or("", |(_, body)| body);
    Ok(fs::write(script, format!("#!/usr/bin/python3\n{body}"))?)
}

/// Replaces the node's package database by one that lists only this `MooseFS`.
fn list_packages(node: &Path, dialect: &dyn Dialect, version: &str) -> Result<()> {
    let paragraph =
        |name| format!("Package: {name}\nStatus: install ok installed\nVersion: {version}\n\n");
    let paragraphs: Vec<String> = dialect.packages().iter().map(paragraph).collect();
    write_file(node, "/var/lib/dpkg/status", 0o644, paragraphs.concat())
}
