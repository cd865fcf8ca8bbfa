//! The journal of guests that move to another node: one file for each in `/etc/pve`, so that any
//! Master can continue the move. The location of the guest's configuration shows how far the move
//! has got.

pub mod executor;
#[cfg(test)]
mod executor_tests;
mod guest_sync;
mod hand_over;
pub mod put_back;
mod revert_steps;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs::cias::{MOVES_DIR, TAKEN_DIR};
use serde::{Deserialize, Serialize};

use crate::restore::archive;
use crate::{GuestMove, MoveMethod};

/// The extensions of the scripts that lie next to a container's configuration.
pub(crate) const CONTAINER_SCRIPT_EXTENSIONS: [&str; 6] =
    ["start", "stop", "mount", "umount", "premount", "postumount"];

/// How long after its command a revert may still shut the guest down.
const REVERT_TIMEOUT: Duration = Duration::from_mins(30);

/// A move, and how far it has got.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecord {
    #[serde(flatten)]
    pub planned: GuestMove,
    /// The result, as a line for the mail. `None` while the move is open.
    pub outcome: Option<String>,
    /// The administrator has asked for the move.
    #[serde(default)]
    pub is_requested: bool,
    /// What the administrator should know. A restore is finished once this is `Some`.
    pub notes: Option<Vec<String>>,
    /// A command follows the move, and reports its outcome.
    #[serde(default)]
    pub is_commanded: bool,
    /// The old node has done its part in a command's migration or revert.
    #[serde(default)]
    pub is_handed_over: bool,
    /// What has gone wrong, to follow "guest ID". An open move with a failure is the way back.
    pub failure: Option<String>,
    pub replaced_copy: Option<ReplacedCopy>,
    /// When a revert was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested_at: Option<SystemTime>,
}

/// The guest as it was before a revert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedCopy {
    /// The name under which it is set aside.
    pub name: String,
    pub was_running: bool,
}

/// A file of the journal.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StoredRecord {
    /// The record of a command's move has a key of its own.
    Commanded {
        commanded: MoveRecord,
    },
    Automatic(MoveRecord),
}

impl StoredRecord {
    fn into_record(self) -> MoveRecord {
        match self {
            Self::Commanded { commanded: record } | Self::Automatic(record) => record,
        }
    }
}

/// A line about a guest of `node` for the mail and the log, with the current time.
pub fn timeline_line(id: u32, node: &str, what: &str) -> String {
    let now = humantime::format_rfc3339_millis(SystemTime::now());
    format!("{now} guest {id} of {node} {what}")
}

/// The file that says that `node` may still hold writes to a shared disk of a guest that was taken
/// from it.
fn taken_marker(root: &Sysroot, node: &str, id: u32) -> PathBuf {
    root.path(&format!("{TAKEN_DIR}/{node}.{id}"))
}

fn record_file(id: u32) -> JsonFile<StoredRecord, Strict> {
    JsonFile::shared_at(format!("{MOVES_DIR}/{id}"))
}

/// The last move of a guest, unless its outcome has been reported.
pub fn find(root: &Sysroot, id: u32) -> Result<Option<MoveRecord>> {
    Ok(record_file(id).read(root)?.map(StoredRecord::into_record))
}

pub fn find_open(root: &Sysroot, id: u32) -> Result<Option<MoveRecord>> {
    Ok(find(root, id)?.filter(|record| record.outcome.is_none()))
}

/// Reads the text of one of the journal's files.
pub fn parse(text: &str) -> Result<MoveRecord> {
    Ok(serde_json::from_str::<StoredRecord>(text)?.into_record())
}

/// All moves that have not been reported to the administrator yet, in the order of their guest ids.
pub fn all(root: &Sysroot) -> Result<Vec<MoveRecord>> {
    let names = root.try_list_dir(MOVES_DIR)?;
    let ids: BTreeSet<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
    let mut records = Vec::new();
    for id in ids {
        match find(root, id) {
            // A damaged record must not stop the failover of other guests. Whatever touches its own
            // guest calls `find`, and fails.
            Err(error) if error.is::<serde_json::Error>() => {}
            record => records.extend(record?),
        }
    }
    Ok(records)
}

/// The moves that have no outcome yet.
pub fn open(root: &Sysroot) -> Result<Vec<MoveRecord>> {
    let mut records = all(root)?;
    records.retain(|record| record.outcome.is_none());
    Ok(records)
}

impl MoveRecord {
    /// A move of the Master's, whose outcome is mailed.
    pub fn automatic(planned: GuestMove) -> Self {
        Self {
            planned,
            outcome: None,
            is_requested: false,
            notes: None,
            is_commanded: false,
            is_handed_over: false,
            failure: None,
            replaced_copy: None,
            requested_at: None,
        }
    }

    pub fn commanded(planned: GuestMove) -> Self {
        Self {
            is_requested: true,
            is_commanded: true,
            requested_at: matches!(planned.method, MoveMethod::Revert(_)).then(SystemTime::now),
            ..Self::automatic(planned)
        }
    }

