//! What changes a running cluster (docs/operations.md). Each command may be killed at any moment and run again.

mod adopt;
pub mod apply;
pub mod chunkserver_auth;
mod drain;
mod evacuate;
mod forget;
mod last_copies;
pub mod leave;
pub mod maintenance;
mod member;
mod migration;
pub mod order;
pub mod rebuild;
pub mod remove;
pub mod revert;
pub mod rotate;
pub mod site_maintenance;
mod ticket_key;
pub mod upgrade;
pub mod watch;

pub use member::{Manner, Member, Outcome};
