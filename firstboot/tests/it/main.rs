//! Integration tests of the node's program. Most of them run the built binary.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![expect(clippy::disallowed_methods, reason = "tests set their machines up")]

mod address_conflict;
mod agent;
mod data_disks;
mod drive_cache;
mod enrol;
mod enrol_limits;
mod enrol_slots;
mod first_boot;
mod founders_meet;
mod gateway;
mod going;
mod interrupted;
mod keepalived;
mod masters_address;
mod multicast;
mod notify;
mod old_target;
mod other_server;
mod package_mismatch;
mod places;
mod plans_names;
mod ports;
#[cfg(feature = "failpoints")]
mod power_cut;
#[cfg(feature = "failpoints")]
mod power_cut_disks;
mod preinstall;
mod preinstall_changes;
mod preinstall_looks;
mod preinstall_servers;
mod preinstall_spans;
mod preinstall_turns;
mod reference;
mod release;
mod released;
mod serving;
mod setup;
mod site;
mod site_files;
mod site_secrets;
mod site_variants;
#[path = "../support/mod.rs"]
mod support;
mod support_bundle;
mod survey;
mod terminal_output;