    /// Fails if a revert is so late that nobody expects its shutdown, and the guest may have data
    /// that the administrator has not decided to give up.
    pub(crate) fn require_recent(&self) -> Result<()> {
        let age = self.requested_at.and_then(|time| time.elapsed().ok());
        ensure!(
            age.is_none_or(|age| age <= REVERT_TIMEOUT),
            "its revert was requested more than {} minutes ago, or the nodes' clocks differ: repeat `cias revert` if you still want it",
            REVERT_TIMEOUT.as_secs() / 60
        );
        Ok(())
    }

    /// This record once the guest has reached its new node.
    #[must_use]
    pub(crate) fn arrived(&self, root: &Sysroot) -> Self {
        let GuestMove {
            id,
            from,
            to,
            method,
            stays_off,
            ..
        } = &self.planned;
        let place = format!("{} on {to}", if *stays_off { "is" } else { "runs" });
        if self.failure.is_some() {
            return self.failed(&format!("it {place}"));
        }

        let mut parts = vec![match method {
            MoveMethod::Shared if from == to && !self.is_commanded => {
                format!("stays on {to}, which came back before a restored copy had started")
            }
            MoveMethod::Shared => format!("{place}, with its own disks"),
            MoveMethod::Migrate | MoveMethod::MigrateLive => format!("{place}, migrated"),
            MoveMethod::Revert(_) => format!("{place}, with the disks that were set aside"),
            MoveMethod::Restore(path) => format!(
                "{place}, RESTORED from {}",
                archive::path_with_age(root, path)
            ),
        }];
        if method.is_restore() && from != to {
            parts.push(format!(
                "its later data are on {from}, which keeps them if it comes back"
            ));
        }
        parts.extend(self.notes.iter().flatten().cloned());
        Self {
            outcome: Some(timeline_line(*id, from, &parts.join("; "))),
            ..self.clone()
        }
    }

    /// This record once the move has failed. `what` follows any earlier failure.
    #[must_use]
    pub fn failed(&self, what: &str) -> Self {
        let failure = match &self.failure {
            Some(earlier) => format!("{earlier}; {what}"),
            None => what.to_owned(),
        };
        Self {
            outcome: Some(timeline_line(self.planned.id, &self.planned.from, &failure)),
            failure: Some(failure),
            ..self.clone()
        }
    }

    /// The move back to the old node, after a `failure` on the new one.
    pub(crate) fn reversed(&self, method: MoveMethod, failure: String) -> Self {
        let mut planned = GuestMove {
            method,
            ..self.planned.clone()
        };
        std::mem::swap(&mut planned.from, &mut planned.to);
        Self {
            is_requested: self.is_requested,
            is_commanded: self.is_commanded,
            failure: Some(failure),
            ..Self::automatic(planned)
        }
    }

    /// Where the old node's configuration of the guest is during a restore.
    pub(crate) fn aside_file(&self) -> String {
        config::set_aside_file(self.planned.kind, &self.planned.from, self.planned.id)
    }

    /// The node that has the guest now. The placeholder of an unfinished restore does not count.
    pub fn owner(&self, root: &Sysroot) -> Result<Option<String>> {
        let id = self.planned.id;
        if self.planned.method.is_restore() && config::restore_placeholder(root, id)?.is_some() {
            return Ok(None);
        }
        Ok(config::find_guest(root, id)?.map(|(owner, _)| owner))
    }

    /// Writes this record to the journal, so that it survives a power cut.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        let stored = if self.is_commanded {
            StoredRecord::Commanded {
                commanded: self.clone(),
            }
        } else {
            StoredRecord::Automatic(self.clone())
        };
        record_file(self.planned.id).write(root, &stored)?;
        durability::sync_pmxcfs(root)
    }

    /// Removes this record from the journal, unless another has replaced it.
    pub fn remove(&self, root: &Sysroot) -> Result<()> {
        if find(root, self.planned.id)?.as_ref() == Some(self) {
            record_file(self.planned.id).remove(root)?;
        }
        Ok(())
    }

    /// Takes the guest away from its dead node. Idempotent.
    pub fn take_guest(&self, root: &Sysroot, disks: DiskSharing) -> Result<()> {
        let planned = &self.planned;
        let GuestMove { id, from, to, .. } = planned;
        if disks != DiskSharing::Local {
            cias_platform::pmxcfs::write_shared(&taken_marker(root, from, *id), "")?;
        }
        self.write(root)?;

        if root.try_exists(&planned.old_config())? {
            if planned.method == MoveMethod::Shared {
                reassign(root, planned.kind, *id, from, to)?;
            } else {
                // The restore needs the guest's id to be free.
                rename(root, &planned.old_config(), &self.aside_file())?;
            }
        }
        durability::sync_pmxcfs(root)
    }

    /// Gives a guest that has not run on its new node back to the old one.
    pub fn undo(&self, root: &Sysroot) -> Result<()> {
        let planned = &self.planned;
        let GuestMove { id, from, to, .. } = planned;
        let is_shared = planned.method == MoveMethod::Shared;

        if is_shared && root.try_exists(&planned.new_config())? {
            reassign(root, planned.kind, *id, to, from)?;
        } else if !is_shared && root.try_exists(&self.aside_file())? {
            if root.try_exists(&planned.new_config())? {
                self.withdraw_restored_config(root)?;
            }
            if config::find_guest(root, *id)?.is_none() {
                rename(root, &self.aside_file(), &planned.old_config())?;
            }
        }

        if root.try_exists(&planned.old_config())? {
            files::remove(&taken_marker(root, from, *id))?;
        }
        durability::sync_pmxcfs(root)
    }

    fn withdraw_restored_config(&self, root: &Sysroot) -> Result<()> {
        let GuestMove { id, kind, to, .. } = &self.planned;
        let file = self.planned.new_config();
        // The administrator may have given the free id to a new guest.
        let previous = GuestConfig::read(root, &self.aside_file())?;
        if !archive::is_same_guest(&previous, &GuestConfig::read(root, &file)?) {
            return Ok(());
        }

        if self.planned.is_in_place() {
            return files::remove(&root.path(&file));
        }
        // The new node then sets the restored disks aside, so that they block no later migration.
        rename(root, &file, &config::set_aside_file(*kind, to, *id))
    }
}

