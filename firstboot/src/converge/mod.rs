//! Configures a node as its site file says.

pub mod adopt;
pub mod identity;
pub mod network;
pub mod node;
pub mod plan;
pub mod provision;
pub mod rejoin;
pub mod run;
