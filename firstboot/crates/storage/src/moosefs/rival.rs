//! Chunks that were written under a rival history.
//!
//! `cias promote --alone` forks the history if the unreachable nodes kept running. Both sides then
//! give a chunk the same next version, and `MooseFS` would treat two different copies as equal. So
//! a node of the losing side keeps its chunkserver stopped until an administrator has decided
//! (docs/dev/metadata.md).

use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Strict};
use serde::{Deserialize, Serialize};

use super::config_file::{ConfigFile, normalized_lines};
pub use super::history::HistoryFork;
use super::history::{self, HistoryLabel};
use super::log_index::{ALL_LOGS, LogIndex};
use super::merged_log::MergedLog;
use super::{MFS_DATA_DIR, changelog, metadata};

/// While this file exists, the node's chunkserver must not run. It holds a [`ChunkQuarantine`].
static QUARANTINE_FILE: JsonFile<ChunkQuarantine, Strict> =
    JsonFile::local("/var/lib/cias/rival-chunks.json", 0o644);

/// For how many seconds an ordinary former Master may have accepted writes that its successor
/// lacks.
const WRITE_GRACE_SECONDS: u64 = 5;

/// By how many seconds the clock of a node may differ from the Master's.
const CLOCK_MARGIN_SECONDS: u64 = 60;

/// Why a chunkserver is kept out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkQuarantine {
    /// The term in which this node gave up its own history.
    pub term: u64,
    /// Chunks changed at or after this Unix time may belong to the rival history.
    pub since: u64,
}

impl ChunkQuarantine {
    /// The quarantine that the node at `address` needs before it follows the history `new`.
    pub fn needed(root: &Sysroot, address: Ipv4Addr, new: &HistoryLabel) -> Result<Option<Self>> {
        let own_term = HistoryLabel::read(root)?.term;
        for fork in &new.forks {
            let missed_the_fork =
                fork.absent.contains(&address) && !fork.is_followed_by(new, own_term);
            let was_already_behind = own_term < fork.branch_point.history;
            if !missed_the_fork || was_already_behind {
                continue;
            }

            let mut rival_since = first_rival_write(root, fork)?;
            if own_term > fork.branch_point.history {
                rival_since.get_or_insert(fork.time);
            }
            if let Some(time) = rival_since {
                return Ok(Some(Self {
                    term: new.term,
                    since: time.min(fork.time).saturating_sub(CLOCK_MARGIN_SECONDS),
                }));
            }
        }
        Ok(None)
    }

    /// This node's quarantine, if it has one.
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        QUARANTINE_FILE.read(root)
    }

    /// Begins the quarantine. If one is still undecided, its earlier start time is kept.
    pub fn begin(self, root: &Sysroot) -> Result<()> {
        let since = Self::read(root)?.map_or(self.since, |earlier| earlier.since.min(self.since));
        QUARANTINE_FILE.write(root, &Self { since, ..self })
    }

    /// Lets the chunkserver start again.
    pub fn end(root: &Sysroot) -> Result<()> {
        QUARANTINE_FILE.remove(root)?;
        files::sync_parent_dir(&root.path(QUARANTINE_FILE.path()))
    }

    /// The directory with the rival history's metadata. Only an administrator deletes it.
    pub fn metadata_directory(self) -> String {
        format!("{MFS_DATA_DIR}/{}", self.directory_name())
    }

    /// The name of that directory, and of the one on each data disk for the chunks that are set
    /// aside.
    pub fn directory_name(self) -> String {
        format!("rival-{}", self.term)
    }

    /// Moves the rival history's metadata out of the set-aside directories, which are pruned over
    /// time.
    pub fn keep_metadata(self, root: &Sysroot) -> Result<()> {
        let aside = history::set_aside_dir(self.term);
        if root.exists(&aside) {
            files::rename(&root.path(&aside), &root.path(&self.metadata_directory()))?;
        }
        Ok(())
    }

    /// The chunks on a data `disk` that may belong to the rival history, as paths relative to the
    /// disk.
    pub fn suspect_chunks(self, root: &Sysroot, disk: &str) -> Result<Vec<String>> {
        let mut suspects = Vec::new();
        for directory in (0..=u8::MAX).map(|number| format!("{number:02X}")) {
            for name in metadata::list_directory(root, &format!("{disk}/{directory}"))? {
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

    /// Moves the suspect chunks of a `disk` to a directory on it that the chunkserver ignores.
    /// Returns their count.
    pub fn set_aside(self, root: &Sysroot, disk: &str) -> Result<usize> {
        // MooseFS 4 would trust this cached list of chunks instead of scanning the directories.
        files::remove(&root.path(&format!("{disk}/.chunkdb")))?;

        let suspects = self.suspect_chunks(root, disk)?;
        let aside = root.path(disk).join(self.directory_name());
        for chunk in &suspects {
            let target = aside.join(chunk);
            files::create_dir(target.parent().context("a chunk has a directory")?, 0o750)?;
            files::rename(&root.path(disk).join(chunk), &target)?;
        }
        Ok(suspects.len())
    }
}

/// The earliest time of the writes after the `fork` that this node's logs show outside the grace
/// period. It lies before the fork if the clock was set back.
///
/// That period begins with the last change that both histories have. On a quiet site, the first
/// change after it may come long after the split, and be the only one.
fn first_rival_write(root: &Sysroot, fork: &HistoryFork) -> Result<Option<u64>> {
    let version = fork.branch_point.version;
    let logs = LogIndex::default().open_logs(root, ALL_LOGS, version)?;
    let later = MergedLog::across_gaps(&logs, version)?;

    // If the first of these changes have been rotated away, this history has gone on for several logs.
    let is_rotated_away = later.first_number().is_some_and(|first| first > version);
    let mut earliest = is_rotated_away.then_some(fork.time);
    let mut lines = later.lines();
    while let Some(line) = lines.next_line()? {
        if changelog::is_chunk_write(line)
            && let Some(time) = changelog::change_time(line)
            && time.abs_diff(fork.time) > WRITE_GRACE_SECONDS
        {
            earliest = Some(earliest.map_or(time, |earliest| earliest.min(time)));
        }
    }
    Ok(earliest)
}

/// The data disks of this node's chunkserver.
pub fn configured_disks(root: &Sysroot) -> Vec<String> {
    let text = root.read_trimmed(&ConfigFile::Disks.path());
    normalized_lines(&text.unwrap_or_default())
        .iter()
        .filter_map(|line| line.trim_start_matches('*').split(' ').next())
        .filter(|path| path.starts_with('/'))
        .map(str::to_owned)
        .collect()
}

/// Whether this node's chunkserver must stay stopped.
pub fn is_quarantined(root: &Sysroot) -> bool {
    root.exists(QUARANTINE_FILE.path())
}

/// A warning for the administrator while the chunkserver is quarantined.
pub fn quarantine_warning(root: &Sysroot) -> Option<String> {
    const WARNING: &str = "its chunkserver is kept out, because it has chunks that were written \
                           under a rival history: `cias rival-chunks` on that node shows the choices";
    is_quarantined(root).then(|| WARNING.to_owned())
}

#[cfg(test)]
mod tests;
