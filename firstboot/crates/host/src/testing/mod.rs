//! Support for the tests of all crates. Only the feature `testing` compiles it.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    clippy::disallowed_methods,
    reason = "a test sets up its own files, and must stop if it cannot"
)]

mod captured_log;
pub mod cluster;
mod json_format;
pub mod network;
mod skip;
pub mod sources;
mod sweep;
mod tree;

pub use captured_log::CapturedLog;
pub use json_format::{JsonFormat, json_format};
pub use skip::{has_program, is_root, skip};
pub use sweep::sweep;
pub use tree::Tree;

use crate::outcome::ErrorClass;

/// The rows of a list with `N` words on each line, in which `#` begins a comment.
pub fn word_rows<const N: usize>(text: &str) -> Vec<[&str; N]> {
    text.lines()
        .map(|line| line.split('#').next().unwrap())
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|words| !words.is_empty())
        .map(|words| words.try_into().unwrap())
        .collect()
}

/// Asserts that `result` is an error of `class` whose message contains `part`.
#[track_caller]
pub fn assert_fails<T>(result: Result<T, anyhow::Error>, class: ErrorClass, part: &str) {
    let error = result.err().expect("it fails");
    assert!(
        ErrorClass::of(&error) == class && format!("{error:#}").contains(part),
        "{error:#}"
    );
}
