//! The commands that change a running cluster (docs/operations.md). Each may be killed at any
//! moment and run again.

mod adopt;
pub mod apply;
pub mod chunkserver_auth;
mod drain;
mod evacuate;
mod forget;
mod last_copies;
pub mod leave;
mod local_node;
pub mod maintenance;
mod migration;
pub mod rebuild;
pub mod remove;
mod report;
mod request;
pub mod revert;
pub mod rotate;
mod serve;
pub mod site_maintenance;
mod ticket_key;
pub mod upgrade;
pub mod watch;

pub use local_node::{Confirmation, LocalNode};
pub use report::OperationReport;
pub use serve::{run_operation, serve_request};
