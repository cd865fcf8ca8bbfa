//! A cluster of three nodes that stores images with two copies.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cias_storage::moosefs::config_file::ConfigFile;
use cias_storage::moosefs::dialect::V4;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::Pid;
use storage_lab::{
    Cluster, Daemon, Drive, Node, Plan, Programs, SLOW_FLUSH, flushes_of, wait_until,
};

use super::workloads::{Hardware, Image};

const NODES: [usize; 3] = [0, 1, 2];

/// As on real nodes, each chunkserver has a label, which the node's own mount prefers.
const LABELS: [&str; 3] = ["A", "B", "C"];

/// Written by `ceph.sh`.
const CEPH_SETTINGS: &str = "/run/ceph.conf";

/// The order is that of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum ContenderKind {
    /// The shipped MooseFS, or that of --moosefs
    Ours,
    /// Debian 13's MooseFS
    Unpatched,
    /// Debian 13's Ceph
    Ceph,
}

impl ContenderKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Unpatched => "unpatched",
            Self::Ceph => "Ceph",
        }
    }
}

/// The defaults, but for rebalancing. The local copies fill these small disks much more unevenly than
/// real ones, and MooseFS would move them away during the runs.
const NO_REBALANCING: &str = "CHUNKS_WRITE_REP_LIMIT = 2,1,0,0,4";

enum Storage {
    MooseFs,
    Ceph,
}

pub struct Contender {
    storage: Storage,
    cluster: Cluster,
    data_disks: Vec<PathBuf>,
    qemu_img: PathBuf,
}

/// What all contenders have in common.
pub struct Testbed<'a> {
    pub work: &'a Path,
    /// The directory of `debian.sh`. All contenders use its QEMU.
    pub debian: &'a Path,
    pub data_mib: u64,
}

impl Testbed<'_> {
    fn create(&self, storage: Storage) -> Result<Contender> {
        let mut plan = Plan::new(Programs::at(self.debian), NODES.len()).daemons(0, &Daemon::ALL);
        for &node in &NODES[1..] {
            plan = plan.daemons(
                node,
                &[Daemon::Metalogger, Daemon::Chunkserver, Daemon::Mount],
            );
        }
        let cluster = plan
            .setting(Daemon::Chunkserver, "HDD_LEAVE_SPACE_DEFAULT = 64MiB")
            .setting(Daemon::Master, NO_REBALANCING)
            .file_system("ext3")
            .data_mib(self.data_mib)
            .allocated_in(self.work)
            .create()?;
        let data_disks = cluster
            .nodes()
            .iter()
            .map(Node::data_device)
            .collect::<Result<_>>()?;
        Ok(Contender {
            storage,
            cluster,
            data_disks,
            qemu_img: self.debian.join("usr/bin/qemu-img"),
        })
    }

    /// Starts the build that is unpacked in `tree`.
    pub fn start_moosefs(&self, tree: &Path) -> Result<Contender> {
        let contender = self.create(Storage::MooseFs)?;
        let cluster = &contender.cluster;
        for (node, label) in cluster.nodes().iter().zip(LABELS) {
            apply_product_settings(node, label)?;
            if Programs::at(tree).knows_storage_key()? {
                node.require_key()?;
            }
            for daemon in Daemon::ALL {
                node.set_programs(daemon, Programs::at(tree));
            }
        }

        // A metalogger confirms nothing until there is saved metadata to restore from.
        let master = cluster.node(0);
        master.start(Daemon::Master)?;
        master.start(Daemon::Mount)?;
        master.stop(Daemon::Mount)?;
        master.stop(Daemon::Master)?;

        // One of the two other nodes confirms each change. An unpatched server ignores this.
        let quorum = master.system().join("quorum");
        let [second, third] = [1, 2].map(|node| cluster.node(node).address());
        fs::write(&quorum, format!("1 1 0.0.0.0\n{second} 1\n{third} 1\n"))?;
        master.set(
            Daemon::Master,
            &format!("CHANGELOG_QUORUM_FILE = {}", quorum.display()),
        )?;

        cluster.power_on(&NODES)?;
        Ok(contender)
    }

    pub fn start_ceph(&self) -> Result<Contender> {
        let contender = self.create(Storage::Ceph)?;
        let take_step = |step: &str, number: usize| {
            let node = contender.cluster.node(number);
            let script = node.system().join("ceph.sh");
            fs::write(&script, include_str!("ceph.sh"))?;
            let disk = &contender.data_disks[number];
            node.run(
                "sh",
                &[
                    &script,
                    &self.debian,
                    &step,
                    &number.to_string(),
                    &node.system(),
                    disk,
                ],
            )
        };
        for step in ["monitor", "osd"] {
            for node in NODES {
                take_step(step, node).context("starting Ceph")?;
            }
        }
        wait_until("Ceph's OSDs", || take_step("wait", 0).is_ok())?;
        Ok(contender)
    }
}

/// The id in `chunk_ID_VERSION.mfs`.
fn chunk_id(file: &Path) -> Option<String> {
    Some(file.file_name()?.to_str()?.split('_').nth(1)?.to_owned())
}

