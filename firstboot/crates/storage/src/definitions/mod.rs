//! The storages of Proxmox VE that the site wants, and the step that defines them and the two
//! backup jobs.
//!
//! Files are compared by meaning and not by text, because Proxmox VE writes options and properties
//! in random order (docs/dev/facts.md 19).
//!
//! Each storage and job is created once. What an administrator changes or deletes afterwards stays,
//! until the site file changes in that very key.

pub mod config;
mod limits;
pub(crate) mod record;
pub mod step;
