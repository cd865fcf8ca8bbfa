//! The election daemon (`cias guard`), the witness, and their simulator (docs/dev/election.md).
//!
//! The decisions are in [`cias_election::master`]. This module connects them to the machine:
//! sockets, the firewall lease, the watchdog and the guests' processes. Every effect goes through
//! one trait, so [`simulate`] runs the same daemon as a node.

pub mod daemon;
pub(crate) mod environment;
mod firewall;
pub mod shutdown;
pub mod simulate;
mod sockets;
pub mod witness;
