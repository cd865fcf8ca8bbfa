//! What the nodes tell each other about the setup of Ceph, through `/etc/pve`.

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_platform::pmxcfs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How far the cluster has ever come. It never goes back, so what the administrator destroys is not
/// made again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ClusterStage {
    #[default]
    New,
    HasMonitor,
    PoolBegun,
    Done,
}

/// How far the `CephFS` has ever come. Like [`ClusterStage`], it never goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum CephFsStage {
    #[default]
    New,
    /// From now on, the file system and the pools with its name are those of CIAS.
    Begun,
    /// Only the storage is missing.
    Made,
    Done,
    /// The administrator has had a `CephFS` first.
    Foreign,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ClusterRecord {
    stage: ClusterStage,
    #[serde(default)]
    pub(super) cephfs: CephFsStage,
    /// The value of `ceph.osd_memory_gib` that Ceph was last given.
    pub(super) osd_memory_gib: Option<u64>,
}

/// A node's claim to one of the monitors. It outlasts a monitor that the administrator destroys, but
/// not the node's removal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Seat {
    #[default]
    None,
    Begun,
    Done,
}

/// Only the node itself writes its report, except for the seat of a node that is gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    /// The major version of Ceph's packages, once they are installed.
    pub(super) major: Option<u32>,
    pub(super) seat: Seat,
    /// The disks that have an OSD, while the cluster has no Ceph.
    pub(super) old_osd_disks: Vec<String>,
    /// The node has made its metadata server, or needs none. It outlasts one that the administrator
    /// destroys.
    pub(super) is_metadata_server_settled: bool,
}

impl ClusterRecord {
    pub(super) fn read(root: &Sysroot) -> Result<Self> {
        read(root, pmxcfs::cias::CEPH_SETUP)
    }

    pub(super) fn update(root: &Sysroot, change: impl FnOnce(&mut Self)) -> Result<()> {
        with_lock(root, || {
            let mut record = Self::read(root)?;
            change(&mut record);
            write(root, pmxcfs::cias::CEPH_SETUP, &record)
        })
    }
}

impl ClusterStage {
    pub(super) fn read(root: &Sysroot) -> Result<Self> {
        Ok(ClusterRecord::read(root)?.stage)
    }

    pub(super) fn record(self, root: &Sysroot) -> Result<()> {
        ClusterRecord::update(root, |record| record.stage = self.max(record.stage))
    }
}

impl NodeReport {
    pub(super) fn read(root: &Sysroot, node: &str) -> Result<Self> {
        read(root, &pmxcfs::cias::node_ceph(node))
    }

    pub(super) fn update(root: &Sysroot, node: &str, change: impl FnOnce(&mut Self)) -> Result<()> {
        let old = Self::read(root, node)?;
        let mut new = old.clone();
        change(&mut new);
        if new == old {
            return Ok(());
        }
        write(root, &pmxcfs::cias::node_ceph(node), &new)
    }
}

pub(super) fn with_lock(root: &Sysroot, work: impl FnOnce() -> Result<()>) -> Result<()> {
    pmxcfs::with_lock(root, "cias-ceph", work)
}

fn read<T: Default + DeserializeOwned>(root: &Sysroot, file: &str) -> Result<T> {
    let text = pmxcfs::read_or_empty(root, file)?;
    if text.is_empty() {
        return Ok(T::default());
    }
    serde_json::from_str(&text).with_context(|| format!("reading {file}"))
}

fn write(root: &Sysroot, file: &str, value: &impl Serialize) -> Result<()> {
    pmxcfs::write_shared(&root.path(file), serde_json::to_string(value)?)
}
