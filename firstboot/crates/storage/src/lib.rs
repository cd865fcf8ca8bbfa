//! Where the guests' data is: data disks, `MooseFS` and Ceph, their [`definitions`] in Proxmox VE,
//! and backups.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod backup;
pub mod ceph;
pub mod definitions;
pub mod disks;
mod migrations;
pub mod moosefs;
pub mod recovery;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod zfs_root;
