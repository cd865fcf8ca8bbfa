//! The journal of guests that move to another node: one file for each in `/etc/pve`, so that any
//! Master can continue the move. The location of the guest's configuration shows how far the move
//! has got.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::{GuestKind, config};
use cias_platform::pmxcfs::cias::{MOVES_DIR, TAKEN_DIR};
use serde::{Deserialize, Serialize};

/// The extensions of the scripts that lie next to a container's configuration.
const CONTAINER_SCRIPT_EXTENSIONS: [&str; 6] =
    ["start", "stop", "mount", "umount", "premount", "postumount"];

/// How a guest gets to its new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MoveMethod {
    /// The guest's disks are on shared storage, so only its configuration moves.
    Shared,
    /// The guest is restored from this archive.
    Restore(String),
    /// The old node is alive, shuts the guest down and migrates it.
    Migrate,
}

/// One guest's move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuestMove {
    pub(crate) id: u32,
    /// The name of the old node.
    pub(crate) from: String,
    /// The name of the new node.
    pub(crate) to: String,
    #[serde(rename = "way")]
    pub(crate) method: MoveMethod,
    /// The result, as a line for the mail. `None` while the move is open.
    pub(crate) outcome: Option<String>,
    /// Earlier versions move only VMs, and do not write this field.
    #[serde(default = "vm")]
    pub(crate) kind: GuestKind,
    /// The administrator has declared the old node dead.
    #[serde(default)]
    pub(crate) is_requested: bool,
    /// What a finished restore has to tell the administrator; `None` until then.
    #[serde(default)]
    pub(crate) notes: Option<Vec<String>>,
}

const fn vm() -> GuestKind {
    GuestKind::Vm
}

/// A line about a guest of `node` for the mail and the log, with the current time.
pub(crate) fn timeline_line(id: u32, node: &str, what: &str) -> String {
    let now = humantime::format_rfc3339_millis(SystemTime::now());
    format!("{now} guest {id} of {node} {what}")
}

/// The file that says that `node` may still hold writes to a shared disk of a guest that was taken
/// from it.
fn taken_marker(root: &Sysroot, node: &str, id: u32) -> PathBuf {
    root.path(&format!("{TAKEN_DIR}/{node}.{id}"))
}

/// All moves that have not been reported to the administrator yet, in the order of their guest ids.
pub(crate) fn all(root: &Sysroot) -> Vec<GuestMove> {
    let ids: BTreeSet<u32> = root
        .list_dir(MOVES_DIR)
        .iter()
        .filter_map(|name| name.parse().ok())
        .collect();
    ids.iter()
        .filter_map(|id| root.read_json(&format!("{MOVES_DIR}/{id}")))
        .collect()
}

/// The moves that have no outcome yet.
pub(crate) fn open(root: &Sysroot) -> Vec<GuestMove> {
    all(root)
        .into_iter()
        .filter(|guest_move| guest_move.outcome.is_none())
        .collect()
}

impl GuestMove {
    /// An automatic move of a VM.
    pub(crate) fn new(id: u32, from: &str, to: &str, method: MoveMethod) -> Self {
        Self {
            id,
            from: from.to_owned(),
            to: to.to_owned(),
            method,
            outcome: None,
            kind: vm(),
            is_requested: false,
            notes: None,
        }
    }

    /// A copy of this move with an outcome.
    #[must_use]
    pub(crate) fn with_outcome(&self, outcome: &str) -> Self {
        Self {
            outcome: Some(timeline_line(self.id, &self.from, outcome)),
            ..self.clone()
        }
    }

    /// Writes this move to the journal.
    pub(crate) fn write(&self, root: &Sysroot) -> Result<()> {
        cias_platform::pmxcfs::write_shared(
            &root.path(&format!("{MOVES_DIR}/{}", self.id)),
            serde_json::to_vec(self)?,
        )
    }

    /// Removes this move from the journal.
    pub(crate) fn remove(&self, root: &Sysroot) -> Result<()> {
        files::remove(&root.path(&format!("{MOVES_DIR}/{}", self.id)))
    }

    /// Takes the guest away from its dead node. Idempotent.
    pub(crate) fn take_guest(&self, root: &Sysroot, disks: DiskSharing) -> Result<()> {
        let Self {
            id, kind, from, to, ..
        } = self;
        if disks != DiskSharing::Local {
            cias_platform::pmxcfs::write_shared(&taken_marker(root, from, *id), "")?;
        }
        self.write(root)?;

        let old_config = kind.config_file(from, *id);
        if root.exists(&old_config) {
            if self.method == MoveMethod::Shared {
                reassign(root, *kind, *id, from, to)?;
            } else {
                // The restore needs the guest's id to be free.
                files::rename(
                    &root.path(&old_config),
                    &root.path(&config::set_aside_file(*kind, from, *id)),
                )?;
            }
        }
        durability::sync_pmxcfs(root)
    }

