//! How a node becomes and stays a member of the cluster: creation, enrolment and join, the ledger,
//! and the lists of nodes. What is specific to Proxmox VE is in [`cias_platform::cluster`].
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod address_conflict;
pub mod bond;
#[cfg(test)]
mod conf_recovery_tests;
pub mod create;
#[cfg(test)]
mod credentials_tests;
pub mod database;
pub mod enrol;
pub mod join;
pub mod last_cluster;
pub mod ledger_store;
pub mod lone_quorum;
mod membership;
pub mod membership_steps;
pub mod migrations;
pub mod mismatch;
pub mod networks;
pub mod nodes;
pub mod peers;
pub mod probe;
pub mod qdevice;
pub mod remote;
pub mod root_keys;
pub mod site_file;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod voting;
