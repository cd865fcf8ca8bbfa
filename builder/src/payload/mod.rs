//! The packages that a build adds: our own, the shipped storage, and the user's.

pub mod choose;
pub mod closure;
pub mod installed;
pub mod local_debs;
pub mod lock;
pub mod naming;
pub mod node_package;
pub mod node_program;
pub mod profile;
pub mod request;
pub mod shipped;
pub mod versions;
