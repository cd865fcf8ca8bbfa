//! The node side of CIAS: what the installer and an installed server run, and the schema of `site.toml`.
//!
//! Each room uses only those below it.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set their machines up")
)]

pub mod cli; // What was typed, and the function that does it.

pub mod agent; // The process that runs as long as the machine does.

pub mod operations; // What changes a running cluster: leave, remove, rebuild, watchers, new site files and versions.

pub mod diagnostics; // What is wrong: `cias doctor`, and `cias support` for a helper.

pub mod converge; // Brings a node to what its site file says.

pub mod status; // What a person sees of a node.

pub mod master; // Which node is the Master, and what changes hands with the role.

pub mod services; // What a node does for the site: disks, file system, storages, backups, guests.

pub mod cluster; // The cluster of Proxmox VE: founding, joining, members.

pub mod gateway; // VM 100: `router.toml`, what is rendered from it, and its way into force.

pub mod notify; // Mail and webhook.

pub mod install; // The installation of a server, from the medium to the first boot.

pub mod state; // What a node remembers: journal, steps, the agent's memory.

pub mod election; // Who founds the cluster, and who gets which place: discovery and ledger.

pub mod facts; // What the machine is: disks, network ports, hardware, packages.

pub mod site; // The schema of `site.toml`, and the site's region on the medium.

pub mod host; // The ground: files, commands, services, clock, console and network ports of the machine.

#[cfg(test)]
#[path = "../tests/support/tree.rs"]
mod tree;
