//! Which node is the Master, and what moves with that role.

pub mod action_outcome;
pub mod bring_up;
mod channel;
mod daemon;
pub mod dead;
pub mod default_route;
pub mod elector;
pub mod failover;
pub mod fitness;
mod founder_address;
pub mod guests;
pub mod keepalived_repair;
pub mod rival_chunks;
pub mod role;
mod rpc;
pub mod services;
mod shutdown;
pub mod step_down;
pub mod switch;
pub mod thaw;
pub mod transitions;
pub mod verdict;
pub mod wan_route;

pub use action_outcome::ActionOutcome;

/// The log of the failover manager and of the commands that move the Master role. The election
/// daemon's changes of state are recorded there, too.
pub const MASTER_LOG: &str = "/var/log/cias/master.log";

/// The message in `text`, which a child process of this program has printed on failure. The result
/// is only for display: the child's exit code says what has happened.
fn without_error_label(text: &str) -> &str {
    text.strip_prefix("error: ").unwrap_or(text)
}
