//! The management folders of the original plan: `/data/cias` on every node, and `/mnt/mfs/cias` on `MooseFS`.
//!
//! The Master writes the two files in them and copies them to the other nodes, so that they can be read
//! without `MooseFS`. The plan's script names are links to this program, and the names of keepalived's
//! configurations are links to the node's own.

mod copy;
pub mod export;
pub mod guests;
pub mod names;
pub mod network;
pub mod step;
#[cfg(test)]
mod tests;
pub mod wan;

/// The folder on every node's own disk.
pub const OWN: &str = "/data/cias";

/// The folder on `MooseFS`.
pub const SHARED: &str = "/mnt/mfs/cias";

/// The files that the Master writes and copies to the other nodes.
pub const FILES: &[&str] = &[network::NAME, guests::NAME];
