//! What several scenarios share: installed servers, saved clusters, and the checks on them.

pub mod ssh_node;
pub mod unpack;
