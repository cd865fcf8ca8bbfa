//! The metadata that a node has, and which history it belongs to.
//!
//! Each takeover begins a new history, whose changes have the same numbers as the last ones of the dead Master.
//! So all files in [`DATA`] belong to one history, a label says which, and they are only replaced together:
//! the new ones are made in [`INCOMING`], one rename makes them count, and [`finish`] moves them in place, also
//! after a power cut.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::changes::{self, Joined};
use super::metadata::{self, ENDED, FETCHED, RUNNING};
use super::rival::Fork;
use super::{DATA, restore, steps, trial};
use crate::host::files;
use crate::host::system::Sysroot;

/// The reign of the history that the founder began.
pub const FIRST: u64 = 1;

/// The name of the label.
const LABEL: &str = "history.json";

/// Where the files of a new history are made.
pub const INCOMING: &str = "/var/lib/mfs/incoming";
/// The same folder once it is complete.
const COMPLETE: &str = "/var/lib/mfs/incoming.complete";
/// The same folder once the old files are set aside.
const CLEARED: &str = "/var/lib/mfs/incoming.cleared";

/// The [`Mark`] at which the metadata server was killed with every change in its log. A power cut may shorten
/// that log, and so takes this file, too.
const KILLED_AT: &str = "/run/cias/metadata-complete.json";

/// How the folders with earlier histories begin; the number of the reign that replaced them follows.
pub(super) const ASIDE: &str = "before-reign-";
/// How many ends of histories a label knows. A former Master that returns later cannot list its lost changes.
const ANCESTORS: usize = 100;

/// The clients' sessions as the metadata server and the metalogger of 1.6.27 keep them.
pub const SESSIONS: [&str; 2] = ["sessions.mfs", "sessions_ml.mfs"];

/// A point in the metadata. Any point of a later history is later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// The reign that began the history.
    pub history: u64,
    /// The number of the next change.
    pub version: u64,
}

/// Which history the files belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The reign that began it.
    pub reign: u64,
    /// Where the histories before it were left, the latest first.
    pub after: Vec<Mark>,
    /// The takeovers without a majority that some node may not know of yet, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<Fork>,
}

impl Label {
    /// This node's label.
    pub fn read(root: &Sysroot) -> Result<Self> {
        Ok(Self::of(root, DATA)?.unwrap_or(Self {
            reign: FIRST,
            ..Self::default()
        }))
    }

    fn of(root: &Sysroot, folder: &str) -> Result<Option<Self>> {
        let path = format!("{folder}/{LABEL}");
        let text = files::edited(&root.path(&path))?;
        text.map(|text| serde_json::from_str(&text).with_context(|| format!("reading {path}")))
            .transpose()
    }

    /// The label of the history that `reign` begins at this `version` of this one.
    #[must_use]
    pub fn followed_by(&self, reign: u64, version: u64) -> Self {
        let left = Mark {
            history: self.reign,
            version,
        };
        let after = std::iter::once(left)
            .chain(self.after.iter().copied())
            .take(ANCESTORS)
            .collect();
        Self {
            reign,
            after,
            forks: self.forks.clone(),
        }
    }

    /// Is `history` this one, or one of those before it?
    pub fn descends_from(&self, history: u64) -> bool {
        self.reign == history || self.after.iter().any(|left| left.history == history)
    }
}

/// What a node has, in short.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Its history.
    pub label: Label,
    /// The version to which it can be restored.
    pub version: u64,
    /// The metadata server of this history ran on this node.
    pub is_origin: bool,
    /// That server ended in order or with a complete log, so that no change is missing.
    pub is_complete: bool,
    /// When its last change was made, in seconds since 1970; 0 if no log has it, or an earlier release tells it.
    #[serde(default)]
    pub changed_at: u64,
}

impl Summary {
    /// How far it reaches.
    pub fn mark(&self) -> Mark {
        Mark {
            history: self.label.reign,
            version: self.version,
        }
    }
}

/// What a node has.
pub struct Holding {
    /// The same in short.
    pub summary: Summary,
    /// The newest whole file of metadata.
    pub base: File,
    /// The name of that file.
    pub base_name: &'static str,
    /// The changes since.
    pub changes: Joined,
    /// The clients' sessions; 3.0 has them in the metadata.
    pub sessions: Vec<u8>,
}

/// The path of the file `name` in [`DATA`].
pub fn path(root: &Sysroot, name: &str) -> PathBuf {
    root.path(&format!("{DATA}/{name}"))
}

/// Reads what this node has; an error says why nothing can be restored from it.
pub fn holding(root: &Sysroot) -> Result<Holding> {
    let whole = [FETCHED, RUNNING, ENDED].into_iter().filter_map(|name| {
        let mut file = File::open(path(root, name)).ok()?;
        let version = restore::whole_version(&mut file)
            .ok()
            .filter(|found| metadata::is_a_base(Some(*found)))?;
        Some((version, name, file))
    });
    let (version, name, base) = whole
        .max_by_key(|(version, ..)| *version)
        .with_context(|| format!("{DATA}: found no whole file of metadata with a change in it"))?;
    let is_origin = [ENDED, RUNNING]
        .iter()
        .any(|name| path(root, name).exists());
    // The last log before the base tells which of its chunks are locked.
    let logs = logs(root, version - 1)?;
    let join = |prefix: &str| {
        let chosen = logs.iter().filter(|(name, _)| name.starts_with(prefix));
        changes::join(chosen.map(|(_, bytes)| &bytes[..]), version)
    };
    // A founder that lost power before the nodes voted went on from its own logs, whatever its metalogger had.
    let changes = join("changelog").or_else(|error| {
        if is_origin {
            join("changelog.")
        } else {
            Err(error)
        }
    })?;
    let sessions = SESSIONS
        .iter()
        .find_map(|name| fs::read(path(root, name)).ok())
        .unwrap_or_default();
    // A file that was restored and never served has the same name, and no log of the server beside it.
    let is_complete = name == ENDED && logs.iter().any(|(name, _)| name.starts_with("changelog."));
    let last_lines = logs
        .iter()
        .filter_map(|(_, bytes)| changes::lines(bytes).next_back());
    let times = last_lines
        .filter(|(number, _)| *number < changes.next)
        .filter_map(|(_, line)| changes::time(line));
    let changed_at = times.max().unwrap_or_default();
    let mut summary = Summary {
        label: Label::read(root)?,
        version: changes.next,
        is_origin,
        is_complete,
        changed_at,
    };
    summary.is_complete |= root.json(KILLED_AT) == Some(summary.mark());
    Ok(Holding {
        summary,
        base,
        base_name: name,
        changes,
        sessions,
    })
}

