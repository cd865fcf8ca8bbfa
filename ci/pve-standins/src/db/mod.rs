//! A stand-in for memdb: the content of /etc/pve in memory, its rules, and its file.

mod ops;
pub mod store;
mod tree;
pub mod vm;

pub use ops::{Operation, WriteStamp};
pub use tree::{FileTree, Revision, TreeEntry};

/// The inode of the root.
pub const ROOT_INODE: u64 = 0;
/// The size limit of all files together.
pub const MAX_TOTAL_SIZE: usize = 30 * 1024 * 1024;
pub const MAX_INODES: usize = 10_000;
/// The directory of the cluster-wide locks.
pub const LOCK_DIRECTORY: &str = "priv/lock";

/// Splits `path` into its directory and its name. The root directory is the empty string.
pub fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Whether only root may read `path`, as it is below `priv` of the cluster or of a node.
pub fn is_private(path: &str) -> bool {
    let mut parts = path.split('/');
    match parts.next() {
        Some("priv") => true,
        Some("nodes") => parts.nth(1) == Some("priv"),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
