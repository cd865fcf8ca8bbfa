//! Tests of the patched MooseFS, and of the lab that they run in.

mod copies;
mod lab;
mod quorum;
mod repair;
mod space;
mod syncing;

use cias_host::testing::{is_root, skip};
use storage_lab::{Plan, Programs};

/// A plan with the programs under test, or `None` if the test is skipped.
fn plan(nodes: usize) -> Option<Plan> {
    if !is_root() {
        skip("needs root");
        return None;
    }
    let programs = Programs::under_test().inspect_err(|error| skip(&format!("{error:#}")));
    Some(Plan::new(programs.ok()?, nodes))
}
