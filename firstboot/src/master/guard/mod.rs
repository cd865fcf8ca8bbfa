//! The election daemon (`cias guard`), the witness, and their simulator (docs/election.md).
//!
//! The decisions are in [`cias_election::master`]. This module connects them to the machine:
//! sockets, the firewall lease, the watchdog and the guests' processes. Every effect goes through
//! one trait, so [`simulate`] runs the same daemon as a node.

pub mod halt;
pub mod keeper;
mod lease;
mod platform;
pub mod process;
pub mod simulate;
mod sockets;
pub mod view;
pub mod witness;

pub use cias_election::master::message; // shim
pub use cias_election::master::roster; // shim
pub use cias_election::master::seat; // shim
pub use cias_election::master::state; // shim
pub use cias_election::master::timing; // shim
pub use cias_election::master::voters; // shim
pub use cias_election::master::wire; // shim
