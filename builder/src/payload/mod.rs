//! The packages that a build adds: our own, the shipped storage, and the user's.

pub(crate) mod choose;
pub(crate) mod closure;
pub mod installed;
pub(crate) mod local_debs;
pub mod lock;
pub(crate) mod naming;
pub mod node_package;
pub(crate) mod node_program;
pub mod profile;
pub mod request;
pub mod shipped;
pub mod versions;
