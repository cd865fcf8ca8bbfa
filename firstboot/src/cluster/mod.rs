//! How a node becomes and stays a member of the cluster: creation, enrolment and join, the ledger,
//! and the lists of nodes. What is specific to Proxmox VE is in [`cias_platform::cluster`].

pub mod address_conflict;
pub use cias_platform::cluster::cman; // shim
pub use cias_platform::cluster::conf; // shim
pub mod create;
pub use cias_platform::cluster::credentials; // shim
pub mod daemons;
pub mod database;
pub use cias_platform::cluster::disk; // shim
pub mod enrol;
pub mod join;
pub mod keys;
pub mod last_cluster;
pub mod ledger_store;
pub use cias_platform::cluster::liveness; // shim
pub mod lone;
pub mod members;
pub mod membership;
pub mod mismatch;
pub mod nodes;
pub mod peers;
pub mod probe;
pub mod remote;
pub use cias_platform::cluster::size; // shim
pub use cias_platform::cluster::snapshot; // shim
#[cfg(test)]
pub(crate) mod testing;
pub use cias_platform::cluster::torn; // shim

#[cfg(test)]
mod credentials_tests;
#[cfg(test)]
mod torn_tests;

pub use cias_platform::pmxcfs::LOCAL_NODE_LINK as MOUNTED; // shim
pub use cias_platform::pmxcfs::MOUNT_POINT as MOUNT; // shim
pub use cias_platform::pmxcfs::cias::DIR as FOLDER; // shim
