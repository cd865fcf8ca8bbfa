//! VMs and containers: their configurations, and the programs that act on them.

mod binding_keys;
pub mod commands;
pub mod config;
pub mod datasets;
pub mod ha;
pub mod ha_rules;
pub mod ha_status;
pub mod list;
pub mod local;
pub mod lvm;
pub mod power_tasks;
pub mod presence;
#[cfg(test)]
mod pve9_tests;
pub mod settings;
pub mod snippets;
pub mod template;
pub mod vma;
pub mod volume;

use serde::{Deserialize, Serialize};

use crate::pmxcfs;

/// The backup program, as cron tables and process lists name it.
pub const BACKUP_PROGRAM: &str = "vzdump";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuestKind {
    /// A KVM virtual machine.
    #[serde(rename = "machine")]
    Vm,
    /// An `OpenVZ` container.
    #[serde(rename = "container")]
    OpenVz,
    /// An LXC container, whose configuration has the format of a VM's.
    Lxc,
}

impl GuestKind {
    /// A platform has only one kind of container, and no guests of the other.
    pub const ALL: [Self; 3] = [Self::Vm, Self::OpenVz, Self::Lxc];

    pub fn is_container(self) -> bool {
        self != Self::Vm
    }

    /// The kind of the guests in a directory of that name.
    pub fn from_dir_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.dir_name() == name)
    }

    /// The name of the directory in which each node keeps the configurations of such guests.
    pub const fn dir_name(self) -> &'static str {
        match self {
            Self::Vm => "qemu-server",
            Self::OpenVz => "openvz",
            Self::Lxc => "lxc",
        }
    }

    /// The directory with the configurations of such guests that belong to `node`.
    pub fn config_dir(self, node: &str) -> String {
        format!("{}/{}", pmxcfs::node_dir(node), self.dir_name())
    }

    /// The directory with the configurations of such guests that belong to this node.
    pub(crate) fn local_config_dir(self) -> String {
        format!("{}/{}", pmxcfs::LOCAL_NODE_LINK, self.dir_name())
    }

    /// The configuration file of guest `id` while it belongs to `node`.
    pub fn config_file(self, node: &str, id: u32) -> String {
        format!("{}/{id}.conf", self.config_dir(node))
    }

    /// The configuration file of guest `id` while it belongs to this node.
    pub fn local_config_file(self, id: u32) -> String {
        format!("{}/{id}.conf", self.local_config_dir())
    }
}
