//! What was seen of this node's guests since the boot, so that a guest that a person has stopped is not
//! started again.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::own::{self, Guest, Kind};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::state::runtime;

/// This file exists when everything is done. A boot removes it.
pub const DONE: &str = "/run/cias/guests-started";

const FILE: &str = "/run/cias/guests.json";

/// The content of a file that a boot removes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Memory {
    /// Were the locks of interrupted backups removed?
    pub is_unlocked: bool,
    /// The guests that were to start at boot when the cluster first had quorum; nothing before that. People
    /// start those that come later, such as the copy of a guest.
    pub due: Option<BTreeSet<u32>>,
    /// Those that were seen running.
    pub ran: BTreeSet<u32>,
    /// How many tries left a guest not running.
    tries: u32,
}

impl Memory {
    /// What is known; nothing before the first look.
    pub fn read(root: &Sysroot) -> Self {
        root.text(FILE)
            .ok()
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    }

    fn write(&self, root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        files::write(&root.path(FILE), serde_json::to_string(self)?, 0o644)
    }

    /// Notes which of `guests` are due, once after each boot.
    pub fn note_due(&mut self, root: &Sysroot, guests: &[Guest]) -> Result<()> {
        if self.due.is_some() {
            return Ok(());
        }
        self.due = Some(
            guests
                .iter()
                .filter(|guest| guest.starts_at_boot)
                .map(|guest| guest.id)
                .collect(),
        );
        self.write(root)
    }

    /// Is it to start at boot, and was it never seen running?
    pub fn waits(&self, guest: &Guest) -> bool {
        let is_due = self.due.as_ref().is_none_or(|due| due.contains(&guest.id));
        guest.starts_at_boot && is_due && !self.ran.contains(&guest.id)
    }

    /// Notes which of `guests` run.
    pub fn look(&mut self, system: &System, guests: &[Guest]) -> Result<()> {
        for kind in Kind::ALL {
            if guests
                .iter()
                .any(|guest| guest.kind == kind && self.waits(guest))
            {
                self.ran.extend(own::running(system, kind)?);
            }
        }
        self.write(&system.root)
    }

    /// Counts a try that left a guest not running, and returns the new number.
    pub fn count_try(root: &Sysroot) -> Result<u32> {
        let mut memory = Self::read(root);
        memory.tries += 1;
        memory.write(root)?;
        Ok(memory.tries)
    }

    /// Notes that nothing is left to do until the next boot.
    pub fn finish(root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        files::write(&root.path(DONE), "", 0o644)
    }
}
