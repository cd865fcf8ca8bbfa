//! Tests of the patched MooseFS, and of the lab that they run in.

mod copies;
mod lab;
mod quorum;
mod repair;
#[allow(dead_code, reason = "shared with cias-host, which is slow to compile")]
#[path = "../../../../firstboot/crates/host/src/testing/skip.rs"]
mod skip;
mod space;
mod syncing;

use storage_lab::{Plan, Programs};

/// A plan with the programs under test, or `None` if the test is skipped.
fn plan(nodes: usize) -> Option<Plan> {
    if !skip::is_root() {
        skip::skip("needs root");
        return None;
    }
    let programs = Programs::under_test().inspect_err(|error| skip::skip(&format!("{error:#}")));
    Some(Plan::new(programs.ok()?, nodes))
}
