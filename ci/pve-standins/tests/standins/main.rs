//! Tests of the stand-ins through their own programs and real system calls.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod cman;
mod contract;
mod filesystem;
mod guests;
mod installer;
mod lab;
mod members;
#[path = "../../../../firstboot/tests/support/program.rs"]
mod program;
mod pve9;
mod pvecm;
mod pvesm;
mod support;
