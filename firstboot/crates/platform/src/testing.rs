//! Helpers for tests, in this crate and in others.

use cias_host::files;
use cias_host::system::Sysroot;

use crate::platform::PMXCFS_UNIT_FILE;

/// Makes the tree at `root` a node of Proxmox VE 9.
///
/// # Panics
///
/// If the tree cannot be written.
pub fn mark_as_pve9(root: &Sysroot) {
    let unit = root.path(PMXCFS_UNIT_FILE);
    let directory = unit.parent().expect("a unit file has a directory");
    files::create_dir(directory, 0o755).expect("the tree is writable");
    files::write(&unit, "[Service]\n", 0o644).expect("the tree is writable");
}
