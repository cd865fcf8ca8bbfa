//! The metadata that a node has, and which history it belongs to.
//!
//! Each takeover begins a new history, whose changes reuse the numbers of the dead Master's last
//! ones. So all files in [`DATA`] must belong to one history, which a label names, and they are
//! only ever replaced together: the new files are prepared in [`INCOMING`], one rename commits
//! them, and [`finish`] moves them into place, even after a power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::changes::{self, Joined};
use super::metadata::{self, ENDED, FETCHED, RUNNING};
use super::{DATA, account, restore};
use crate::host::files;
use crate::host::system::Sysroot;

pub use cias_election::master::metadata::Mark; // shim

/// The term of the history that the founder began.
pub const FIRST: u64 = 1;

const LABEL: &str = "history.json";

/// This file exists while a history is on trial (see [`super::trial`]). It holds the history's
/// term.
pub(super) const ON_TRIAL: &str = "history.trial";

/// What [`ON_TRIAL`] is renamed to once the new files are gone and the old ones are being moved
/// back.
pub(super) const UNDOING: &str = "history.undo";

/// Where the files of a new history are prepared.
pub const INCOMING: &str = "/var/lib/mfs/incoming";
/// What [`INCOMING`] is renamed to once it is complete.
const COMPLETE: &str = "/var/lib/mfs/incoming.complete";
/// What [`COMPLETE`] is renamed to once the old files are set aside.
const CLEARED: &str = "/var/lib/mfs/incoming.cleared";

/// Holds the [`Mark`] at which the metadata server was killed with every change in its log. The
/// file is in `/run` because a power cut may truncate that log, and must then invalidate this file
/// too.
const KILLED_AT: &str = "/run/cias/metadata-complete.json";

/// The prefix of the directories with earlier histories. The term that replaced them follows it.
pub(super) const ASIDE: &str = "before-reign-";

/// How many earlier histories a label remembers. A former Master that returns after more takeovers
/// than this cannot list its lost changes.
const ANCESTORS: usize = 100;

/// The files in which the metadata server and the metalogger of 1.6.27 keep the client sessions.
pub const SESSIONS: [&str; 2] = ["sessions.mfs", "sessions_ml.mfs"];

/// A takeover by `cias promote --alone`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The term that the takeover began.
    pub term: u64,
    /// Where the takeover branched off the previous history.
    pub left: Mark,
    /// The Unix time of the last change before the fork, or 0 if unknown.
    pub time: u64,
    /// The nodes that took no part, and have not been seen with the new history since.
    pub absent: BTreeSet<Ipv4Addr>,
}

impl Fork {
    /// Whether a node whose metadata is of `history` has joined `label`'s side of this fork.
    pub fn is_followed_by(&self, label: &Label, history: u64) -> bool {
        history >= self.term && label.descends_from(history)
    }
}

/// Which history the files belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The term that began the history.
    pub reign: u64,
    /// Where each earlier history was left, latest first.
    pub after: Vec<Mark>,
    /// The takeovers without a majority that some node may not know of yet, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<Fork>,
}

impl Label {
    /// Reads this node's label. Metadata without a label belongs to the first history.
    pub fn read(root: &Sysroot) -> Result<Self> {
        Ok(Self::of(root, DATA)?.unwrap_or(Self {
            reign: FIRST,
            ..Self::default()
        }))
    }

    fn of(root: &Sysroot, directory: &str) -> Result<Option<Self>> {
        let path = format!("{directory}/{LABEL}");
        let Some(text) = files::edited(&root.path(&path))? else {
            return Ok(None);
        };
        let label = serde_json::from_str(&text).with_context(|| format!("reading {path}"))?;
        Ok(Some(label))
    }

    /// The label of the history that `term` begins at `version` of this one.
    #[must_use]
    pub fn followed_by(&self, term: u64, version: u64) -> Self {
        let left = Mark {
            history: self.reign,
            version,
        };
        let after = std::iter::once(left)
            .chain(self.after.iter().copied())
            .take(ANCESTORS)
            .collect();
        Self {
            reign: term,
            after,
            forks: self.forks.clone(),
        }
    }

    /// Whether `history` is this one or one of its ancestors.
    pub fn descends_from(&self, history: u64) -> bool {
        self.reign == history || self.after.iter().any(|left| left.history == history)
    }
}

/// A summary of the metadata that a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub label: Label,
    /// The version to which the metadata can be restored.
    pub version: u64,
    /// The metadata server of this history ran on this node.
    pub is_origin: bool,
    /// That server stopped cleanly or left a complete log, so no change is missing.
    pub is_complete: bool,
    /// The Unix time of the last change; 0 if no log has it, or if an earlier release sent this.
    #[serde(default)]
    pub changed_at: u64,
}

impl Summary {
    /// The position that the metadata can be restored to.
    pub fn mark(&self) -> Mark {
        Mark {
            history: self.label.reign,
            version: self.version,
        }
    }
}

