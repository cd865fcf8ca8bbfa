//! What a node remembers: its journal, the agent's state, and the steps of each stage. A
//! [`node::Node`] has its site and its identity, and says whether it is the Master ([`role`]) and which
//! storage it has ([`shared_storage`]).
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod agent;
pub mod backoff;
pub mod carried_over;
pub mod catalog;
pub mod engine;
pub mod events;
pub mod jobs;
pub mod journal;
pub mod node;
pub mod owned_file;
pub mod pause;
pub mod periodic;
pub mod port_delay;
pub mod repeated_error;
pub mod reporter;
pub mod role;
pub mod runtime;
pub mod shared_storage;
pub mod slow_step;
pub mod step;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod unfinished;
pub mod update;
