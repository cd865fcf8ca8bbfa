//! The journal of guests that change their node: one file for each in `/etc/pve`, so that any Master can go on with
//! it. Where the guest's configuration lies tells how far a move has got.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::carry;
use super::config::{self, Config, Disks};
use crate::cluster::disk;
use crate::host::files;
use crate::host::system::Sysroot;
use crate::services::guests::own::Kind;

const MOVES: &str = "/etc/pve/priv/cias/moves";

/// A file `NODE.ID` says that this node may still hold writes to a shared disk of a guest that was taken from it.
const TAKEN: &str = "/etc/pve/priv/cias/taken";

/// The endings of the scripts that lie beside a container's configuration.
const CONTAINER_SCRIPTS: [&str; 6] = ["start", "stop", "mount", "umount", "premount", "postumount"];

/// How a guest gets to its new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Way {
    /// Its disks are there already.
    Shared,
    /// From this archive.
    Restore(String),
    /// Its old node lives, shuts it down and hands it over.
    Migrate,
}

/// One guest's move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The guest.
    pub id: u32,
    /// Its old node.
    pub from: String,
    /// Its new one.
    pub to: String,
    /// How it gets there.
    pub way: Way,
    /// What came of it, as a line of the timeline; nothing while it is open.
    pub outcome: Option<String>,
    /// The guest's kind. Earlier versions move only VMs.
    #[serde(default = "vm")]
    pub kind: Kind,
    /// A person has declared the old node dead.
    #[serde(default)]
    pub is_requested: bool,
    /// What a finished restore has to tell the administrator; `None` until then.
    #[serde(default)]
    pub notes: Option<Vec<String>>,
}

const fn vm() -> Kind {
    Kind::Machine
}

/// All moves that the administrator was not told of yet, by the guests' numbers.
pub fn all(root: &Sysroot) -> Vec<Move> {
    let ids: BTreeSet<u32> = root
        .names(MOVES)
        .iter()
        .filter_map(|name| name.parse().ok())
        .collect();
    ids.iter()
        .filter_map(|id| root.json(&format!("{MOVES}/{id}")))
        .collect()
}

/// Those that have no outcome yet.
pub fn open(root: &Sysroot) -> Vec<Move> {
    all(root)
        .into_iter()
        .filter(|each| each.outcome.is_none())
        .collect()
}

impl Move {
    /// An automatic move of a VM.
    pub fn new(id: u32, from: &str, to: &str, way: Way) -> Self {
        let from = from.to_owned();
        let to = to.to_owned();
        Self {
            id,
            from,
            to,
            way,
            outcome: None,
            kind: vm(),
            is_requested: false,
            notes: None,
        }
    }

    /// The same move with this outcome.
    #[must_use]
    pub fn ended(&self, outcome: &str) -> Self {
        Self {
            outcome: Some(carry::line(self.id, &self.from, outcome)),
            ..self.clone()
        }
    }

    /// Writes it to the journal.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        files::write_shared(
            &root.path(&format!("{MOVES}/{}", self.id)),
            serde_json::to_vec(self)?,
        )
    }

    /// Takes it out.
    pub fn remove(&self, root: &Sysroot) -> Result<()> {
        files::remove(&root.path(&format!("{MOVES}/{}", self.id)))
    }

    /// Takes the guest away from its dead node. It may be repeated.
    pub fn take(&self, root: &Sysroot, disks: Disks) -> Result<()> {
        let Self {
            id, kind, from, to, ..
        } = self;
        if disks != Disks::Local {
            files::write_shared(&root.path(&format!("{TAKEN}/{from}.{id}")), "")?;
        }
        self.write(root)?;

        let old = kind.file(from, *id);
        if root.has(&old) && self.way == Way::Shared {
            reassign(root, *kind, *id, from, to)?;
        } else if root.has(&old) {
            files::rename(
                &root.path(&old),
                &root.path(&config::aside_of(*kind, from, *id)),
            )?;
        }
        disk::sync(root)
    }

    /// Gives a guest that has not run on its new node back to the old one.
    pub fn undo(&self, root: &Sysroot) -> Result<()> {
        let Self {
            id, kind, from, to, ..
        } = self;
        let arrived = kind.file(to, *id);
        let previous = config::aside_of(*kind, from, *id);

        if self.way == Way::Shared && root.has(&arrived) {
            reassign(root, *kind, *id, to, from)?;
        } else if self.way != Way::Shared && root.has(&previous) {
            // The new node then sets the restored disks aside, so that they are in no later migration's way.
            if root.has(&arrived) {
                files::rename(
                    &root.path(&arrived),
                    &root.path(&config::aside_of(*kind, to, *id)),
                )?;
            }
            if config::find(root, *id).is_none() {
                files::rename(&root.path(&previous), &root.path(&kind.file(from, *id)))?;
            }
        }

        if root.has(&kind.file(from, *id)) {
            files::remove(&root.path(&format!("{TAKEN}/{from}.{id}")))?;
        }
        disk::sync(root)
    }
}

