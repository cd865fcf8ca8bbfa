//! The programs of Proxmox VE 9 for guests and ha-manager.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[];
