//! Which node is the Master, and what moves with that role.

pub mod bring_up;
mod channel;
pub mod dead;
pub mod default_route;
mod ended;
pub mod fitness;
mod founder_address;
pub mod guard;
pub mod guests;
pub mod mend;
mod resident;
pub mod rival_chunks;
pub mod role;
pub mod route;
mod rpc;
pub mod services;
mod shutdown;
pub mod step_down;
pub mod steward;
pub mod switch;
pub mod thaw;
pub mod transitions;
pub mod verdict;

pub use ended::ActionOutcome;

/// The log of the failover manager and of the commands that move the Master role. The election
/// daemon's changes of state are recorded there, too.
pub const MASTER_LOG: &str = "/var/log/cias/master.log";
