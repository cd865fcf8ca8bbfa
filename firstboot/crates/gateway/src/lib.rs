//! The gateway, VM 100: `router.toml`, what is rendered from it, and how it gets from the Master into force.
//!
//! [`load`] reads the file, [`forwards`], [`names`] and [`render`] derive everything from it without touching
//! the machine, and [`appliance`] puts the result in force. Versions lie in the [`store`]; the Master
//! [`serve`]s them, and VM 100 asks each second. docs/gateway.md is the manual.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up their own files"))]

pub mod appliance;
pub mod change;
pub mod copy;
pub mod edit;
pub mod first;
pub mod forwards;
mod judge;
pub mod load;
pub mod names;
pub mod numbers;
pub mod probe;
mod read;
pub mod render;
pub mod schema;
pub mod script;
pub mod serve;
mod shelf;
pub mod store;
mod values;
pub mod vm;
mod wire;
mod zentyal;

use std::fs::File;

use anyhow::Result;
use nix::fcntl::Flock;

use cias_host::files;
use cias_host::system::Sysroot;

/// The file that a person edits, on a node and in VM 100.
pub const FILE: &str = "/etc/cias-router/router.toml";

/// The folder of locks and of what else ends with the boot.
const RUN: &str = "/run/cias-router";

/// Waits until no other process or thread has the lock of this name.
fn turn(root: &Sysroot, name: &str) -> Result<Flock<File>> {
    files::make_folder(&root.path(RUN), 0o755)?;
    files::lock_in_turn(&root.path(&format!("{RUN}/{name}.lock")))
}