/// The metadata that a node has.
pub struct Holding {
    pub summary: Summary,
    /// The newest complete metadata file.
    pub base: File,
    pub base_name: &'static str,
    /// The changes made after `base`.
    pub changes: Joined,
    /// The client sessions of 1.6.27. Later versions keep them in the metadata.
    pub sessions: Vec<u8>,
}

/// The path of the file `name` in [`DATA`].
pub fn path(root: &Sysroot, name: &str) -> PathBuf {
    root.path(&format!("{DATA}/{name}"))
}

/// A complete metadata file that a restore can start from.
struct BaseFile {
    version: u64,
    name: &'static str,
    file: File,
}

fn newest_base_file(root: &Sysroot) -> Option<BaseFile> {
    let usable = [FETCHED, RUNNING, ENDED].into_iter().filter_map(|name| {
        let mut file = File::open(path(root, name)).ok()?;
        let version = restore::whole_version(&mut file).ok()?;
        metadata::is_a_base(Some(version)).then_some(BaseFile {
            version,
            name,
            file,
        })
    });
    usable.max_by_key(|base| base.version)
}

/// Reads the metadata that this node has. An error says why nothing can be restored from it.
pub fn holding(root: &Sysroot) -> Result<Holding> {
    let base = newest_base_file(root)
        .with_context(|| format!("{DATA}: found no whole file of metadata with a change in it"))?;
    let is_origin = path(root, ENDED).exists() || path(root, RUNNING).exists();

    // The last log before the base tells which of its chunks are locked.
    let logs = logs(root, base.version - 1)?;
    let merge_logs_named = |prefix: &str| {
        let chosen = logs.iter().filter(|(name, _)| name.starts_with(prefix));
        changes::join(chosen.map(|(_, bytes)| &bytes[..]), base.version)
    };
    let changes = match merge_logs_named("changelog") {
        // A founder that lost power before the nodes voted continued from the server's own logs,
        // whatever its metalogger had.
        Err(_) if is_origin => merge_logs_named("changelog.")?,
        merged => merged?,
    };

    let sessions = SESSIONS
        .iter()
        .find_map(|name| fs::read(path(root, name)).ok())
        .unwrap_or_default();

    // A file that was restored but never served is also named `metadata.mfs`, but has no server log
    // next to it.
    let has_server_log = logs.iter().any(|(name, _)| name.starts_with("changelog."));
    let mut summary = Summary {
        label: Label::read(root)?,
        version: changes.next,
        is_origin,
        is_complete: base.name == ENDED && has_server_log,
        changed_at: last_change_time(&logs, changes.next).unwrap_or_default(),
    };
    if root.json(KILLED_AT) == Some(summary.mark()) {
        summary.is_complete = true;
    }

    Ok(Holding {
        summary,
        base: base.file,
        base_name: base.name,
        changes,
        sessions,
    })
}

/// The time of the latest change below `version` with which one of the `logs` ends.
fn last_change_time(logs: &[(String, Vec<u8>)], version: u64) -> Option<u64> {
    logs.iter()
        .filter_map(|(_, bytes)| changes::lines(bytes).next_back())
        .filter(|(number, _)| *number < version)
        .filter_map(|(_, line)| changes::time(line))
        .max()
}

/// The size in bytes of this node's largest metadata file.
pub fn base_size(root: &Sysroot) -> u64 {
    let files = [FETCHED, RUNNING, ENDED]
        .into_iter()
        .filter_map(|name| fs::metadata(path(root, name)).ok());
    files.map(|file| file.len()).max().unwrap_or_default()
}

/// The names of the files that belong to this node's history.
pub(super) fn own_files(root: &Sysroot) -> Result<Vec<String>> {
    let names = metadata::names(root, DATA)?;
    let known = metadata::known(names.iter().map(String::as_str));
    let all = known.into_iter().chain(SESSIONS).chain([LABEL]);
    Ok(all
        .filter(|name| path(root, name).exists())
        .map(str::to_owned)
        .collect())
}

/// Flushes the files of this node's history to disk.
pub fn sync(root: &Sysroot) -> Result<()> {
    for name in own_files(root)? {
        let synced = File::open(path(root, &name)).and_then(|file| file.sync_all());
        synced.with_context(|| format!("syncing {DATA}/{name}"))?;
    }
    Ok(())
}

/// Records that the metadata server has exited after logging every change that it made.
pub fn note_as_complete(root: &Sysroot) -> Result<()> {
    let mark = Mark {
        history: Label::read(root)?.reign,
        version: reached(root).unwrap_or_default(),
    };
    files::write(&root.path(KILLED_AT), serde_json::to_vec(&mark)?, 0o644)
}

/// The names and contents of the logs that may have changes numbered `from` or higher.
fn logs(root: &Sysroot, from: u64) -> Result<Vec<(String, Vec<u8>)>> {
    let mut logs = Vec::new();
    for name in metadata::names(root, DATA)? {
        let path = path(root, &name);
        let is_log =
            name.starts_with("changelog") && path.extension().is_some_and(|end| end == "mfs");
        let may_be_relevant = is_log && last_change(&path).is_none_or(|last| last >= from);
        if may_be_relevant && let Some(bytes) = metadata::found(&name, fs::read(path))? {
            logs.push((name, bytes));
        }
    }
    Ok(logs)
}

