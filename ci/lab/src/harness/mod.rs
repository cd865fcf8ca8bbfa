//! What several scenarios share: installed servers, saved clusters, and the checks on them.

pub(crate) mod asserts;
pub(crate) mod browser;
pub(crate) mod fleet;
pub mod install_run;
pub(crate) mod intruder;
pub(crate) mod notification_checks;
pub(crate) mod saved_clusters;
pub(crate) mod service_checks;
pub(crate) mod service_cluster;
pub(crate) mod ssh_node;
pub(crate) mod unpack;
pub(crate) mod workstation;
