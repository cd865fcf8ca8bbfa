//! The metadata that a node has, and which history it belongs to.
//!
//! Each takeover begins a new history, whose changes reuse the numbers of the dead Master's last
//! ones. So all files in [`MFS_DATA_DIR`] must belong to one history, which a label names, and they
//! are only ever replaced together: the new files are prepared in [`INCOMING_DIR`], one rename
//! commits them, and [`finish_replacement`] moves them into place, even after a power cut.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_election::master::metadata::MetadataPosition;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Lenient};
use serde::{Deserialize, Serialize};

use super::log_file::last_change_number;
use super::log_index::{ALL_LOGS, IndexedLog, LogIndex, SERVER_LOGS};
use super::merged_log::MergedLog;
use super::metadata::{self, METALOGGER_FILE, RUNNING_FILE, SAVED_FILE};
use super::{MFS_DATA_DIR, account, changelog, restore};

/// The term of the history that the founder began.
pub const FIRST_TERM: u64 = 1;

const LABEL_FILE: &str = "history.json";

/// This file exists while a history is on trial (see [`super::trial`]). It holds the history's
/// term.
pub(super) const TRIAL_MARKER: &str = "history.trial";

/// What [`TRIAL_MARKER`] is renamed to once the new files are gone and the old ones are being moved
/// back.
pub(super) const UNDO_MARKER: &str = "history.undo";

/// Where the files of a new history are prepared.
pub const INCOMING_DIR: &str = "/var/lib/mfs/incoming";
/// What [`INCOMING_DIR`] is renamed to once it is complete.
const INCOMING_COMPLETE_DIR: &str = "/var/lib/mfs/incoming.complete";
/// What [`INCOMING_COMPLETE_DIR`] is renamed to once the old files are set aside.
const INCOMING_CLEARED_DIR: &str = "/var/lib/mfs/incoming.cleared";

/// Holds the [`MetadataPosition`] at which the metadata server was killed with every change in its
/// log. The file is in `/run` because a power cut may truncate that log, and must then invalidate
/// this file too.
static COMPLETE_LOG_MARKER: JsonFile<MetadataPosition, Lenient> =
    JsonFile::local("/run/cias/metadata-complete.json", 0o644);

/// The prefix of the directories with earlier histories. The term that replaced them follows it.
pub(super) const SET_ASIDE_PREFIX: &str = "before-reign-";

/// How many earlier histories a label remembers. A former Master that returns after more takeovers
/// than this cannot list its lost changes.
const MAX_ANCESTORS: usize = 100;

/// The files in which the metadata server and the metalogger of 1.6.27 keep the client sessions.
pub const SESSION_FILES: [&str; 2] = ["sessions.mfs", "sessions_ml.mfs"];

/// A takeover by `cias promote --alone`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryFork {
    /// The term that the takeover began.
    pub term: u64,
    /// Where the takeover branched off the previous history.
    #[serde(rename = "left")]
    pub branch_point: MetadataPosition,
    /// The Unix time of the last change before the fork, or 0 if unknown.
    pub time: u64,
    /// The nodes that took no part, and have not been seen with the new history since.
    pub absent: BTreeSet<Ipv4Addr>,
}

impl HistoryFork {
    /// Whether a node whose metadata is of `history` has joined `label`'s side of this fork.
    pub fn is_followed_by(&self, label: &HistoryLabel, history: u64) -> bool {
        history >= self.term && label.descends_from(history)
    }
}

/// Which history the files belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLabel {
    /// The term that began the history.
    #[serde(rename = "reign")]
    pub term: u64,
    /// Where each earlier history was left, latest first.
    #[serde(rename = "after")]
    pub ancestors: Vec<MetadataPosition>,
    /// The takeovers without a majority that some node may not know of yet, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<HistoryFork>,
}

impl HistoryLabel {
    /// Reads this node's label. Metadata without a label belongs to the first history.
    pub fn read(root: &Sysroot) -> Result<Self> {
        Ok(Self::read_from(root, MFS_DATA_DIR)?.unwrap_or(Self {
            term: FIRST_TERM,
            ..Self::default()
        }))
    }

