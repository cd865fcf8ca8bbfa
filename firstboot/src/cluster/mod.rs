//! The cluster of Proxmox VE as this node sees it: who is a member, whether there is quorum, and the files
//! that all nodes share.

pub mod address_conflict;
pub mod cman;
pub use cias_platform::cluster::conf; // shim
pub mod create;
pub mod credentials;
pub mod daemons;
pub mod database;
pub mod disk;
pub mod enrol;
pub mod join;
pub mod keys;
pub mod last_cluster;
pub mod ledger_store;
pub mod liveness;
pub mod lone;
pub mod members;
pub mod membership;
pub mod mismatch;
pub mod nodes;
pub mod peers;
pub mod probe;
pub mod remote;
pub mod size;
pub mod snapshot;
#[cfg(test)]
pub(crate) mod testing;
pub mod torn;

/// Where the cluster's file system is mounted.
pub const MOUNT: &str = "/etc/pve";

/// A link that is there only while it is mounted (docs/facts.md 15).
pub const MOUNTED: &str = "/etc/pve/local";

/// Our own folder on it; only root may read below `priv`.
pub const FOLDER: &str = "/etc/pve/priv/cias";
