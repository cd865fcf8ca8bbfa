//! The record of the cluster that this node was a member of. It survives a loss of quorum, restarts
//! and a new database of the cluster.

use anyhow::Result;

use crate::host::files;
use crate::host::system::Sysroot;

pub const FILE: &str = "/var/lib/cias/member-of";

/// The cluster's name; `None` if this node never was a member.
pub fn read(root: &Sysroot) -> Option<String> {
    root.attribute(FILE).filter(|name| !name.is_empty())
}

/// Durably records that this node is a member of the cluster `name`.
pub fn remember(root: &Sysroot, name: &str) -> Result<()> {
    let path = root.path(FILE);
    if let Some(directory) = path.parent() {
        files::make_folder(directory, 0o755)?;
    }
    files::write_if_changed(&path, format!("{name}\n"), 0o644)?;
    Ok(())
}