/// The size in bytes of this node's largest file of metadata.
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

/// Puts those files onto the disk.
pub fn sync(root: &Sysroot) -> Result<()> {
    for name in own_files(root)? {
        let synced = File::open(path(root, &name)).and_then(|file| file.sync_all());
        synced.with_context(|| format!("syncing {DATA}/{name}"))?;
    }
    Ok(())
}

/// Notes that the metadata server has ended, and has logged all that it did.
pub fn note_as_complete(root: &Sysroot) -> Result<()> {
    let mark = Mark {
        history: Label::read(root)?.reign,
        version: reached(root).unwrap_or_default(),
    };
    files::write(&root.path(KILLED_AT), serde_json::to_vec(&mark)?, 0o644)
}

/// The logs that may have changes from the number `from` on, with their names.
fn logs(root: &Sysroot, from: u64) -> Result<Vec<(String, Vec<u8>)>> {
    let mut found = Vec::new();
    for name in metadata::names(root, DATA)? {
        let path = path(root, &name);
        let is_log =
            name.starts_with("changelog") && path.extension().is_some_and(|end| end == "mfs");
        if is_log && last_change(&path).is_none_or(|last| last >= from) {
            found.extend(metadata::found(&name, fs::read(path))?.map(|bytes| (name, bytes)));
        }
    }
    Ok(found)
}

/// The number of the last change in a log, from its last lines alone.
pub(super) fn last_change(path: &Path) -> Option<u64> {
    const TAIL: u64 = 4096;
    let mut file = File::open(path).ok()?;
    let start = file
        .seek(SeekFrom::Start(
            file.metadata().ok()?.len().saturating_sub(TAIL),
        ))
        .ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;
    let first = if start == 0 {
        0
    } else {
        tail.iter().position(|byte| *byte == b'\n')? + 1
    };
    changes::lines(&tail[first..])
        .next_back()
        .map(|(number, _)| number)
}

/// The version that the metadata server of this node has reached; nothing if its current log is empty.
pub fn reached(root: &Sysroot) -> Option<u64> {
    last_change(&path(root, "changelog.0.mfs")).map(|last| last + 1)
}

/// The changes from the number `from` on in the logs whose names begin with `prefix`, each once and in order.
/// There may be holes, because old logs are deleted.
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

/// The changes by users that this node has and the history `new` has not.
pub fn lost(root: &Sysroot, new: &Label) -> Result<Vec<u8>> {
    let own = Label::read(root)?.reign;
    let Some(left) = new.after.iter().find(|left| left.history == own) else {
        return Ok(Vec::new());
    };
    // A metalogger that missed the takeover may have changes of the new history behind those of the old one.
    let log = changes_from(root, left.version, "changelog.")?;
    let lines = changes::lines(&log).map(|(_, line)| line);
    Ok(lines
        .filter(|line| changes::is_by_a_user(line))
        .flatten()
        .copied()
        .collect())
}

/// Makes [`INCOMING`] anew, empty.
pub fn begin(root: &Sysroot) -> Result<PathBuf> {
    let folder = root.path(INCOMING);
    files::remove_folder(&folder)?;
    files::make_folder(&folder, 0o750)?;
    files::set_owner(&folder, steps::account(root)?)?;
    Ok(folder)
}

/// Replaces this node's metadata by the files in [`INCOMING`]. Neither metalogger nor metadata server may run.
pub fn replace(root: &Sysroot, label: &Label) -> Result<()> {
    files::write(
        &root.path(INCOMING).join(LABEL),
        serde_json::to_vec(label)?,
        0o644,
    )?;
    files::rename(&root.path(INCOMING), &root.path(COMPLETE))?;
    finish(root)
}

/// Was a [`replace`] cut short, or is its history still on trial?
pub fn is_unfinished(root: &Sysroot) -> bool {
    root.has(COMPLETE) || root.has(CLEARED) || trial::is_open(root)
}

/// The folder with the files that this `reign` has replaced.
pub fn aside(reign: u64) -> String {
    format!("{DATA}/{ASIDE}{reign}")
}

/// Does what is left of a [`replace`].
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
        files::set_owner(&new, steps::account(root)?)?;
        files::rename(&new, &path(root, &name))?;
    }
    files::remove_folder(&root.path(CLEARED))
}

/// The version that the metalogger of this node has reached.
pub fn logged(root: &Sysroot) -> u64 {
    // What it missed before its start is only in the log that it has fetched.
    let changes = [
        "changelog_ml.0.mfs",
        "changelog_ml.1.mfs",
        "changelog_ml_back.0.mfs",
    ]
    .map(|name| last_change(&path(root, name)).map(|last| last + 1));
    changes
        .into_iter()
        .chain(metadata::version_of(root, metadata::FETCHED))
        .flatten()
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
#[path = "history_tests.rs"]
pub(crate) mod tests;
