//! Which node is the Master: nodes vote, and the Master's own kernel closes the metadata server's ports
//! before a vote can go to another node.
//!
//! [`state`] makes the decisions. It touches no socket, clock or file: the caller brings messages and the
//! time, and carries out what comes back. So [`simulate`] runs the same code as a node's [`process`].
//!
//! The rules are proven with a model, `ci/model/master.pml`, whose names are used here.

pub mod halt;
pub mod keeper;
mod lease;
mod memory;
pub mod message;
mod platform;
pub mod process;
pub mod roster;
pub mod seat;
pub mod simulate;
mod sockets;
pub mod state;
pub mod timing;
pub mod view;
pub mod voters;
pub mod wire;
pub mod witness;

#[cfg(test)]
mod tests;
