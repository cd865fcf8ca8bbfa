//! Tests of the patched MooseFS, and of the lab that they run in.

mod background;
mod bad_packets;
mod calls;
mod clock;
mod connection;
mod copies;
mod images;
mod lab;
mod late_requests;
mod locks;
mod master;
mod memory;
mod missing_copies;
mod old_kernel;
mod patches;
mod privileges;
mod quorum;
mod repair;
mod replay;
mod space;
mod stopping;
mod storage_key;
mod syncing;
mod web_view;

use cias_host::testing::{is_root, skip};
use storage_lab::{Daemon, Plan, Programs};

/// A plan with the programs under test, or `None` if the test is skipped.
fn plan(nodes: usize) -> Option<Plan> {
    if !is_root() {
        skip("needs root");
        return None;
    }
    let programs = Programs::under_test().inspect_err(|error| skip(&format!("{error:#}")));
    // The tests' own connections send no keep-alives, and a pause lasts longer on a slow machine.
    let timeouts = "MATOCL_TIMEOUT = 600\nMATOCS_TIMEOUT = 600";
    Some(Plan::new(programs.ok()?, nodes).setting(Daemon::Master, timeouts))
}