fn rename(root: &Sysroot, from: &str, to: &str) -> Result<()> {
    files::rename(&root.path(from), &root.path(to))
}

/// Moves the configuration of a guest to the node `to`, which must be able to reach its disks.
fn reassign(root: &Sysroot, kind: GuestKind, id: u32, from: &str, to: &str) -> Result<()> {
    if kind == GuestKind::OpenVz {
        for extension in CONTAINER_SCRIPT_EXTENSIONS {
            let script = |node| {
                root.path(&kind.config_file(node, id))
                    .with_extension(extension)
            };
            if script(from).try_exists()? {
                files::rename(&script(from), &script(to))?;
            }
        }
    }
    rename(root, &kind.config_file(from, id), &kind.config_file(to, id))
}

/// Cancels the restores of the guests of `node`, which is back, unless their copy is ready to
/// start. Returns the ids of the guests that it gets back.
///
/// pmxcfs allows one configuration for each id. So either this rename or the last step of the
/// restore fails, and the guest never belongs to two nodes.
pub fn cancel_restores(root: &Sysroot, node: &str) -> Result<Vec<u32>> {
    let mut cancelled = Vec::new();
    for record in open(root)? {
        let planned = &record.planned;
        let GuestMove { id, kind, .. } = *planned;
        let is_being_restored = planned.from == node
            && planned.method.is_restore()
            && !planned.is_in_place()
            && root.try_exists(&record.aside_file())?;
        if !is_being_restored || config::find_guest(root, id)?.is_some() {
            continue;
        }

        rename(root, &record.aside_file(), &planned.old_config())?;
        if planned.stays_off {
            record
                .failed(&format!("stays on {node}, which has come back"))
                .write(root)?;
        } else {
            // A node that has rebooted must start the guest, because it did not own it then.
            let restart = GuestMove {
                kind,
                ..GuestMove::new(id, node, node, MoveMethod::Shared)
            };
            MoveRecord::automatic(restart).write(root)?;
        }
        files::remove(&taken_marker(root, node, id))?;
        durability::sync_pmxcfs(root)?;
        cancelled.push(id);
    }
    Ok(cancelled)
}

/// Removes the markers of taken guests for each node that `has_no_old_writes` any more.
pub fn forget_taken(root: &Sysroot, has_no_old_writes: impl Fn(&str) -> bool) -> Result<()> {
    for marker in root.try_list_dir(TAKEN_DIR)? {
        if marker.split('.').next().is_some_and(&has_no_old_writes) {
            files::remove(&root.path(&format!("{TAKEN_DIR}/{marker}")))?;
        }
    }
    Ok(())
}

/// What the Master tells a node whose guests are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestOwnership {
    /// The guests that still belong to the node.
    pub owned: BTreeSet<u32>,
    /// The guests with a shared disk that were taken from the node.
    pub taken: BTreeSet<u32>,
    /// The guests with only local disks that were restored elsewhere. The node shuts its copies
    /// down cleanly.
    #[serde(default)]
    pub superseded: BTreeSet<u32>,
}

impl GuestOwnership {
    pub fn read(root: &Sysroot, node: &str) -> Result<Self> {
        let markers = root.try_list_dir(TAKEN_DIR)?;
        let owned = config::vms_of_node(root, node)?;
        let taken = markers
            .iter()
            .filter_map(|name| name.strip_prefix(node)?.strip_prefix('.')?.parse().ok());
        let taken = taken.filter(|id| !owned.contains(id)).collect();

        let mut superseded = config::set_aside_guests(root, node, GuestKind::Vm)?;
        superseded.retain(|id| {
            let guest = GuestConfig::read(root, &config::set_aside_vm_file(node, *id));
            !owned.contains(id) && guest.is_ok_and(|guest| guest.disk_sharing == DiskSharing::Local)
        });
        Ok(Self {
            owned,
            taken,
            superseded,
        })
    }
}
