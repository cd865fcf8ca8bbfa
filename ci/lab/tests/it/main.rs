//! Tests of the documents, of the rules for the target, and of the lab's own programs.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod blocks;
mod cli;
mod docs;
mod documents;
mod drift;
mod exercise_guest;
mod failpoints;
mod grammar;
#[path = "../../../fuzz-targets/replay/mod.rs"]
mod inputs;
mod layers;
mod links;
#[path = "../../../../builder/tests/common/mod.rs"]
#[allow(dead_code, reason = "the builder's tests use the rest")]
mod look_alike;
mod old_target;
mod policy;
#[path = "../../../../firstboot/tests/support/program.rs"]
mod program;
mod replay;
mod shell;
mod shipped;
#[path = "../../../../firstboot/tests/support/standins.rs"]
mod standins;
mod strict;
mod target;
