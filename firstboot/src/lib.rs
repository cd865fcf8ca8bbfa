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

// shim: `cias_host`, with what has moved from it to `cias_platform`.
pub mod host {
    pub use cias_host::*;
    pub use cias_platform::command; // shim
    pub use cias_platform::init as service; // shim

    pub mod clock {
        pub use cias_host::clock::*;
        pub use cias_platform::clock::persist_clock; // shim
    }

    pub mod files {
        pub use cias_host::files::*;
        pub use cias_platform::pmxcfs::probe_shared; // shim
        pub use cias_platform::pmxcfs::write_shared; // shim
    }

    pub mod runner {
        pub use cias_host::runner::*;

        #[cfg(test)]
        pub mod fake {
            pub use cias_platform::programs::Fake; // shim
        }

        pub mod table {
            pub use cias_host::runner::table::*;
            pub use cias_platform::programs::NODE_PROGRAMS;
            pub use cias_platform::programs::SCRIPT_PROGRAMS; // shim // shim
        }

        pub struct Host; // obsolete

        #[allow(clippy::new_ret_no_self)]
        impl Host {
            pub fn new<'a>(
                log: impl Fn(&str) + Sync + Send + 'a,
            ) -> cias_host::runner::HostRunner<'a> {
                cias_host::runner::HostRunner::with_command_log(
                    cias_platform::programs::NODE_PROGRAMS,
                    log,
                )
            }

            pub fn logged() -> cias_host::runner::HostRunner<'static> {
                cias_platform::programs::runner()
            }

            pub fn unlogged() -> cias_host::runner::HostRunner<'static> {
                cias_platform::programs::quiet_runner()
            }

            pub fn unrestricted() -> cias_host::runner::HostRunner<'static> {
                cias_host::runner::HostRunner::unrestricted()
            }

            pub fn unchecked<'a>(
                log: impl Fn(&str) + Sync + Send + 'a,
            ) -> cias_host::runner::HostRunner<'a> {
                cias_host::runner::HostRunner::unchecked(log)
            }
        }
    }
}

#[cfg(test)]
use cias_host::testing as tree;
pub use cias_platform as platform; // shim // shim
