//! What several scenarios share: installed servers, saved clusters, and the checks on them.

pub mod asserts;
pub mod fleet;
pub mod install_run;
pub mod intruder;
pub mod manual_install;
pub mod notification_checks;
pub mod saved_clusters;
pub mod service_checks;
pub mod service_cluster;
pub mod ssh_node;
pub mod unpack;
pub mod workstation;
