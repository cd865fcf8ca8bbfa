//! Restarts the guests of a dead node on other nodes, without ever running a guest twice.
//!
//! Each node holds a guest lease ([`guest_lease`]), which the Master renews every second. When the
//! lease expires, the node's election daemon freezes the guests as it has announced
//! ([`fencing_policy`]). If that daemon is dead, the watchdog resets the node.
//!
//! So the Master can conclude from a node's absence what has stopped there ([`absence`]). It
//! decides whether to take each guest ([`takeover`]), chooses a node for it ([`placement`]), and
//! records the move in `/etc/pve` ([`moves`]). The nodes that are involved find it there and carry
//! it out ([`move_steps`]). A node that returns gets a new lease only after it has checked which
//! guests it still owns ([`ownership_check`]).
//!
//! [`guest_lease`]: cias_election::master::guest_lease
//! [`fencing_policy`]: cias_election::master::fencing_policy

pub(crate) mod absence;
pub(crate) mod acpi;
pub mod archive;
pub(crate) mod ha_resources;
mod local_disk;
pub(crate) mod migration_target;
pub(crate) mod move_steps;
pub(crate) mod moves;
pub(crate) mod opt_out;
pub(crate) mod ownership_check;
pub(crate) mod placement;
pub mod processes;
mod reattach;
pub(crate) mod restore;
#[cfg(test)]
mod restore_pve9_tests;
#[cfg(test)]
mod restore_tests;
pub(crate) mod returned;
pub(crate) mod set_aside;
#[cfg(test)]
mod set_aside_tests;
pub mod site_maintenance;
pub(crate) mod superseded;
pub(crate) mod taken_from;
pub(crate) mod takeover;
#[cfg(test)]
mod tests;
