//! The daemons that elect the Master and take over for a node that has failed, and the commands that
//! talk to them.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

mod channel;
pub mod daemon;
pub mod dead;
pub mod elector;
mod fitness;
pub mod manager;
pub mod rival_chunks;
mod rpc;
pub mod self_fencing;
pub mod shutdown;
mod succession;
pub mod switch;
