//! The files of `/etc/pve` as plain data. Each node keeps a copy, which outlives a damaged database.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::MOUNT;
use crate::host::files;
use crate::host::system::Sysroot;

const KEPT: &str = "/var/lib/cias/etc-pve.json";

/// One file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// When it was written, in seconds since 1970.
    pub time: i64,
    /// Its content, as [`files::decoded`] has it.
    pub text: String,
}

/// All files, by their paths below `/etc/pve`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot(pub BTreeMap<String, File>);

impl Snapshot {
    /// Reads them, without the links and the files with a dot, which pmxcfs makes up.
    pub fn take(root: &Sysroot) -> Result<Self> {
        let mut all = BTreeMap::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            let whole = format!("{MOUNT}/{folder}");
            for entry in
                std::fs::read_dir(root.path(&whole)).with_context(|| format!("reading {whole}"))?
            {
                let entry = entry?;
                let path = format!("{folder}{}", entry.file_name().to_string_lossy());
                if path.starts_with('.') || path.contains(".tmp.") {
                    continue;
                }
                let found = entry.metadata()?;
                if found.is_dir() {
                    folders.push(path + "/");
                } else if found.is_file() {
                    let text = root.text(&format!("{MOUNT}/{path}"))?;
                    all.insert(
                        path,
                        File {
                            time: found.mtime(),
                            text,
                        },
                    );
                }
            }
        }
        Ok(Self(all))
    }

    /// Is it a cluster's? A database that was made anew has no ledger.
    pub fn has_ledger(&self) -> bool {
        self.0
            .keys()
            .any(|path| path.starts_with("priv/cias/ledger/"))
    }

    /// When its last file was written.
    pub fn time(&self) -> i64 {
        self.0
            .values()
            .map(|file| file.time)
            .max()
            .unwrap_or_default()
    }

    /// This node's copy.
    pub fn kept(root: &Sysroot) -> Option<Self> {
        root.json(KEPT)
    }

    /// Makes it this node's copy, if it is a cluster's.
    pub fn keep(&self, root: &Sysroot) -> Result<()> {
        if self.has_ledger() {
            files::write_if_changed(&root.path(KEPT), serde_json::to_vec(self)?, 0o600)?;
        }
        Ok(())
    }
}
