//! Virtual machines of a dead node start on another one, and none runs twice.
//!
//! A node's guests run only as long as its [`life`], which a Master prolongs each second. Without it the guard
//! freezes them, and without the guard the watchdog restarts the machine. So a Master that has not heard a node
//! for [`life::WAIT`] knows that nothing runs there. It makes a [`plan`], and notes its [`moves`] in `/etc/pve`,
//! where the other nodes find them and [`carry`] them out.

pub mod carry;
pub mod config;
pub mod life;
pub mod moves;
pub mod plan;
pub mod processes;
#[cfg(test)]
mod tests;
