//! Chunks that were written under a rival history.
//!
//! `cias promote --alone` forks the history if the unreachable nodes went on. Both sides then give a chunk the
//! same next version, and `MooseFS` would take two different copies for equal. So a node of the losing side keeps
//! its chunkserver out until a person has decided (docs/metadata.md).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::conf::File;
use super::history::{self, Label, Mark};
use super::parse::parse;
use super::{DATA, changes, metadata};
use crate::host::files;
use crate::host::system::Sysroot;

/// While this file exists, the node's chunkserver must not run. It holds a [`Quarantine`].
const QUARANTINE: &str = "/var/lib/cias/rival-chunks.json";

/// For how many seconds an ordinary former Master may have taken writes that its successor did not get.
const LAST_MOMENT: u64 = 5;

/// By how many seconds the clock of a node may differ from the Master's.
const CLOCK_MARGIN: u64 = 60;

/// A takeover by `cias promote --alone`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The term that it began.
    pub term: u64,
    /// Where it left the history before.
    pub left: Mark,
    /// When the last change before that was made, in seconds since 1970; 0 if that is unknown.
    pub time: u64,
    /// The nodes that took no part, and have not been seen with the new history since.
    pub absent: BTreeSet<Ipv4Addr>,
}

impl Fork {
    /// Has a node whose metadata is of this `history` come over to the side of `label`?
    pub fn is_followed_by(&self, label: &Label, history: u64) -> bool {
        history >= self.term && label.descends_from(history)
    }
}

/// Why a chunkserver is kept out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// The term in which this node gave its own history up.
    pub term: u64,
    /// Chunks that were changed from this time on, in seconds since 1970, may be of the rival history.
    pub since: u64,
}

impl Quarantine {
    /// The quarantine that the node at `address` needs before it follows the history `new`.
    pub fn needed(root: &Sysroot, address: Ipv4Addr, new: &Label) -> Result<Option<Self>> {
        let own = Label::read(root)?.reign;
        for fork in &new.forks {
            if !fork.absent.contains(&address)
                || fork.is_followed_by(new, own)
                || own < fork.left.history
            {
                continue;
            }
            if own > fork.left.history || has_written_after(root, fork.left.version)? {
                return Ok(Some(Self {
                    term: new.reign,
                    since: fork.time.saturating_sub(CLOCK_MARGIN),
                }));
            }
        }
        Ok(None)
    }

    /// This node's quarantine, if it has one.
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        let text = files::edited(&root.path(QUARANTINE))?;
        text.map(|text| {
            serde_json::from_str(&text).with_context(|| format!("reading {QUARANTINE}"))
        })
        .transpose()
    }

    /// Begins the quarantine. One that nobody has decided about yet keeps its earlier time.
    pub fn begin(self, root: &Sysroot) -> Result<()> {
        let since = Self::read(root)?.map_or(self.since, |earlier| earlier.since.min(self.since));
        files::write(
            &root.path(QUARANTINE),
            serde_json::to_vec(&Self { since, ..self })?,
            0o644,
        )
    }

    /// Lets the chunkserver start again.
    pub fn end(root: &Sysroot) -> Result<()> {
        files::remove(&root.path(QUARANTINE))?;
        files::sync_folder_of(&root.path(QUARANTINE))
    }

    /// The directory with the rival history's metadata. Only a person deletes it.
    pub fn metadata_directory(self) -> String {
        format!("{DATA}/{}", self.directory_name())
    }

    /// The name of that directory, and of the one on each data disk for the chunks that are set aside.
    pub fn directory_name(self) -> String {
        format!("rival-{}", self.term)
    }

    /// Moves the rival history's metadata out of the directories that are deleted in time.
    pub fn keep_metadata(self, root: &Sysroot) -> Result<()> {
        let aside = history::aside(self.term);
        if root.has(&aside) {
            files::rename(&root.path(&aside), &root.path(&self.metadata_directory()))?;
        }
        Ok(())
    }

    /// The chunks on a data `disk` that may be of the rival history, each as its path below the disk.
    pub fn suspects(self, root: &Sysroot, disk: &str) -> Result<Vec<String>> {
        let mut suspects = Vec::new();
        for directory in (0..=u8::MAX).map(|number| format!("{number:02X}")) {
            for name in metadata::names(root, &format!("{disk}/{directory}"))? {
                let path = format!("{disk}/{directory}/{name}");
                let file = std::fs::symlink_metadata(root.path(&path))
                    .with_context(|| format!("reading {path}"))?;
                if name.starts_with("chunk_")
                    && u64::try_from(file.mtime()).is_ok_and(|at| at >= self.since)
                {
                    suspects.push(format!("{directory}/{name}"));
                }
            }
        }
        Ok(suspects)
    }

    /// Moves the suspect chunks of a `disk` to a directory on it that the chunkserver ignores. Returns their count.
    pub fn set_aside(self, root: &Sysroot, disk: &str) -> Result<usize> {
        // MooseFS 4 would believe this list of its chunks instead of reading the directories.
        files::remove(&root.path(&format!("{disk}/.chunkdb")))?;

        let suspects = self.suspects(root, disk)?;
        let aside = root.path(disk).join(self.directory_name());
        for chunk in &suspects {
            let target = aside.join(chunk);
            files::make_folder(target.parent().context("a chunk has a directory")?, 0o750)?;
            files::rename(&root.path(disk).join(chunk), &target)?;
        }
        Ok(suspects.len())
    }
}

/// Do this node's logs show writes that went on for longer than a last moment, from the change `version` on?
fn has_written_after(root: &Sysroot, version: u64) -> Result<bool> {
    let later = history::changes_from(root, version, "changelog")?;
    let Some((first_number, first_line)) = changes::lines(&later).next() else {
        return Ok(false);
    };
    if first_number > version {
        // The first of them are no longer in any log, so that this history has gone on for hours.
        return Ok(true);
    }

    let begin = changes::time(first_line).unwrap_or_default();
    let mut writes = changes::lines(&later).filter(|(_, line)| changes::changes_a_chunk(line));
    Ok(writes.any(|(_, line)| changes::time(line).is_some_and(|time| time > begin + LAST_MOMENT)))
}

/// The data disks of this node's chunkserver.
pub fn disks(root: &Sysroot) -> Vec<String> {
    let lines = parse(&root.attribute(&File::Disks.path()).unwrap_or_default());
    let paths = lines
        .iter()
        .filter_map(|line| line.trim_start_matches('*').split(' ').next());
    paths
        .filter(|path| path.starts_with('/'))
        .map(str::to_owned)
        .collect()
}

/// Must this node's chunkserver stay out?
pub fn is_kept_out(root: &Sysroot) -> bool {
    root.has(QUARANTINE)
}

/// A sentence about that, if it must.
pub fn kept_out(root: &Sysroot) -> Option<String> {
    let sentence = "its chunkserver is kept out, because it has chunks that were written under a rival history: `cias rival-chunks` on that node shows the choices";
    is_kept_out(root).then(|| sentence.to_owned())
}

#[cfg(test)]
mod tests;