fn apply_product_settings(node: &Node, label: &str) -> Result<()> {
    for (daemon, file) in [
        (Daemon::Master, ConfigFile::Master),
        (Daemon::Metalogger, ConfigFile::Metalogger),
        (Daemon::Chunkserver, ConfigFile::Chunkserver),
    ] {
        for (key, value) in V4.specific_settings(file) {
            node.set(daemon, &format!("{key} = {value}"))?;
        }
    }
    for option in V4.mount_options {
        node.set(Daemon::Mount, option)?;
    }
    node.set(Daemon::Chunkserver, &format!("LABELS = {label}"))?;
    node.set(Daemon::Mount, &format!("mfspreflabels={label}"))
}

impl Contender {
    /// Runs `job` on this hardware, and returns to fast disks and links.
    pub fn with_hardware<T>(
        &self,
        hardware: Hardware,
        job: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        type Change = fn(&Node) -> Result<()>;
        let (slow_down, speed_up): (Change, Change) = match hardware {
            Hardware::FastDisk => return job(),
            Hardware::SlowFlush => (
                |node| node.set_flush_time(Some(SLOW_FLUSH)),
                |node| node.set_flush_time(None),
            ),
            Hardware::Gigabit => (Node::limit_link, Node::unlimit_link),
        };

        self.cluster.nodes().iter().try_for_each(slow_down)?;
        let result = job()?;
        self.cluster.nodes().iter().try_for_each(speed_up)?;
        Ok(result)
    }

    fn format_of(&self, image: Image) -> &'static str {
        match (&self.storage, image) {
            (Storage::MooseFs, Image::Qcow2) => "qcow2",
            _ => "raw",
        }
    }

    pub fn create_image(&self, node: usize, name: &str, image: Image) -> Result<()> {
        let node = self.cluster.node(node);
        let file = match self.storage {
            Storage::MooseFs => node.mount().join(name),
            Storage::Ceph => format!("rbd:rbd/{name}:conf={CEPH_SETTINGS}").into(),
        };
        node.run(
            "timeout",
            &[
                &"-sKILL",
                &"120",
                &self.qemu_img,
                &"create",
                &"-f",
                &self.format_of(image),
                &file,
                &image.bytes().to_string(),
            ],
        )
        .map(drop)
    }

    pub fn open_image(
        &self,
        node: usize,
        name: &str,
        image: Image,
        depth: usize,
    ) -> Result<Vec<Drive>> {
        let node = self.cluster.node(node);
        let file = match self.storage {
            Storage::MooseFs => format!(
                "file.locking=off,file.aio=io_uring,file.filename={}/{name}",
                node.mount().display()
            ),
            Storage::Ceph => {
                format!("file.driver=rbd,file.pool=rbd,file.image={name},file.conf={CEPH_SETTINGS}")
            }
        };
        let format = self.format_of(image);
        Drive::open_queue(node, &format!("driver={format},{file}"), depth)
    }

    /// Waits until each QEMU has ended, so that none writes or ends during the next run.
    pub fn wait_until_images_closed(&self) -> Result<()> {
        let is_qemu = |process: &Pid| {
            let line = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&line).contains("/qemu-nbd")
        };
        let has_none = |node: &Node| node.processes().is_ok_and(|all| !all.iter().any(is_qemu));
        wait_until("the end of QEMU", || {
            self.cluster.nodes().iter().all(has_none)
        })
    }

    /// Syncs all nodes at once.
    pub fn sync(&self) -> Result<()> {
        super::in_parallel(self.cluster.nodes(), Node::sync).map(drop)
    }

    /// Leaves nothing to write back, and no chunk in the page cache.
    pub fn drop_caches(&self) -> Result<()> {
        self.sync()?;
        let chunks = self.cluster.nodes().iter().flat_map(Node::chunk_files);
        // MooseFS may rename or move a chunk meanwhile.
        for file in chunks.flat_map(File::open) {
            posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        }
        Ok(())
    }

    /// The ids of all chunks. Ceph has none.
    pub fn chunk_ids(&self) -> BTreeSet<String> {
        let files = self.cluster.nodes().iter().flat_map(Node::chunk_files);
        files.filter_map(|file| chunk_id(&file)).collect()
    }

    /// Reads all copies of these chunks into the page cache.
    pub fn cache_chunks(&self, ids: &BTreeSet<String>) -> Result<()> {
        for file in self.cluster.nodes().iter().flat_map(Node::chunk_files) {
            if chunk_id(&file).is_some_and(|id| ids.contains(&id)) {
                fs::read(&file)?;
            }
        }
        Ok(())
    }

    /// MooseFS writes only one copy if it thinks that the other servers are short of space.
    pub fn require_two_copies(&self) -> Result<()> {
        let chunks: Vec<_> = self
            .cluster
            .nodes()
            .iter()
            .flat_map(Node::chunk_files)
            .collect();
        for chunk in &chunks {
            let copies = chunks
                .iter()
                .filter(|other| other.file_name() == chunk.file_name());
            ensure!(
                copies.count() >= 2,
                "{} has no second copy",
                chunk.display()
            );
        }
        Ok(())
    }

    pub fn disk_flushes(&self) -> Result<u64> {
        self.data_disks.iter().map(|disk| flushes_of(disk)).sum()
    }

    /// Adds up a figure of each QEMU and each daemon.
    pub fn sum_over_processes(&self, figure: fn(u32) -> Result<f64>) -> Result<f64> {
        let mut sum = 0.0;
        for node in self.cluster.nodes() {
            for process in node.processes()? {
                sum += figure(process.as_raw().cast_unsigned())?;
            }
        }
        Ok(sum)
    }
}
