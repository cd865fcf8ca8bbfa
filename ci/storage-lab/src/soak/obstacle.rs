//! The reasons for which writes wait in a mount.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::Result;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use crate::{Cluster, Daemon, Node, wait_until};

/// Less than a chunkserver keeps in reserve, so it creates no chunk, but those that it has can grow.
const RESERVE_BYTES: u64 = 128 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) enum Obstacle {
    /// The data disks have no free block, so each write into a hole of a chunk fails there.
    FullDisks,
    /// No chunk can be created, and each write needs one, because a snapshot shares the image's.
    NoSpaceForChunks,
    StalledChunkservers,
    CutOff(usize),
}

impl Obstacle {
    pub fn name(self) -> &'static str {
        match self {
            Self::FullDisks => "full disks",
            Self::NoSpaceForChunks => "no space for chunks",
            Self::StalledChunkservers => "stalled chunkservers",
            Self::CutOff(_) => "node cut off",
        }
    }

    /// Keeps the obstacle up during `work`. It is removed after a failure too, so that the VMs end.
    pub fn during(
        self,
        cluster: &Cluster,
        images: &[&str],
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let outcome = self.put_up(cluster, images).and_then(|()| work());
        outcome.and(self.remove(cluster))
    }

    fn put_up(self, cluster: &Cluster, images: &[&str]) -> Result<()> {
        let mut nodes = cluster.nodes().iter();
        match self {
            Self::FullDisks => nodes.try_for_each(|node| fill_disk(node, 0)),
            Self::NoSpaceForChunks => {
                nodes.try_for_each(|node| fill_disk(node, RESERVE_BYTES))?;
                let first = cluster.node(0);
                wait_until("a full storage", || {
                    statvfs(&first.mount()).is_ok_and(|space| space.blocks_available() == 0)
                })?;
                fs::create_dir(snapshots(first))?;
                for image in images {
                    let image = first.mount().join(image);
                    first.run("mfsmakesnapshot", &[&image, &snapshots(first)])?;
                }
                Ok(())
            }
            Self::StalledChunkservers => nodes.try_for_each(|node| node.pause(Daemon::Chunkserver)),
            Self::CutOff(node) => cluster.node(node).cut_link(),
        }
    }

    fn remove(self, cluster: &Cluster) -> Result<()> {
        let mut nodes = cluster.nodes().iter();
        match self {
            Self::FullDisks => nodes.try_for_each(free_disk),
            Self::NoSpaceForChunks => {
                Self::FullDisks.remove(cluster)?;
                let first = cluster.node(0);
                first.run("rm", &[&"-r", &snapshots(first)]).map(drop)
            }
            Self::StalledChunkservers => {
                nodes.try_for_each(|node| node.resume(Daemon::Chunkserver))
            }
            Self::CutOff(node) => cluster.node(node).restore_link(),
        }
    }
}

fn filler(node: &Node) -> PathBuf {
    node.data().join("filler")
}

fn snapshots(node: &Node) -> PathBuf {
    node.mount().join("snapshots")
}

/// Allocates blocks without writing them, so that the disk's image needs no memory for them.
fn fill_disk(node: &Node, free_bytes: u64) -> Result<()> {
    let space = statvfs(&node.data())?;
    let bytes = space.blocks_available() * space.fragment_size() - free_bytes;
    let file = File::create(filler(node))?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes.try_into()?) {
        // The VMs and the file's own extents have taken some. ext4 keeps what it could allocate.
        Ok(()) | Err(Errno::ENOSPC) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Without the sync, a later power cut could bring the filler back.
fn free_disk(node: &Node) -> Result<()> {
    fs::remove_file(filler(node))?;
    Ok(File::open(node.data())?.sync_all()?)
}