    fn read_from(root: &Sysroot, directory: &str) -> Result<Option<Self>> {
        let path = format!("{directory}/{LABEL_FILE}");
        let Some(text) = files::read_editable(&root.path(&path))? else {
            return Ok(None);
        };
        let label = serde_json::from_str(&text).with_context(|| format!("reading {path}"))?;
        Ok(Some(label))
    }

    /// The label of the history that `term` begins at `version` of this one.
    #[must_use]
    pub fn followed_by(&self, term: u64, version: u64) -> Self {
        let branch_point = MetadataPosition {
            history: self.term,
            version,
        };
        let ancestors = std::iter::once(branch_point)
            .chain(self.ancestors.iter().copied())
            .take(MAX_ANCESTORS)
            .collect();
        Self {
            term,
            ancestors,
            forks: self.forks.clone(),
        }
    }

    /// Whether `history` is this one or one of its ancestors.
    pub(crate) fn descends_from(&self, history: u64) -> bool {
        self.term == history || self.ancestors.iter().any(|it| it.history == history)
    }
}

/// A summary of the metadata that a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataSummary {
    pub label: HistoryLabel,
    /// The version to which the metadata can be restored.
    pub version: u64,
    /// The metadata server of this history ran on this node.
    pub is_origin: bool,
    /// That server has ended, and its log has every change.
    pub is_complete: bool,
    /// That server saved this version when it stopped. Its log may end earlier, because the process
    /// that writes it is killed first.
    #[serde(default)]
    pub is_final: bool,
    /// The Unix time of the last change; 0 if no log has it, or the sender does not say.
    #[serde(default)]
    pub changed_at: u64,
}

impl MetadataSummary {
    /// The position that the metadata can be restored to.
    pub fn position(&self) -> MetadataPosition {
        MetadataPosition {
            history: self.label.term,
            version: self.version,
        }
    }
}

/// The metadata that a node has.
pub struct LocalMetadata {
    pub summary: MetadataSummary,
    /// The newest complete metadata file.
    pub base: File,
    pub base_name: &'static str,
    /// The changes made after `base`.
    pub changes: MergedLog,
    /// The client sessions of 1.6.27. Later versions keep them in the metadata.
    pub sessions: Vec<u8>,
}

/// The path of the file `name` in [`MFS_DATA_DIR`].
pub fn data_path(root: &Sysroot, name: &str) -> PathBuf {
    root.path(&format!("{MFS_DATA_DIR}/{name}"))
}

/// A complete metadata file that a restore can start from.
pub struct BaseFile {
    pub(crate) version: u64,
    name: &'static str,
    pub file: File,
}

pub fn newest_base_file(root: &Sysroot) -> Option<BaseFile> {
    let usable = [METALOGGER_FILE, RUNNING_FILE, SAVED_FILE]
        .into_iter()
        .filter_map(|name| {
            let mut file = File::open(data_path(root, name)).ok()?;
            let version = restore::complete_file_version(&mut file).ok()?;
            metadata::is_restorable(Some(version)).then_some(BaseFile {
                version,
                name,
                file,
            })
        });
    usable.max_by_key(|base| base.version)
}

/// Reads the metadata that this node has. An error says why nothing can be restored from it.
pub fn read_local_metadata(root: &Sysroot, index: &mut LogIndex) -> Result<LocalMetadata> {
    let base = newest_base_file(root).with_context(|| {
        format!("{MFS_DATA_DIR} has no complete metadata file with a change in it")
    })?;
    let is_origin = is_origin(root);

    let mut logs = index.open_logs(root, ALL_LOGS, base.version)?;
    let changes = match MergedLog::after_base(&logs, base.version) {
        // A founder that lost power before the nodes voted continued from the server's own logs,
        // whatever its metalogger had.
        Err(_) if is_origin => {
            logs.retain(|log| log.name.starts_with(SERVER_LOGS));
            MergedLog::after_base(&logs, base.version)?
        }
        merged => merged?,
    };

    let sessions = SESSION_FILES
        .iter()
        .find_map(|name| fs::read(data_path(root, name)).ok())
        .unwrap_or_default();

    // A file that was restored but never served is also named `metadata.mfs`, but has no server log
    // next to it.
    let server_logs = || logs.iter().filter(|log| log.name.starts_with(SERVER_LOGS));
    let was_served = server_logs().next().is_some();
    let has_current_log = server_logs()
        .any(|log| !matches!(log.last_change, Some((last, _)) if last < base.version - 1));
    let mut summary = MetadataSummary {
        label: HistoryLabel::read(root)?,
        version: changes.next_version,
        is_origin,
        is_complete: base.name == SAVED_FILE && has_current_log,
        is_final: base.name == SAVED_FILE && was_served && base.version == changes.next_version,
        changed_at: last_change_time(&logs, changes.next_version).unwrap_or_default(),
    };
    if COMPLETE_LOG_MARKER.read(root) == Some(summary.position()) {
        summary.is_complete = true;
    }

    Ok(LocalMetadata {
        summary,
        base: base.file,
        base_name: base.name,
        changes,
        sessions,
    })
}

