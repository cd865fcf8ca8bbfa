//! The program that the installer and every node run: `cias-firstboot`, also called `cias`.
//!
//! The modules are listed from top to bottom, and each uses only those below it. Below all of them
//! are the crates in `firstboot/crates`.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod cli; // Parsing and dispatch.

pub mod agent; // The daemon that runs on every node.

mod operations; // Changes to a running cluster: leave, remove, rebuild, upgrade, the watchers.

mod diagnostics; // `cias doctor` and `cias support`.

mod converge; // Brings a node into the state that its site file describes.

pub mod status; // `cias status`, the login banner and the status page.

pub mod master; // The election daemon, the failover manager, and the moves of guests.

mod ceph; // Setting Ceph up, its health, and taking OSDs and nodes out of it.

pub mod services; // Data disks, keepalived, MooseFS, storages, backups and the gateway VM.

pub mod cluster; // Creating and joining the Proxmox VE cluster.

mod notify; // Mail and webhook.

pub mod state; // The journal of steps, and what else a node saves.
