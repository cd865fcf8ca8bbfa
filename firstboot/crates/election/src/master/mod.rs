//! The election of the Master.

pub mod metadata;
