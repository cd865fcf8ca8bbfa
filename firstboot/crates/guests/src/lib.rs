//! The one planner for every move of a guest: an [`Inventory`] and an [`Intent`] go in, and a
//! [`Plan`] of moves and refusals comes out. This crate does no I/O.
//!
//! The node's `master::guests` gathers inventories, keeps the journal and executes the moves.

mod inventory;
mod placement;
mod plan;
mod planner;
#[cfg(test)]
mod tests;

pub use inventory::{Guest, GuestState, Inventory, TargetNode};
pub use placement::objection;
pub use plan::{GuestMove, Intent, MoveMethod, Plan, Refusal};
pub use planner::{plan, replan};
