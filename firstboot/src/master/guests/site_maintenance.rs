//! Maintenance of the whole site, as for work on a switch: this node freezes no guest, and as
//! Master takes none.
//!
//! Each node has its own marker file, because `/etc/pve` may be unusable meanwhile. The nodes may
//! begin and end the maintenance in any order: a node stops freezing its guests only after its
//! heartbeats have told the others to leave them alone.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

const MARKER_FILE: &str = "/var/lib/cias/site-maintenance";

/// Begins the maintenance on this node. It lasts across a reboot.
pub fn begin(root: &Sysroot) -> Result<()> {
    files::write(&root.path(MARKER_FILE), "", 0o644)
}

pub fn end(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(MARKER_FILE))
}

pub(crate) fn is_active(root: &Sysroot) -> bool {
    root.exists(MARKER_FILE)
}
