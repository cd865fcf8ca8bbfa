//! The gateway VM: its `router.toml`, what is rendered from it, and how a change gets activated.
//!
//! [`load`] reads the file. [`forwards`], [`names`] and [`render`] derive everything from it
//! without touching the machine, and [`appliance`] activates the result. Versions are kept in the
//! [`store`]; the Master [`serve`]s them, and the VM polls it every second.
//! docs/gateway/reference.md is the manual.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod access;
mod administrators;
pub mod appliance;
pub mod certificates;
pub mod change;
pub mod edit;
pub mod entries;
pub mod forwards;
pub mod guest_nic;
pub mod initial;
pub mod load;
pub mod names;
mod numbered_files;
pub mod numbers;
pub mod probe;
mod read;
pub mod render;
mod schema;
pub mod script;
pub mod sealed;
pub mod serve;
pub mod size;
pub mod store;
mod validate;
mod values;
mod version_store;
pub mod vm;
mod wire;

pub use wire::GATEWAY_SERVICE_PORT;
pub mod working_copy;
mod zentyal;

use std::fs::File;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use nix::fcntl::Flock;

/// The working copy that the user edits, on a node and in the gateway VM.
pub const ROUTER_TOML_PATH: &str = "/etc/cias-router/router.toml";

/// Locks and other files that do not survive a reboot.
const RUNTIME_DIR: &str = "/run/cias-router";

/// Takes the lock of this name, waiting for other processes and threads.
fn lock(root: &Sysroot, name: &str) -> Result<Flock<File>> {
    files::create_dir(&root.path(RUNTIME_DIR), 0o755)?;
    files::lock_blocking(&root.path(&format!("{RUNTIME_DIR}/{name}.lock")))
}

/// Logs the `error` of a task that repeats, unless it is the same as the `last` one.
fn warn_if_new(last: &mut Option<String>, prefix: &str, error: Option<&anyhow::Error>) {
    let message = error.map(|error| format!("{error:#}"));
    if let Some(text) = &message
        && message != *last
    {
        log::warn!("{prefix}: {text}");
    }
    *last = message;
}
