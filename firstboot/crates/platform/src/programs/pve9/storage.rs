//! The programs of Proxmox VE 9 for storages, backups and the Master's services.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[];
