//! Guests of a dead node start on another one, and none runs twice.
//!
//! A node has a lease ([`life`]), which a Master prolongs each second. Without it the election daemon freezes the
//! guests by the [`terms`] that it has announced, and without that daemon the watchdog resets the machine. So a Master
//! knows from a node's [`silence`] what has stopped there, and decides on each guest's [`takeover`]. It makes a
//! [`plan`], and notes its [`moves`] in `/etc/pve`, where the other nodes find them and [`carry`] them out. A node that
//! returns gets a new lease only after a [`comparison`] of ownership.

pub mod acpi;
pub mod archive;
pub mod carry;
pub mod comparison;
pub use cias_platform::guests::config; // shim
pub mod life;
pub mod migration_target;
pub mod moves;
pub mod opt_out;
pub mod plan;
pub mod processes;
mod reattach;
pub mod restore;
#[cfg(test)]
mod restore_tests;
pub mod returned;
pub mod set_aside;
#[cfg(test)]
mod set_aside_tests;
pub mod silence;
pub mod site_maintenance;
pub mod superseded;
pub mod taken_from;
pub mod takeover;
pub mod terms;
#[cfg(test)]
mod tests;
pub use cias_platform::guests::volume; // shim
