//! The packages that a build adds: our own, keepalived and MooseFS, and the user's.

mod apt_sources;
pub(crate) mod base_system;
pub(crate) mod ceph;
pub(crate) mod choose;
pub(crate) mod closure;
mod file_conflicts;
pub mod installed;
pub(crate) mod local_debs;
pub mod lock;
pub(crate) mod mirrors;
pub(crate) mod naming;
pub mod node_package;
pub(crate) mod node_program;
pub mod profile;
pub mod request;
pub(crate) mod rules;
pub mod shipped;
pub mod versions;
