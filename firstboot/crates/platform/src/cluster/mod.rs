//! The cluster stack of Proxmox VE 3.2: cman, corosync and `pvecm`.

pub mod cman;
pub mod conf;
pub mod conf_recovery;
pub mod credentials;
pub mod database;
pub mod durability;
pub mod liveness;
pub mod members;
mod processes;
pub mod pvecm;
pub mod size;
pub mod snapshot;
pub mod stack;

use anyhow::Result;
use cias_host::system::{Sysroot, System};

use crate::init::{self, ServiceAction};

/// The key with which corosync authenticates the nodes to each other.
pub const COROSYNC_KEY: &str = "/var/lib/pve-cluster/corosync.authkey";

pub const COROSYNC_LOG: &str = "/var/log/cluster/corosync.log";

const CMAN_SERVICE: &str = "cman";

pub(crate) fn is_cman_installed(root: &Sysroot) -> bool {
    init::is_installed(root, CMAN_SERVICE)
}

/// Starts cman. Returns the script's error text, as [`init::force`] does.
pub fn start_cman(system: &System) -> Result<String> {
    init::force(system, CMAN_SERVICE, ServiceAction::Start)
}

/// Stops cman; the other nodes still expect this node's vote. Returns the script's error text.
pub fn stop_cman(system: &System) -> Result<String> {
    init::force(system, CMAN_SERVICE, ServiceAction::Stop)
}

/// Stops cman, and has the other nodes lower their quorum. Returns the script's error text.
pub fn stop_cman_and_withdraw_vote(system: &System) -> Result<String> {
    init::run_script(system, &[CMAN_SERVICE, "stop", "remove"])
}