/// Whether the metadata server of this node's history ran on this node.
fn is_origin(root: &Sysroot) -> bool {
    data_path(root, SAVED_FILE).exists() || data_path(root, RUNNING_FILE).exists()
}

/// The time of the latest change below `version` with which one of the `logs` ends.
fn last_change_time(logs: &[IndexedLog], version: u64) -> Option<u64> {
    let ends = logs.iter().filter_map(|log| log.last_change.as_ref());
    let (_, line) = ends.filter(|(number, _)| *number < version).max()?;
    changelog::change_time(line)
}

/// Parses what has been added to the logs, so that a takeover finds little left to parse.
pub fn update_index(root: &Sysroot, index: &mut LogIndex) -> Result<()> {
    if let Some(base) = newest_base_file(root) {
        index.open_logs(root, ALL_LOGS, base.version)?;
    }
    Ok(())
}

/// The changes numbered `first` and higher, up to the first gap, for a copy that follows them.
pub(crate) fn changes_from(root: &Sysroot, index: &mut LogIndex, first: u64) -> Result<MergedLog> {
    // After a power cut the server continues its own logs, whatever its metalogger has.
    let prefix = if is_origin(root) {
        SERVER_LOGS
    } else {
        ALL_LOGS
    };
    MergedLog::after_base(&index.open_logs(root, prefix, first)?, first)
}

/// The size in bytes of this node's largest metadata file.
pub fn base_size(root: &Sysroot) -> u64 {
    let files = [METALOGGER_FILE, RUNNING_FILE, SAVED_FILE]
        .into_iter()
        .filter_map(|name| fs::metadata(data_path(root, name)).ok());
    files.map(|file| file.len()).max().unwrap_or_default()
}

/// The names of the files that belong to this node's history.
pub fn history_files(root: &Sysroot) -> Result<Vec<String>> {
    let mut names = metadata::local_files(root)?;
    names.extend(SESSION_FILES.map(str::to_owned));
    names.push(LABEL_FILE.to_owned());
    names.retain(|name| data_path(root, name).exists());
    Ok(names)
}

/// Flushes the files of this node's history to disk.
pub fn sync_files(root: &Sysroot) -> Result<()> {
    for name in history_files(root)? {
        let synced = File::open(data_path(root, &name)).and_then(|file| files::sync_file(&file));
        synced.with_context(|| format!("syncing {MFS_DATA_DIR}/{name}"))?;
    }
    Ok(())
}

/// Records that the metadata server has exited after logging every change that it made.
pub fn mark_log_complete(root: &Sysroot) -> Result<()> {
    let position = MetadataPosition {
        history: HistoryLabel::read(root)?.term,
        version: server_version(root).unwrap_or_default(),
    };
    COMPLETE_LOG_MARKER.write(root, &position)
}

/// The version that this node's metadata server has reached, or `None` if its current log is empty.
pub fn server_version(root: &Sysroot) -> Option<u64> {
    last_change_number(&data_path(root, "changelog.0.mfs")).map(|last| last + 1)
}

