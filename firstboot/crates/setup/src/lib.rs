//! Configures a node as its site file says: `cias run`, `cias plan` and `cias setup`.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod adopt;
pub mod bond;
pub mod identity;
pub mod merge;
mod migrations;
pub mod network;
pub mod node;
pub mod plan;
pub mod provision;
pub mod rejoin;
pub mod run;
pub mod site_change;
pub mod site_file;
pub mod start_over;
pub mod tasks;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
