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

pub use cias_gateway as gateway; // shim

pub mod notify; // Mail and webhook.

pub use cias_machine::install; // shim

pub mod state; // What a node remembers: journal, steps, the agent's memory.

pub use cias_election::founder as election; // shim

pub use cias_machine::facts; // shim

pub use cias_site as site; // shim

pub use cias_host as host; // shim

pub use cias_platform as platform; // shim
#[cfg(test)]
use cias_host::testing as tree; // shim
