//! The management directories of the original plan: `/data/cias` on every node, and `/mnt/mfs/cias`
//! on `MooseFS`.
//!
//! The Master writes two files there and copies them to the other nodes, so that they can be read
//! without `MooseFS`. The directories also hold links: from the plan's script names to this
//! program, and to the node's keepalived configurations.

mod copy;
pub mod export;
pub mod guests;
pub mod names;
pub mod network;
pub mod step;
#[cfg(test)]
mod tests;
pub mod wan;

/// The directory on every node's own disk.
pub const OWN: &str = "/data/cias";

/// The directory on `MooseFS`.
pub const SHARED: &str = "/mnt/mfs/cias";

/// The files that the Master writes and copies to the other nodes.
pub const FILES: &[&str] = &[network::NAME, guests::NAME];