/// The number of the last change in a log. Reads only the end of the file.
pub(super) fn last_change(path: &Path) -> Option<u64> {
    const TAIL_BYTES: u64 = 4096;

    let mut file = File::open(path).ok()?;
    let start = file.metadata().ok()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start)).ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;

    // The tail may begin in the middle of a line.
    let first_line = if start == 0 {
        0
    } else {
        tail.iter().position(|byte| *byte == b'\n')? + 1
    };
    let (number, _) = changes::lines(&tail[first_line..]).next_back()?;
    Some(number)
}

/// The version that this node's metadata server has reached, or `None` if its current log is empty.
pub fn reached(root: &Sysroot) -> Option<u64> {
    last_change(&path(root, "changelog.0.mfs")).map(|last| last + 1)
}

/// The changes numbered `from` or higher in the logs whose names begin with `prefix`, in order and
/// without duplicates. There may be gaps, because old logs are deleted.
pub(super) fn changes_from(root: &Sysroot, from: u64, prefix: &str) -> Result<Vec<u8>> {
    let logs = logs(root, from)?;
    let chosen = logs.iter().filter(|(name, _)| name.starts_with(prefix));

    let mut lines = BTreeMap::new();
    for (number, line) in chosen
        .flat_map(|(_, bytes)| changes::lines(bytes))
        .filter(|(number, _)| *number >= from)
    {
        lines.entry(number).or_insert(line);
    }
    Ok(lines.into_values().flatten().copied().collect())
}

/// The user-visible changes that this node has and the history `new` lacks.
pub fn lost(root: &Sysroot, new: &Label) -> Result<Vec<u8>> {
    let own_term = Label::read(root)?.reign;
    let Some(branch_point) = new
        .after
        .iter()
        .find(|branch_point| branch_point.history == own_term)
    else {
        return Ok(Vec::new());
    };

    // Read only the server's logs: a metalogger that missed the takeover may have appended changes
    // of the new history to those of the old one.
    let log = changes_from(root, branch_point.version, "changelog.")?;
    let lines = changes::lines(&log).map(|(_, line)| line);
    Ok(lines
        .filter(|line| changes::is_by_a_user(line))
        .flatten()
        .copied()
        .collect())
}

/// Creates an empty [`INCOMING`], discarding any earlier one.
pub fn begin(root: &Sysroot) -> Result<PathBuf> {
    let incoming = root.path(INCOMING);
    files::remove_folder(&incoming)?;
    files::make_folder(&incoming, 0o750)?;
    files::set_owner(&incoming, account::account(root)?)?;
    Ok(incoming)
}

/// Replaces this node's metadata by the files in [`INCOMING`]. Neither metalogger nor metadata
/// server may run.
pub fn replace(root: &Sysroot, label: &Label) -> Result<()> {
    files::write(
        &root.path(INCOMING).join(LABEL),
        serde_json::to_vec(label)?,
        0o644,
    )?;
    files::rename(&root.path(INCOMING), &root.path(COMPLETE))?;
    finish(root)
}

/// Whether a trial has begun that was neither confirmed nor completely undone.
pub fn is_open(root: &Sysroot) -> bool {
    path(root, ON_TRIAL).exists() || path(root, UNDOING).exists()
}

/// Whether a [`replace`] was interrupted, or its history is still on trial.
pub fn is_unfinished(root: &Sysroot) -> bool {
    root.has(COMPLETE) || root.has(CLEARED) || is_open(root)
}

/// The directory with the files that `term` has replaced.
pub fn aside(term: u64) -> String {
    format!("{DATA}/{ASIDE}{term}")
}

/// Completes a committed [`replace`]. Safe to repeat after an interruption.
pub fn finish(root: &Sysroot) -> Result<()> {
    if let Some(label) = Label::of(root, COMPLETE)? {
        let aside = root.path(&aside(label.reign));
        files::make_folder(&aside, 0o750)?;
        for name in own_files(root)? {
            files::rename(&path(root, &name), &aside.join(&name))?;
        }
        files::rename(&root.path(COMPLETE), &root.path(CLEARED))?;
    }

    for name in metadata::names(root, CLEARED)? {
        let new = root.path(CLEARED).join(&name);
        files::set_owner(&new, account::account(root)?)?;
        files::rename(&new, &path(root, &name))?;
    }
    files::remove_folder(&root.path(CLEARED))
}

/// The version that the metalogger of this node has reached.
pub fn logged(root: &Sysroot) -> u64 {
    // Changes from before the metalogger's start are only in the log that it has fetched.
    let log_versions = [
        "changelog_ml.0.mfs",
        "changelog_ml.1.mfs",
        "changelog_ml_back.0.mfs",
    ]
    .map(|name| last_change(&path(root, name)).map(|last| last + 1));
    log_versions
        .into_iter()
        .chain(metadata::version_of(root, metadata::FETCHED))
        .flatten()
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
#[path = "history_tests.rs"]
pub(crate) mod tests;
