//! The commands that change a running cluster (docs/dev/operations.md). Each may be killed at any
//! moment and run again.
//!
//! The modules are listed from top to bottom, and each uses only those below it.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

mod serve; // The entry point of every operation, and the receiving side of requests.

pub mod watch; // What the agent does by itself about power cuts, dead nodes and hung mounts.

pub mod recovery; // `cias rebuild`, `recover` and `revert`.

pub mod site_apply; // `cias site apply`.

pub mod upgrades; // `cias update` and `upgrade`.

pub mod settings; // A new site file, `cias rotate` and `chunkserver-auth`.

pub mod departures; // `cias leave` and `remove`.

pub mod maintenance; // `cias maintenance`.

pub mod storage; // `cias disk` and `repair`, and whether the storage can spare a node.

pub mod evacuation; // Takes the guests and the Master's role off a node.

pub mod common; // The local node, locks, requests and reports.

#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use common::local_node::{Confirmation, LocalNode};
pub use common::report::OperationReport;
pub use serve::{run_cluster_operation, run_operation, serve_request};
