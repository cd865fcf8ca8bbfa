//! Remembers which guests have run since the boot, so that a guest that an administrator has
//! stopped is not started again.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::GuestKind;
use cias_platform::guests::local::{self, LocalGuest};
use cias_platform::json_file::{JsonFile, Lenient};
use cias_state::runtime;
use serde::{Deserialize, Serialize};

/// This file exists once the guests have been started. A boot removes it.
pub(crate) const GUESTS_STARTED_MARKER: &str = "/run/cias/guests-started";

static STATE_FILE: JsonFile<AutostartState, Lenient> =
    JsonFile::local("/run/cias/guests.json", 0o644);

/// The progress of starting guests since the boot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AutostartState {
    /// Whether the locks of interrupted backups have been removed.
    pub(crate) is_unlocked: bool,
    /// The guests that were set to start at boot when the cluster first had quorum; `None` before
    /// that. Guests that appear later, such as a restored copy, are left to the administrator.
    pub(crate) due: Option<BTreeSet<u32>>,
    /// The guests that have been seen running.
    #[serde(rename = "ran")]
    pub(crate) seen_running: BTreeSet<u32>,
    /// How many attempts have left a guest not running.
    #[serde(rename = "tries")]
    failed_attempts: u32,
}

impl AutostartState {
    /// Reads the state, which is empty before the first attempt.
    pub(crate) fn read(root: &Sysroot) -> Self {
        STATE_FILE.read_or_default(root)
    }

    fn write(&self, root: &Sysroot) -> Result<()> {
        files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
        STATE_FILE.write(root, self)
    }

    /// Records which of `guests` are to be started. Only the first call after a boot has an effect.
    pub(crate) fn record_due_guests(
        &mut self,
        root: &Sysroot,
        guests: &[LocalGuest],
    ) -> Result<()> {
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
    pub(crate) fn is_waiting(&self, guest: &LocalGuest) -> bool {
        let is_due = self.due.as_ref().is_none_or(|due| due.contains(&guest.id));
        guest.starts_at_boot && is_due && !self.seen_running.contains(&guest.id)
    }

    /// Records which of `guests` are running.
    pub(crate) fn record_running_guests(
        &mut self,
        system: &System,
        guests: &[LocalGuest],
    ) -> Result<()> {
        for kind in GuestKind::ALL {
            if guests
                .iter()
                .any(|guest| guest.kind == kind && self.is_waiting(guest))
            {
                self.seen_running
                    .extend(local::running_guests(system, kind)?);
            }
        }
        self.write(&system.root)
    }

    /// Counts an attempt that left a guest not running, and returns the new total.
    pub(crate) fn count_failed_attempt(root: &Sysroot) -> Result<u32> {
        let mut state = Self::read(root);
        state.failed_attempts += 1;
        state.write(root)?;
        Ok(state.failed_attempts)
    }

    /// Records that nothing is left to do until the next boot.
    pub(crate) fn mark_finished(root: &Sysroot) -> Result<()> {
        files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
        files::write(&root.path(GUESTS_STARTED_MARKER), "", 0o644)
    }
}