/// Writes the user-visible changes that this node has and the history `new` lacks to `list`, and
/// returns their count.
pub fn list_lost_changes(
    root: &Sysroot,
    index: &mut LogIndex,
    new: &HistoryLabel,
    list: impl Write,
) -> Result<usize> {
    let own_term = HistoryLabel::read(root)?.term;
    let Some(branch_point) = new
        .ancestors
        .iter()
        .find(|branch_point| branch_point.history == own_term)
    else {
        return Ok(0);
    };

    // Use only the server's logs: a metalogger that missed the takeover may have appended changes
    // of the new history to those of the old one.
    let mut logs = index.open_logs(root, ALL_LOGS, branch_point.version)?;
    logs.retain(|log| log.name.starts_with(SERVER_LOGS));
    let mut lines = MergedLog::across_gaps(&logs, branch_point.version)?.lines();
    let probes = super::write_probe::INODES_FILE.read_or_default(root);

    let mut list = BufWriter::new(list);
    let mut count = 0;
    while let Some(line) = lines.next_line()? {
        if changelog::is_user_change(line) && !changelog::is_write_to(line, &probes) {
            list.write_all(line)?;
            count += 1;
        }
    }
    list.flush()?;
    Ok(count)
}

/// Creates an empty [`INCOMING_DIR`], discarding any earlier one.
pub fn create_incoming(root: &Sysroot) -> Result<PathBuf> {
    let incoming = root.path(INCOMING_DIR);
    files::remove_dir_all(&incoming)?;
    files::create_dir(&incoming, 0o750)?;
    files::set_owner(&incoming, account::daemon_account(root)?)?;
    Ok(incoming)
}

/// Replaces this node's metadata by the files in [`INCOMING_DIR`]. Neither metalogger nor metadata
/// server may run.
pub fn replace_with_incoming(root: &Sysroot, label: &HistoryLabel) -> Result<()> {
    files::write(
        &root.path(INCOMING_DIR).join(LABEL_FILE),
        serde_json::to_vec(label)?,
        0o644,
    )?;
    files::rename(&root.path(INCOMING_DIR), &root.path(INCOMING_COMPLETE_DIR))?;
    finish_replacement(root)
}

/// Whether a trial has begun that was neither confirmed nor completely undone.
pub fn is_trial_open(root: &Sysroot) -> bool {
    data_path(root, TRIAL_MARKER).exists() || data_path(root, UNDO_MARKER).exists()
}

/// Whether a [`replace_with_incoming`] was interrupted, or its history is still on trial.
pub fn is_unfinished(root: &Sysroot) -> bool {
    root.exists(INCOMING_COMPLETE_DIR) || root.exists(INCOMING_CLEARED_DIR) || is_trial_open(root)
}

/// The directory with the files that `term` has replaced.
pub fn set_aside_dir(term: u64) -> String {
    format!("{MFS_DATA_DIR}/{SET_ASIDE_PREFIX}{term}")
}

/// Completes a committed [`replace_with_incoming`]. Safe to repeat after an interruption.
pub fn finish_replacement(root: &Sysroot) -> Result<()> {
    if let Some(label) = HistoryLabel::read_from(root, INCOMING_COMPLETE_DIR)? {
        let aside = root.path(&set_aside_dir(label.term));
        files::create_dir(&aside, 0o750)?;
        files::move_all(&history_files(root)?, &root.path(MFS_DATA_DIR), &aside)?;
        files::rename(
            &root.path(INCOMING_COMPLETE_DIR),
            &root.path(INCOMING_CLEARED_DIR),
        )?;
    }

    let incoming = root.path(INCOMING_CLEARED_DIR);
    let names = metadata::list_directory(root, INCOMING_CLEARED_DIR)?;
    for name in &names {
        files::set_owner(&incoming.join(name), account::daemon_account(root)?)?;
    }
    files::move_all(&names, &incoming, &root.path(MFS_DATA_DIR))?;
    files::remove_dir_all(&incoming)
}

/// The version that the metalogger of this node has reached.
pub fn metalogger_version(root: &Sysroot) -> u64 {
    // Changes from before the metalogger's start are only in the log that it has fetched.
    let log_versions = [
        "changelog_ml.0.mfs",
        "changelog_ml.1.mfs",
        "changelog_ml_back.0.mfs",
    ]
    .map(|name| last_change_number(&data_path(root, name)).map(|last| last + 1));
    log_versions
        .into_iter()
        .chain(metadata::file_version(root, metadata::METALOGGER_FILE))
        .flatten()
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
pub mod tests;
