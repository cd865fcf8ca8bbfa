//! What moves with the Master's role: its addresses, its routes, and the services that only it runs.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod bring_up;
pub mod default_route;
pub mod enrol_session;
pub mod firewall_rules;
pub mod keepalived;
pub mod keepalived_repair;
pub mod management_files;
mod migrations;
pub mod role;
pub mod services;
pub mod step_down;
pub mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod transitions;
pub mod verdict;
mod wan_route;

pub use bring_up::ActionOutcome;

/// The message in `text`, which a child process of this program has printed on failure. The result
/// is only for display: the child's exit code says what has happened.
fn without_error_label(text: &str) -> &str {
    text.strip_prefix("error: ").unwrap_or(text)
}
