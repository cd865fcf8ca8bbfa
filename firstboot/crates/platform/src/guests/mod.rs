//! VMs and containers: their configurations, and the programs that act on them.

pub mod commands;
pub mod config;
pub mod list;
pub mod local;
pub mod settings;
mod task_log;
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
    Container,
}

impl GuestKind {
    pub const ALL: [Self; 2] = [Self::Vm, Self::Container];

    /// The name of the directory in which each node keeps the configurations of such guests.
    pub const fn dir_name(self) -> &'static str {
        match self {
            Self::Vm => "qemu-server",
            Self::Container => "openvz",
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
