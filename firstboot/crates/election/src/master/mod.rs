//! The election of the Master (docs/dev/election.md).
//!
//! The nodes vote, and the Master holds a lease that its own firewall enforces. That firewall
//! closes the metadata server's ports before any vote can go to another node, so two Masters never
//! serve at once.
//!
//! [`state`] makes the decisions. It touches no socket, clock or file: the caller brings messages
//! and the time, and executes the actions that come back. [`participant`] adds the voter set and
//! the votes on disk, and [`wire`] the frames. The daemon that runs all this, and its simulator,
//! are in `cias-failover`.
//!
//! The models in `ci/model` check the rules.

pub mod defect;
pub mod guest_lease;
pub mod message;
pub mod metadata;
pub mod participant;
pub mod self_fencing;
pub mod state;
pub mod timing;
pub mod voter_set;
pub mod voters;
pub mod votes_file;
pub mod wire;

#[cfg(test)]
mod tests;
