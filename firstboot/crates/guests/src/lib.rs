//! Everything about guests, which must never run twice. [`plan`] decides each move from an
//! [`inventory`], the journal in `/etc/pve` records it ([`moves`]), and the nodes that are involved
//! carry it out ([`moves::executor`]). The [`outlook`] predicts which guests survive their node.
//!
//! Each node holds a guest lease ([`guest_lease`]), which the Master renews every second. The Master
//! takes the guests of a lost node ([`takeover`]) once that is declared dead or, on Proxmox VE 3.2,
//! has fenced itself ([`self_fencing`]). A node that returns gets a new lease only after it has
//! checked which guests it still owns ([`takeover::ownership_check`]).
//!
//! [`guest_lease`]: cias_election::master::guest_lease
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod failover_context;
pub mod gateway;
pub mod ha;
pub mod hosting;
pub mod inventory;
pub mod local;
mod migrations;
pub mod moves;
pub mod obstacles;
pub mod outlook;
pub mod planner;
pub mod restore;
pub mod self_fencing;
pub mod set_aside;
pub mod takeover;
pub mod tasks;
pub mod templates;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use planner::inventory::{Guest, GuestState, Inventory, TargetNode};
pub(crate) use planner::placement::objection;
pub use planner::plan::{GuestMove, Intent, MoveMethod, Plan, Refusal};
pub use planner::{plan, replan};
