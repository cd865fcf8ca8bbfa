//! The management directories of the original plan: `/data/cias` on every node, and `/mnt/mfs/cias`
//! on `MooseFS`.
//!
//! The Master writes two files there and copies them to the other nodes, so that they can be read
//! without `MooseFS`. The directories also hold links: from the plan's script names to this
//! program, and to the node's keepalived configurations.

pub mod aliases;
pub(crate) mod copy;
pub mod export;
pub mod guests;
pub mod network;
pub mod step;
#[cfg(test)]
mod tests;
pub mod wan;

/// The directory on every node's own disk.
pub const LOCAL_INVENTORY_DIR: &str = "/data/cias";

/// The directory on `MooseFS`.
pub(crate) const SHARED_INVENTORY_DIR: &str = "/mnt/mfs/cias";

/// The files that the Master writes and copies to the other nodes.
pub(crate) const INVENTORY_FILES: &[&str] = &[network::NETWORK_CONF_NAME, guests::GUEST_LIST_NAME];
