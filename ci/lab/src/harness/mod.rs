//! What several scenarios share: installed servers, workstations, and the checks on them.

pub(crate) mod asserts;
pub(crate) mod browser;
pub(crate) mod cluster;
pub mod install_run;
pub(crate) mod intruder;
pub(crate) mod ssh_node;
pub(crate) mod unpack;
pub(crate) mod vlan_switch;
pub(crate) mod workstation;
