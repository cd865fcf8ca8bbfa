//! One server: its hardware, the choice of its disks, and its installation.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod data_disks;
pub mod eligibility;
pub mod facts;
pub mod install;
pub mod packages;
