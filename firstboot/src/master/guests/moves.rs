//! The journal of guests that change their node: one file for each in `/etc/pve`, so that any Master can go on with
//! it. Where the guest's configuration lies tells how far a move has got.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::config::{self, Disks};
use crate::cluster::disk;
use crate::host::files;
use crate::host::system::Sysroot;

const MOVES: &str = "/etc/pve/priv/cias/moves";

/// A file `NODE.ID` says that this node may still hold writes to a shared disk of a guest that was taken from it.
const TAKEN: &str = "/etc/pve/priv/cias/taken";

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
}

/// All moves that the administrator was not told of yet, by the guests' numbers.
pub fn all(root: &Sysroot) -> Vec<Move> {
    let ids: BTreeSet<u32> = root.names(MOVES).iter().filter_map(|name| name.parse().ok()).collect();
    ids.iter().filter_map(|id| root.json(&format!("{MOVES}/{id}"))).collect()
}

/// Those that have no outcome yet.
pub fn open(root: &Sysroot) -> Vec<Move> {
    all(root).into_iter().filter(|each| each.outcome.is_none()).collect()
}

impl Move {
    /// Writes it to the journal.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        files::write_shared(&root.path(&format!("{MOVES}/{}", self.id)), serde_json::to_vec(self)?)
    }

    /// Takes it out.
    pub fn remove(&self, root: &Sysroot) -> Result<()> {
        files::remove(&root.path(&format!("{MOVES}/{}", self.id)))
    }

    /// Takes the guest away from its dead node. It may be repeated.
    pub fn take(&self, root: &Sysroot, disks: Disks) -> Result<()> {
        let Self { id, from, to, .. } = self;
        if disks != Disks::Local {
            files::write_shared(&root.path(&format!("{TAKEN}/{from}.{id}")), "")?;
        }
        self.write(root)?;
        let old = config::file(from, *id);
        let new = if self.way == Way::Shared { config::file(to, *id) } else { config::aside(from, *id) };
        if root.has(&old) {
            files::rename(&root.path(&old), &root.path(&new))?;
        }
        disk::sync(root)
    }
}

/// Forgets what was taken from each node that holds no old writes any more.
pub fn forget_taken(root: &Sysroot, is_clean: impl Fn(&str) -> bool) -> Result<()> {
    let names = root.names(TAKEN);
    let mut clean = names.iter().filter(|name| name.split('.').next().is_some_and(&is_clean));
    clean.try_for_each(|name| files::remove(&root.path(&format!("{TAKEN}/{name}"))))
}

/// What the Master tells a node whose guests are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The guests that are still its own.
    pub owned: BTreeSet<u32>,
    /// Those with a shared disk that were taken from it.
    pub taken: BTreeSet<u32>,
}

impl Ownership {
    /// That of this node.
    pub fn read(root: &Sysroot, node: &str) -> Result<Self> {
        let (names, owned) = (root.names(TAKEN), config::owned(root, node)?);
        let taken = names.iter().filter_map(|name| name.strip_prefix(node)?.strip_prefix('.')?.parse().ok());
        Ok(Self { taken: taken.filter(|id| !owned.contains(id)).collect(), owned })
    }
}