    /// Gives a guest that has not run on its new node back to the old one.
    pub(crate) fn undo(&self, root: &Sysroot) -> Result<()> {
        let Self {
            id, kind, from, to, ..
        } = self;
        let new_config = kind.config_file(to, *id);
        let old_config = config::set_aside_file(*kind, from, *id);

        if self.method == MoveMethod::Shared && root.exists(&new_config) {
            reassign(root, *kind, *id, to, from)?;
        } else if self.method != MoveMethod::Shared && root.exists(&old_config) {
            // The new node then sets the restored disks aside, so that they block no later
            // migration.
            if root.exists(&new_config) {
                files::rename(
                    &root.path(&new_config),
                    &root.path(&config::set_aside_file(*kind, to, *id)),
                )?;
            }
            if config::find_guest(root, *id).is_none() {
                files::rename(
                    &root.path(&old_config),
                    &root.path(&kind.config_file(from, *id)),
                )?;
            }
        }

        if root.exists(&kind.config_file(from, *id)) {
            files::remove(&taken_marker(root, from, *id))?;
        }
        durability::sync_pmxcfs(root)
    }
}

/// The file that exists while `cias remove` restores a guest of `node`, which it does without a
/// [`GuestMove`].
pub(crate) fn adoption_marker(kind: GuestKind, node: &str, id: u32) -> String {
    format!("{}.adopting", kind.config_file(node, id))
}

/// Moves the configuration of a guest to the node `to`, which must be able to reach its disks.
pub(crate) fn reassign(
    root: &Sysroot,
    kind: GuestKind,
    id: u32,
    from: &str,
    to: &str,
) -> Result<()> {
    if kind == GuestKind::OpenVz {
        for extension in CONTAINER_SCRIPT_EXTENSIONS {
            let script = |node| {
                root.path(&kind.config_file(node, id))
                    .with_extension(extension)
            };
            if script(from).exists() {
                files::rename(&script(from), &script(to))?;
            }
        }
    }
    files::rename(
        &root.path(&kind.config_file(from, id)),
        &root.path(&kind.config_file(to, id)),
    )
}

/// Cancels the restores of the guests of `node`, which is back, unless their copy is ready to
/// start. Returns the ids of the guests that it gets back.
///
/// pmxcfs allows one configuration for each id. So either this rename or the last step of the
/// restore fails, and the guest never belongs to two nodes.
pub(crate) fn cancel_restores(root: &Sysroot, node: &str) -> Result<Vec<u32>> {
    let mut cancelled = Vec::new();
    for guest_move in open(root) {
        let aside = config::set_aside_file(guest_move.kind, node, guest_move.id);
        let is_being_restored = guest_move.from == node
            && matches!(guest_move.method, MoveMethod::Restore(_))
            && root.exists(&aside);
        if !is_being_restored || config::find_guest(root, guest_move.id).is_some() {
            continue;
        }

        files::rename(
            &root.path(&aside),
            &root.path(&guest_move.kind.config_file(node, guest_move.id)),
        )?;
        // A node that has rebooted must start the guest, because it did not own it when it booted.
        GuestMove {
            kind: guest_move.kind,
            ..GuestMove::new(guest_move.id, node, node, MoveMethod::Shared)
        }
        .write(root)?;
        files::remove(&taken_marker(root, node, guest_move.id))?;
        durability::sync_pmxcfs(root)?;
        cancelled.push(guest_move.id);
    }
    Ok(cancelled)
}

/// Removes the markers of taken guests for each node that `has_no_old_writes` any more.
pub(crate) fn forget_taken(root: &Sysroot, has_no_old_writes: impl Fn(&str) -> bool) -> Result<()> {
    for marker in root.list_dir(TAKEN_DIR) {
        if marker.split('.').next().is_some_and(&has_no_old_writes) {
            files::remove(&root.path(&format!("{TAKEN_DIR}/{marker}")))?;
        }
    }
    Ok(())
}

/// What the Master tells a node whose guests are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuestOwnership {
    /// The guests that still belong to the node.
    pub(crate) owned: BTreeSet<u32>,
    /// The guests with a shared disk that were taken from the node.
    pub(crate) taken: BTreeSet<u32>,
    /// The guests with only local disks that were restored elsewhere. The node shuts its copies
    /// down cleanly.
    #[serde(default)]
    pub(crate) superseded: BTreeSet<u32>,
}

impl GuestOwnership {
    pub(crate) fn read(root: &Sysroot, node: &str) -> Result<Self> {
        let markers = root.list_dir(TAKEN_DIR);
        let owned = config::vms_of_node(root, node)?;
        let taken = markers
            .iter()
            .filter_map(|name| name.strip_prefix(node)?.strip_prefix('.')?.parse().ok());
        let taken = taken.filter(|id| !owned.contains(id)).collect();

        let mut superseded = config::set_aside_guests(root, node, GuestKind::Vm);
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
