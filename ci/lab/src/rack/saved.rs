//! A cluster is formed once, and each scenario boots copies of its disks.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{NODE_NAMES, Rack, RackServer};
use crate::cache;

impl Rack<'_> {
    /// Where the disks of a cluster of so many are cached: beside the image, for each site file.
    pub(crate) fn saved_directory(&self, count: usize) -> PathBuf {
        self.image.join(format!(
            "formed-{count}-{}",
            cache::key(&[self.site.to_string().as_bytes()])
        ))
    }

    /// Makes this empty rack a cluster of so many with all services, whose first server is the
    /// Master.
    pub(crate) fn form_cluster(&mut self, count: usize) -> Result<()> {
        let directory = self.saved_directory(count);
        let recipe = [include_str!("boot.sh"), include_str!("saved.rs")].map(Vec::from);
        cache::ensure(&directory, &recipe, || {
            self.grow_to(count)?;
            self.wait_until_joined(count)?;

            // What the founder wrote while it was alone would get its second copy only after
            // minutes.
            let rewrite_files = "for file in $(find /mnt/mfs/* -type f); do cp $file /run/file && dd if=/run/file of=$file conv=fsync";
            self.wait_on(
                0,
                &format!(
                    "{rewrite_files} && mfsfileinfo $file | grep 'copy {}:' || exit; done",
                    count.min(2)
                ),
            )?;

            self.note("formed");
            self.save_cluster(&directory)
        })?;
        self.boot_saved_cluster(&directory, count)
    }

    /// Stops all servers, and copies their disks into `directory`.
    pub(crate) fn save_cluster(&self, directory: &Path) -> Result<()> {
        self.stop_without_loss()?;
        self.servers
            .iter()
            .zip(NODE_NAMES)
            .try_for_each(|(server, name)| server.save(&directory.join(name)))
    }

    /// Boots the cluster in `directory`. The rack is empty, or has just saved that cluster.
    pub(crate) fn boot_saved_cluster(&mut self, directory: &Path, count: usize) -> Result<()> {
        for name in &NODE_NAMES[self.servers.len()..count] {
            self.add_server_with_disks(&directory.join(name), self.platform)?;
        }
        self.servers.iter().try_for_each(RackServer::power_on)?;
        self.wait_until_joined(count)?;
        let master = if self.has_votes() {
            NODE_NAMES[0]
        } else {
            "the founder"
        };
        self.wait_on(0, &format!("cias status | grep '{master} is the Master'"))?;
        self.wait_on_each(self.shell().check_boot_finished)?;
        self.sync_disks()?;
        self.note(&format!("a cluster of {count}"));
        Ok(())
    }
}