/// The file that exists while `cias remove` has a guest of `node` restored, which it does without a move.
pub fn adoption_marker(kind: Kind, node: &str, id: u32) -> String {
    format!("{}.adopting", kind.file(node, id))
}

/// Makes `to` the node of a guest whose disks it reaches.
pub fn reassign(root: &Sysroot, kind: Kind, id: u32, from: &str, to: &str) -> Result<()> {
    if kind == Kind::Container {
        for ending in CONTAINER_SCRIPTS {
            let script = |node| root.path(&kind.file(node, id)).with_extension(ending);
            if script(from).exists() {
                files::rename(&script(from), &script(to))?;
            }
        }
    }
    files::rename(
        &root.path(&kind.file(from, id)),
        &root.path(&kind.file(to, id)),
    )
}

/// Cancels the restores of the guests of `node`, which is back, unless their copy is ready to start.
///
/// pmxcfs allows one configuration for each number. So either this rename or the last step of the restore fails, and the
/// guest never has two nodes.
pub fn give_back(root: &Sysroot, node: &str) -> Result<()> {
    for each in open(root) {
        let aside = config::aside_of(each.kind, node, each.id);
        let is_being_restored =
            each.from == node && matches!(each.way, Way::Restore(_)) && root.has(&aside);
        if !is_being_restored || config::find(root, each.id).is_some() {
            continue;
        }

        files::rename(
            &root.path(&aside),
            &root.path(&each.kind.file(node, each.id)),
        )?;
        // A node that has rebooted must start the guest, which it did not have at its boot.
        Move {
            kind: each.kind,
            ..Move::new(each.id, node, node, Way::Shared)
        }
        .write(root)?;
        files::remove(&root.path(&format!("{TAKEN}/{node}.{}", each.id)))?;
        disk::sync(root)?;
    }
    Ok(())
}

/// Forgets what was taken from each node that holds no old writes any more.
pub fn forget_taken(root: &Sysroot, is_clean: impl Fn(&str) -> bool) -> Result<()> {
    let names = root.names(TAKEN);
    let mut clean = names
        .iter()
        .filter(|name| name.split('.').next().is_some_and(&is_clean));
    clean.try_for_each(|name| files::remove(&root.path(&format!("{TAKEN}/{name}"))))
}

/// What the Master tells a node whose guests are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The guests that are still its own.
    pub owned: BTreeSet<u32>,
    /// Those with a shared disk that were taken from it.
    pub taken: BTreeSet<u32>,
    /// Those with only local disks that were restored elsewhere. The node shuts them down cleanly.
    #[serde(default)]
    pub superseded: BTreeSet<u32>,
}

impl Ownership {
    /// That of this node.
    pub fn read(root: &Sysroot, node: &str) -> Result<Self> {
        let names = root.names(TAKEN);
        let owned = config::owned(root, node)?;
        let taken = names
            .iter()
            .filter_map(|name| name.strip_prefix(node)?.strip_prefix('.')?.parse().ok());
        let taken = taken.filter(|id| !owned.contains(id)).collect();

        let mut superseded = config::put_aside(root, node, Kind::Machine);
        superseded.retain(|id| {
            let guest = Config::read(root, &config::aside(node, *id));
            !owned.contains(id) && guest.is_ok_and(|guest| guest.disks == Disks::Local)
        });
        Ok(Self {
            owned,
            taken,
            superseded,
        })
    }
}
