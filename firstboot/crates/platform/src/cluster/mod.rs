//! The cluster stack: pmxcfs, `pvecm`, and the daemon that decides who is a member. That daemon is
//! cman on Proxmox VE 3.2, and corosync 3 on Proxmox VE 9.

mod cman;
pub mod conf;
pub mod conf_recovery;
mod corosync;
pub mod credentials;
pub mod daemon;
pub mod database;
pub mod durability;
pub mod ha_fencing;
pub mod ha_reset;
pub mod liveness;
pub mod members;
pub mod node_files;
pub mod pmxcfs_crash;
mod processes;
pub mod pvecm;
pub mod qdevice;
pub mod snapshot;
pub mod stack;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod votes;

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::system::{Sysroot, System};

use self::conf::ClusterConf;
use self::members::SizeLimits;
use crate::Platform;

/// The cluster stack of the node at `root`.
pub fn of(root: &Sysroot) -> &'static ClusterStack {
    of_platform(Platform::of(root))
}

pub fn of_platform(platform: Platform) -> &'static ClusterStack {
    match platform {
        Platform::Pve3 => &cman::CMAN,
        Platform::Pve9 => &corosync::COROSYNC,
    }
}

/// What differs between the cluster stacks. The other modules here build on it, and work on both.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ClusterStack {
    /// The cluster's name and its list of nodes, on pmxcfs.
    pub shared_conf: &'static str,
    /// This node's copy of [`ClusterStack::shared_conf`], which is what the daemon reads.
    pub local_conf: &'static str,
    /// The files that `pvecm` leaves in place of the shared configuration if its edit is
    /// interrupted, the previous version first.
    pub interrupted_edit_files: &'static [&'static str],
    /// The key with which corosync authenticates the nodes to each other.
    pub key_file: &'static str,
    /// The directory in which the daemon remembers its last membership, if it must be emptied for
    /// another cluster.
    pub state_dir: Option<&'static str>,
    /// The files on pmxcfs in which an administrator's settings may name a node.
    pub files_naming_nodes: &'static [&'static str],
    /// The link through which plain ssh reads the host keys, if all nodes share one.
    pub known_hosts_link: Option<&'static str>,
    /// The name of the daemon's service, also for messages.
    pub daemon: &'static str,
    /// The daemon's own log, if it has one beside the system's.
    pub log_file: Option<&'static str>,
    /// For messages: where the daemon's log is to be read.
    pub log_advice: &'static str,
    /// For messages: the command line that starts the daemon.
    pub start_advice: &'static str,
    /// Whether daemons that reach each other can stay in separate rings.
    pub can_stay_split: bool,
    /// Whether a pmxcfs that has lost the daemon can be relied on to connect to a new one.
    pub pmxcfs_always_reconnects: bool,
    /// Whether [`ClusterDriver::withdraw`] also has the other nodes lower their quorum.
    pub withdrawal_lowers_quorum: bool,
    /// The services that must be stopped before [`ClusterDriver::withdraw`], in that order.
    pub dependent_services: &'static [&'static str],
    /// The services that fail at a boot without pmxcfs, and that nothing starts again.
    pub services_failing_without_pmxcfs: &'static [&'static str],
    /// Whether a removed server joins again under its former name and address, even if the site
    /// file does not fix them.
    pub returning_server_keeps_name: bool,
    /// The options with which `pvecm add` asks no question.
    pub join_options: &'static [&'static str],
    pub size_limits: SizeLimits,
    pub driver: &'static dyn ClusterDriver,
}

/// The work that each cluster stack does in its own way.
pub trait ClusterDriver: Sync {
    /// Parses either copy of the configuration. A truncated file yields what stands before the cut.
    fn parse_conf(&self, text: &str) -> ClusterConf;

    /// Starts the daemon. Returns the error text, which is empty after a success.
    fn start_daemon(&self, system: &System) -> Result<String>;

    /// Stops the daemon on a node that will not come back. Returns the error text.
    fn withdraw(&self, system: &System) -> Result<String>;

    /// Tells the other nodes that this one is about to be reset, if they need to know. Gives up
    /// after a few seconds, because nothing may prevent the reset.
    fn leave_before_reset(&self, root: &Sysroot);

    /// Whether a daemon that does not run is known to have been stopped by a command.
    fn was_stopped_cleanly(&self, system: &System) -> Result<bool>;

    /// Fails if the daemon cannot be stopped here without harm to guests.
    fn require_stoppable(&self, root: &Sysroot) -> Result<()>;

    /// Stops pmxcfs and the daemon, even if they hang.
    fn stop_all(&self, system: &System) -> Result<()>;

    /// Starts what [`ClusterDriver::stop_all`] has stopped, once pmxcfs runs again.
    fn start_after_pmxcfs(&self, system: &System) -> Result<()>;

    /// The group in which the nodes of the cluster `name` talk; `None` if they use unicast.
    fn multicast_group(&self, name: &str) -> Option<Ipv4Addr>;

    /// Whether a server with the version `other` of Proxmox VE may join a Master that has `own`.
    fn accepts_version(&self, own: &str, other: &str) -> bool;

    /// Repairs what a power cut during `pvecm create` has left unusable.
    fn repair_creation(&self, root: &Sysroot) -> Result<()>;

    /// The number for `pvecm expected` with which the nodes that are online have quorum.
    fn lowest_expected_votes(&self, system: &System) -> Result<u32>;

    /// The file on pmxcfs that has the host key of `node`.
    fn known_hosts_file(&self, node: &str) -> String;

    /// The values for `ssh -o` with which ssh finds the host key of `node`.
    fn ssh_options(&self, root: &Sysroot, node: &str) -> Vec<String>;
}

/// Whether two versions of Proxmox VE, such as `3.2-4` and `9.2.11`, begin with the same number.
pub fn is_same_series(one: &str, other: &str) -> bool {
    one.split('.').next() == other.split('.').next()
}
