//! The storages of Proxmox VE that the site wants, and the two backup schedules.
//!
//! Files are compared by meaning and not by text, because Proxmox VE writes options and properties
//! in random order (docs/facts.md 19). Anything else that an administrator has defined stays.

pub mod config;
mod jobs;
pub(crate) mod reserve;
pub mod schedule;
pub mod step;
