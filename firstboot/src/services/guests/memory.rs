//! Remembers which guests have run since the boot, so that a guest that an administrator has
//! stopped is not started again.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::own::{self, Guest, Kind};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::state::runtime;

/// This file exists once the guests have been started. A boot removes it.
pub const DONE: &str = "/run/cias/guests-started";

const FILE: &str = "/run/cias/guests.json";

/// The progress of starting guests since the boot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Memory {
    /// Whether the locks of interrupted backups have been removed.
    pub is_unlocked: bool,
    /// The guests that were set to start at boot when the cluster first had quorum; `None` before
    /// that. Guests that appear later, such as a restored copy, are left to the administrator.
    pub due: Option<BTreeSet<u32>>,
    /// The guests that have been seen running.
    pub ran: BTreeSet<u32>,
    /// How many attempts have left a guest not running.
    tries: u32,
}

impl Memory {
    /// Reads the state. It is empty before the first attempt.
    pub fn read(root: &Sysroot) -> Self {
        root.json(FILE).unwrap_or_default()
    }

    fn write(&self, root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        files::write(&root.path(FILE), serde_json::to_string(self)?, 0o644)
    }

    /// Records which of `guests` are to be started. Only the first call after a boot has an effect.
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

    /// Whether `guest` is to be started, and has not been seen running yet.
    pub fn waits(&self, guest: &Guest) -> bool {
        let is_due = self.due.as_ref().is_none_or(|due| due.contains(&guest.id));
        guest.starts_at_boot && is_due && !self.ran.contains(&guest.id)
    }

    /// Records which of `guests` are running.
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

    /// Counts an attempt that left a guest not running, and returns the new total.
    pub fn count_try(root: &Sysroot) -> Result<u32> {
        let mut memory = Self::read(root);
        memory.tries += 1;
        memory.write(root)?;
        Ok(memory.tries)
    }

    /// Records that nothing is left to do until the next boot.
    pub fn finish(root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        files::write(&root.path(DONE), "", 0o644)
    }
}
