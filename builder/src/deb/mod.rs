//! Debian packages: written and read without dpkg.

pub(crate) mod ar;
pub mod control;
mod packing;
pub mod read;
pub mod relation;
mod repack;
mod tape;
mod write;

pub use repack::repack_for_old_dpkg;
pub use tape::PackagedFile;
pub use write::{DebPackage, FileContent, PackageEntry};
