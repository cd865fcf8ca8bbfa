//! A cluster of three nodes that stores images with two copies.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use storage_lab::{Cluster, Daemon, Drive, Node, Plan, Programs, flushes_of, wait_until};

const NODES: [usize; 3] = [0, 1, 2];

/// Written by `ceph.sh`.
const CEPH_SETTINGS: &str = "/run/ceph.conf";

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
        for node in cluster.nodes() {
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

impl Contender {
    pub fn create_image(&self, node: usize, name: &str, mib: u32) -> Result<()> {
        let node = self.cluster.node(node);
        let image = match self.storage {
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
                &"raw",
                &image,
                &format!("{mib}M"),
            ],
        )
        .map(drop)
    }

    pub fn open_image(&self, node: usize, name: &str, depth: usize) -> Result<Vec<Drive>> {
        let node = self.cluster.node(node);
        let file = match self.storage {
            Storage::MooseFs => format!(
                "file.locking=off,file.filename={}/{name}",
                node.mount().display()
            ),
            Storage::Ceph => {
                format!("file.driver=rbd,file.pool=rbd,file.image={name},file.conf={CEPH_SETTINGS}")
            }
        };
        Drive::open_queue(node, &format!("driver=raw,{file}"), depth)
    }

    /// Syncs all nodes at once.
    pub fn sync(&self) -> Result<()> {
        super::in_parallel(self.cluster.nodes(), Node::sync)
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
