//! The commands with which a scenario does the same thing on either platform.

use cias_platform::Platform;

/// How an administrator looks at a node, and breaks it.
pub(crate) struct PlatformShell {
    /// The cluster's configuration in `/etc/pve`.
    pub(crate) cluster_conf: &'static str,
    /// What that file has once for each node.
    node_entry: &'static str,
}

const PVE3_SHELL: PlatformShell = PlatformShell {
    cluster_conf: "/etc/pve/cluster.conf",
    node_entry: "<clusternode ",
};

const PVE9_SHELL: PlatformShell = PlatformShell {
    cluster_conf: "/etc/pve/corosync.conf",
    node_entry: "ring0_addr:",
};

impl PlatformShell {
    pub(crate) fn of(platform: Platform) -> &'static Self {
        match platform {
            Platform::Pve3 => &PVE3_SHELL,
            Platform::Pve9 => &PVE9_SHELL,
        }
    }

    /// Expands to the number of nodes in the cluster's configuration.
    pub(crate) fn configured_nodes(&self) -> String {
        format!(
            "$(grep -o '{}' {} | wc -l)",
            self.node_entry, self.cluster_conf
        )
    }
}
