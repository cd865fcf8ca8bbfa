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
pub fn of(root: &Sysroot) -> &'static dyn ClusterStack {
    of_platform(Platform::of(root))
}

pub fn of_platform(platform: Platform) -> &'static dyn ClusterStack {
    match platform {
        Platform::Pve3 => &cman::Cman,
        Platform::Pve9 => &corosync::Corosync,
    }
}

/// What differs between the cluster stacks. The other modules here build on it, and work on both.
pub trait ClusterStack: Sync {
    // Files

    /// The cluster's name and its list of nodes, on pmxcfs.
    fn shared_conf(&self) -> &'static str;

    /// This node's copy of [`ClusterStack::shared_conf`], which is what the daemon reads.
    fn local_conf(&self) -> &'static str;

    /// Parses either copy. A truncated file yields what stands before the cut.
    fn parse_conf(&self, text: &str) -> ClusterConf;

    /// The files that `pvecm` leaves in place of the shared configuration if its edit is
    /// interrupted, the previous version first.
    fn interrupted_edit_files(&self) -> &'static [&'static str];

    /// The key with which corosync authenticates the nodes to each other.
    fn key_file(&self) -> &'static str;

    /// The directory in which the daemon remembers its last membership, if it must be emptied for
    /// another cluster.
    fn state_dir(&self) -> Option<&'static str>;

    /// The files on pmxcfs in which an administrator's settings may name a node.
    fn files_naming_nodes(&self) -> &'static [&'static str];

    // The daemon

    /// The name of the daemon's service, also for messages.
    fn daemon(&self) -> &'static str;

    /// The daemon's own log, if it has one beside the system's.
    fn log_file(&self) -> Option<&'static str>;

    /// For messages: where the daemon's log is to be read.
    fn log_advice(&self) -> &'static str;

    /// For messages: the command line that starts the daemon.
    fn start_advice(&self) -> &'static str;

    /// Starts the daemon. Returns the error text, which is empty after a success.
    fn start_daemon(&self, system: &System) -> Result<String>;

    /// Whether daemons that reach each other can stay in separate rings.
    fn can_stay_split(&self) -> bool;

    /// Whether a pmxcfs that has lost the daemon can be relied on to connect to a new one.
    fn pmxcfs_always_reconnects(&self) -> bool;

    /// Stops the daemon on a node that will not come back. Returns the error text.
    fn withdraw(&self, system: &System) -> Result<String>;

    /// Whether [`ClusterStack::withdraw`] also has the other nodes lower their quorum.
    fn withdrawal_lowers_quorum(&self) -> bool;

    /// Tells the other nodes that this one is about to be reset, if they need to know. Gives up
    /// after a few seconds, because nothing may prevent the reset.
    fn leave_before_reset(&self, root: &Sysroot);

    /// Whether a daemon that does not run is known to have been stopped by a command.
    fn was_stopped_cleanly(&self, system: &System) -> Result<bool>;

    /// The services that must be stopped before [`ClusterStack::withdraw`], in that order.
    fn dependent_services(&self) -> &'static [&'static str];

    /// Fails if the daemon cannot be stopped here without harm to guests.
    fn require_stoppable(&self, root: &Sysroot) -> Result<()>;

    /// Stops pmxcfs and the daemon, even if they hang.
    fn stop_all(&self, system: &System) -> Result<()>;

    /// Starts what [`ClusterStack::stop_all`] has stopped, once pmxcfs runs again.
    fn start_after_pmxcfs(&self, system: &System) -> Result<()>;

    /// The services that fail at a boot without pmxcfs, and that nothing starts again.
    fn services_failing_without_pmxcfs(&self) -> &'static [&'static str];

    // Membership

    /// The group in which the nodes of the cluster `name` talk; `None` if they use unicast.
    fn multicast_group(&self, name: &str) -> Option<Ipv4Addr>;

    /// Whether a server with the version `other` of Proxmox VE may join a Master that has `own`.
    fn accepts_version(&self, own: &str, other: &str) -> bool;

    /// Whether a removed server joins again under its former name and address, even if the site
    /// file does not fix them.
    fn returning_server_keeps_name(&self) -> bool;

    /// The options with which `pvecm add` asks no question.
    fn join_options(&self) -> &'static [&'static str];

    /// Repairs what a power cut during `pvecm create` has left unusable.
    fn repair_creation(&self, root: &Sysroot) -> Result<()>;

    /// The number for `pvecm expected` with which the nodes that are online have quorum.
    fn lowest_expected_votes(&self, system: &System) -> Result<u32>;

    fn size_limits(&self) -> SizeLimits;

    // ssh between the nodes

    /// The file on pmxcfs that has the host key of `node`.
    fn known_hosts_file(&self, node: &str) -> String;

    /// The link through which plain ssh reads that file, if all nodes share one.
    fn known_hosts_link(&self) -> Option<&'static str>;

    /// The values for `ssh -o` with which ssh finds the host key of `node`.
    fn ssh_options(&self, root: &Sysroot, node: &str) -> Vec<String>;
}

/// Whether two versions of Proxmox VE, such as `3.2-4` and `9.2.11`, begin with the same number.
pub fn is_same_series(one: &str, other: &str) -> bool {
    one.split('.').next() == other.split('.').next()
}
