//! What a cluster consists of.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{Cluster, Daemon, Programs};

#[must_use]
pub struct Plan {
    pub(super) programs: Programs,
    /// What each node starts when it is powered on.
    pub(super) daemons: Vec<Vec<Daemon>>,
    pub(super) settings: Vec<(Daemon, String)>,
    pub(super) other_programs: Vec<(usize, Daemon, Programs)>,
    pub(super) has_key: bool,
    pub(super) data_mib: u64,
    pub(super) file_system: &'static str,
    pub(super) disk_suffix: String,
    pub(super) allocated_in: Option<PathBuf>,
}

impl Plan {
    /// Each node has a chunkserver and a mount, and node 0 also the metadata server. Files have two
    /// copies.
    pub fn new(programs: Programs, nodes: usize) -> Self {
        let mut daemons = vec![vec![Daemon::Chunkserver, Daemon::Mount]; nodes];
        daemons[0].push(Daemon::Master);
        Self {
            programs,
            daemons,
            settings: Vec::new(),
            other_programs: Vec::new(),
            has_key: false,
            data_mib: 16 * 1024,
            file_system: "ext4",
            disk_suffix: String::new(),
            allocated_in: None,
        }
    }

    pub fn daemons(mut self, node: usize, daemons: &[Daemon]) -> Self {
        self.daemons[node] = daemons.to_vec();
        self
    }

    /// Calls [`super::Node::set`] on each node.
    pub fn setting(mut self, daemon: Daemon, line: &str) -> Self {
        self.settings.push((daemon, line.to_owned()));
        self
    }

    /// Takes one daemon from another build.
    pub fn programs(mut self, node: usize, daemon: Daemon, programs: Programs) -> Self {
        self.other_programs.push((node, daemon, programs));
        self
    }

    /// Calls [`super::Node::require_key`] on each node.
    pub fn with_key(mut self) -> Self {
        self.has_key = true;
        self
    }

    /// The size of each data disk.
    pub fn data_mib(mut self, mib: u64) -> Self {
        self.data_mib = mib;
        self
    }

    /// `ext3` or `ext4`.
    pub fn file_system(mut self, name: &'static str) -> Self {
        self.file_system = name;
        self
    }

    /// What follows the path in `mfshdd.cfg`.
    pub fn disk_suffix(mut self, suffix: &str) -> Self {
        suffix.clone_into(&mut self.disk_suffix);
        self
    }

    /// Makes disks for measuring: their files are in `directory`, have no holes, and bypass this
    /// machine's page cache. They are mounted as a real node mounts them, and their flushes can be
    /// slowed down.
    pub fn allocated_in(mut self, directory: &Path) -> Self {
        self.allocated_in = Some(directory.to_owned());
        self
    }

    /// Makes the disks and the network, and starts no daemon.
    pub fn create(self) -> Result<Cluster> {
        Cluster::create(self)
    }

    /// Returns once files can be written.
    pub fn start(self) -> Result<Cluster> {
        let all: Vec<usize> = (0..self.daemons.len()).collect();
        let cluster = self.create()?;
        cluster.power_on(&all)?;
        cluster.sync()?;
        Ok(cluster)
    }
}
