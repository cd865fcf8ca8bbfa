//! The files of `/etc/pve` as plain data. Each node keeps a copy, which outlives a damaged
//! database.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use serde::{Deserialize, Serialize};

use crate::json_file::{JsonFile, Lenient};
use crate::pmxcfs;

pub static SAVED_SNAPSHOT_FILE: JsonFile<PmxcfsSnapshot, Lenient> =
    JsonFile::local("/var/lib/cias/etc-pve.json", 0o600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// When the file was written, in Unix time.
    #[serde(rename = "time")]
    pub modified: i64,
    /// The content, as [`files::decode_lossless`] returns it.
    pub text: String,
}

/// All files, by their paths below `/etc/pve`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PmxcfsSnapshot(pub BTreeMap<String, SnapshotFile>);

impl PmxcfsSnapshot {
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
                // Skipped by name: even a `stat` of a synthetic file needs their lock.
                if path.starts_with('.') || path.contains(".tmp.") {
                    continue;
                }

                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    directories.push(path + "/");
                } else if metadata.is_file() {
                    let text = root.read_text(&pmxcfs::path(&path))?;
                    files.insert(
                        path,
                        SnapshotFile {
                            modified: metadata.mtime(),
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
    pub fn last_modified(&self) -> i64 {
        self.0
            .values()
            .map(|file| file.modified)
            .max()
            .unwrap_or_default()
    }

    /// When the saved snapshot last changed.
    pub fn saved_at(root: &Sysroot) -> Option<std::time::SystemTime> {
        root.path(SAVED_SNAPSHOT_FILE.path())
            .metadata()
            .ok()?
            .modified()
            .ok()
    }

    /// Saves the snapshot on this node, unless it has no ledger.
    pub fn save(&self, root: &Sysroot) -> Result<()> {
        if self.has_ledger() {
            SAVED_SNAPSHOT_FILE.write_if_changed(root, self)?;
        }
        Ok(())
    }
}
