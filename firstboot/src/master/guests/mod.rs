//! Moves guests between nodes, without ever running a guest twice. [`cias_guests`] plans each move
//! from an [`inventory`], the journal in `/etc/pve` records it ([`moves`]), and the nodes that are
//! involved carry it out ([`executor`]).
//!
//! Each node holds a guest lease ([`guest_lease`]), which the Master renews every second. When the
//! lease expires, the node's election daemon freezes the guests as it has announced
//! ([`fencing_policy`]). If that daemon is dead, the watchdog resets the node.
//!
//! So the Master can conclude from a node's absence what has stopped there ([`absence`]). It
//! decides whether it may take each guest ([`takeover`]). A node that returns gets a new lease only
//! after it has checked which guests it still owns ([`ownership_check`]).
//!
//! [`guest_lease`]: cias_election::master::guest_lease
//! [`fencing_policy`]: cias_election::master::fencing_policy

pub(crate) mod absence;
pub(crate) mod acpi;
pub mod archive;
pub(crate) mod control;
pub(crate) mod dead_mount;
pub(crate) mod executor;
#[cfg(test)]
mod executor_tests;
mod guest_sync;
pub(crate) mod ha_manager;
pub(crate) mod ha_resources;
mod hand_over;
pub(crate) mod hibernation;
pub(crate) mod inventory;
mod local_disk;
pub(crate) mod migration_target;
pub(crate) mod moves;
pub(crate) mod opt_out;
pub(crate) mod outlook;
pub(crate) mod ownership_check;
pub mod processes;
pub(crate) mod put_back;
mod reattach;
pub(crate) mod restore;
#[cfg(test)]
mod restore_pve9_tests;
#[cfg(test)]
mod restore_tests;
pub(crate) mod returned;
pub(crate) mod revert_steps;
pub(crate) mod set_aside;
#[cfg(test)]
mod set_aside_tests;
pub mod site_maintenance;
pub(crate) mod superseded;
pub(crate) mod taken_from;
pub(crate) mod takeover;
#[cfg(test)]
mod tests;
