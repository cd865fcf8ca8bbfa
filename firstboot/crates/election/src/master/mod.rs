//! The election of the Master (docs/election.md).
//!
//! The nodes vote, and the Master holds a lease that its own firewall enforces. That firewall
//! closes the metadata server's ports before any vote can go to another node, so two Masters never
//! serve at once.
//!
//! [`state`] makes the decisions. It touches no socket, clock or file: the caller brings messages
//! and the time, and executes the actions that come back. [`seat`] adds the voter set and the votes
//! on disk, and [`wire`] the frames. The daemon that runs all this, and its simulator, are in
//! `cias-firstboot`.
//!
//! The models in `ci/model` check the rules.

pub mod defect;
pub mod life;
pub mod memory;
pub mod message;
pub mod metadata;
pub mod roster;
pub mod seat;
pub mod state;
pub mod terms;
pub mod timing;
pub mod voters;
pub mod wire;

#[cfg(test)]
mod tests;
