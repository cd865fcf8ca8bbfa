//! The programs of Proxmox VE 9 for systemd, the network and the clock.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[];
