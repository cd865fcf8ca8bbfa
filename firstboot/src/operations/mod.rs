//! What changes a running cluster (docs/operations.md). Each command may be killed at any moment and run again.

pub mod apply;
pub mod chunkserver_auth;
mod drain;
mod evacuate;
mod forget;
pub mod leave;
pub mod maintenance;
mod member;
pub mod order;
pub mod rebuild;
pub mod remove;
pub mod rotate;
mod ticket_key;
pub mod upgrade;
pub mod watch;

pub use member::{Manner, Member, Outcome};
