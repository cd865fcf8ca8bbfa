//! The files of `/etc/pve` as plain data. Each node keeps a copy, which outlives a damaged
//! database.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;
use serde::{Deserialize, Serialize};

use crate::pmxcfs;

const SAVED_SNAPSHOT_FILE: &str = "/var/lib/cias/etc-pve.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// When the file was written, in Unix time.
    pub time: i64,
    /// The content, as [`files::decoded`] returns it.
    pub text: String,
}

/// All files, by their paths below `/etc/pve`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot(pub BTreeMap<String, File>);

impl Snapshot {
    /// Reads `/etc/pve`, without the links and dot files that pmxcfs generates.
    pub fn take(root: &Sysroot) -> Result<Self> {
        let mut files = BTreeMap::new();
        let mut directories = vec![String::new()];
        while let Some(directory) = directories.pop() {
            let absolute = pmxcfs::path(&directory);
            for entry in std::fs::read_dir(root.path(&absolute))
                .with_context(|| format!("reading {absolute}"))?
            {
                let entry = entry?;
                let path = format!("{directory}{}", entry.file_name().to_string_lossy());
                if path.starts_with('.') || path.contains(".tmp.") {
                    continue;
                }

                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    directories.push(path + "/");
                } else if metadata.is_file() {
                    let text = root.text(&pmxcfs::path(&path))?;
                    files.insert(
                        path,
                        File {
                            time: metadata.mtime(),
                            text,
                        },
                    );
                }
            }
        }
        Ok(Self(files))
    }

    /// Is this the snapshot of a cluster? A newly created database has no ledger.
    pub fn has_ledger(&self) -> bool {
        self.0
            .keys()
            .any(|path| path.starts_with("priv/cias/ledger/"))
    }

    /// When the newest file was written, in Unix time.
    pub fn time(&self) -> i64 {
        self.0
            .values()
            .map(|file| file.time)
            .max()
            .unwrap_or_default()
    }

    /// The snapshot that this node has saved.
    pub fn kept(root: &Sysroot) -> Option<Self> {
        root.json(SAVED_SNAPSHOT_FILE)
    }

    /// Saves the snapshot on this node, unless it has no ledger.
    pub fn keep(&self, root: &Sysroot) -> Result<()> {
        if self.has_ledger() {
            files::write_if_changed(
                &root.path(SAVED_SNAPSHOT_FILE),
                serde_json::to_vec(self)?,
                0o600,
            )?;
        }
        Ok(())
    }
}
