//! Who creates the cluster, and who is the Master: pure state machines and their simulators.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod founder;
pub mod master;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
