//! All that CIAS knows of Proxmox VE 3.2 on Debian 7, and of Proxmox VE 9 on Debian 13.
//!
//! No code above this crate names an init tool, a Proxmox program or a path below `/etc/pve`.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod access;
pub mod adoption;
pub mod apt;
pub mod backup_jobs;
pub mod backup_server;
pub mod boot_tool;
pub mod capabilities;
pub mod ceph;
pub mod clock;
pub mod cluster;
pub mod command;
pub mod disk_claims;
pub mod guests;
pub mod http_proxy;
pub mod init;
pub mod installer;
pub mod interruption;
pub mod iptables;
pub mod json_file;
pub mod keepalived;
pub mod network;
pub mod node_certificate;
pub mod packages;
pub mod pending_updates;
mod platform;
pub mod pmxcfs;
pub mod programs;
pub mod reboot;
pub mod release;
pub mod replication;
pub mod repositories;
pub mod storage;
pub mod storage_status;
pub mod subscription;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod zfs;

pub use platform::Platform;
