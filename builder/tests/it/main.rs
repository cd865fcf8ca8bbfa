//! Integration tests of the builder. Most of them run the built binary.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod apply;
mod bench;
mod build;
mod ci_pipelines;
#[path = "../common/mod.rs"]
mod common;
mod completions;
mod customize;
mod deb;
mod diff;
mod distributions;
mod embedded_site;
mod examples;
mod gateway;
mod hooks;
mod iso9660;
mod maintainer_scripts;
mod match_facts;
mod mirror;
mod mirror_bench;
mod node_program;
mod packages;
#[path = "../../../firstboot/tests/support/program.rs"]
mod program;
mod public_sites;
mod pve9;
mod pxe;
mod refused_upgrades;
#[path = "../../../firstboot/tests/support/released.rs"]
mod release;
mod released;
mod reset;
mod secrets;
mod server;
mod servers_that_differ;
mod site_commands;
mod site_other_versions;
mod site_questions;
mod site_storage;
mod special_files;
mod storage;
mod terminal_output;
mod trial;
mod version;
mod watch;
mod write;
