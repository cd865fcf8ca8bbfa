//! The programs of Proxmox VE 9 for the cluster stack.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[];
