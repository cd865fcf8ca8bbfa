//! The stage *identity*: settles this node's name and address, and writes the files that hold them.
//! The stage runs early in the boot, before the network and before the first start of the cluster file
//! system, so that its database never sees a wrong name (docs/dev/facts.md 8 and 9).

mod extra_networks;
pub mod hardware;
pub(crate) mod interfaces;
mod lan_address;
mod merge;
pub(crate) mod network_change;
pub(crate) mod nic_names;
pub(crate) mod plan;
pub(crate) mod recovery;
mod role;
mod stanzas;
mod steps;

pub use plan::{ExistingFiles, IdentityPlan};
pub(crate) use role::{BootstrapState, decide_role};
