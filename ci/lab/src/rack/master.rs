//! Who the Master is, and whether the nodes could lose it. The lab only reads the nodes' files for
//! that, because a program that polls would take their processors.

use anyhow::{Context, Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_site::installed;
use cias_storage::moosefs::chunks::{ChunkserverUsage, MetadataClient};

use super::Rack;
use crate::net::{LabNetwork, METADATA_CLIENT_ADDRESS};

/// Gives the lab its [`METADATA_CLIENT_ADDRESS`].
pub(crate) fn reach_metadata_server(net: &LabNetwork) -> Result<()> {
    let address = format!("{METADATA_CLIENT_ADDRESS}/16");
    net.run(&Command::new("ip").args(["address", "replace", &address, "dev", "lan"]))?;
    Ok(())
}

impl Rack<'_> {
    /// A server's files as its own programs see them.
    pub(crate) fn root_of(&self, index: usize) -> Result<Sysroot> {
        let root = self.servers[index].path("").map(Sysroot::new);
        root.with_context(|| format!("server {index} is off"))
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|index| self.root_of(*index).is_ok())
    }

    /// What a server's election daemon reports now.
    pub(crate) fn elector_view(&self, index: usize) -> Option<ElectorView> {
        ElectorView::read_fresh(&self.root_of(index).ok()?)
    }

    /// The server that says that it is the Master, and its term.
    pub(crate) fn master_and_term(&self) -> Result<(usize, u64)> {
        if !self.has_votes() {
            return Ok((0, 0));
        }
        self.running()
            .find_map(|index| {
                let view = self.elector_view(index).filter(|view| view.is_master)?;
                Some((index, view.serving_term?))
            })
            .context("there is no Master")
    }

    /// Whether a server has mounted `/mnt/mfs`.
    pub(crate) fn has_mount(&self, index: usize) -> bool {
        self.servers[index]
            .path("/proc/1/mounts")
            .and_then(|mounts| std::fs::read_to_string(mounts).ok())
            .is_some_and(|mounts| mounts.contains(" /mnt/mfs "))
    }

    /// Fails unless there are so many `voters` and a Master, and each running server could succeed
    /// it.
    pub(crate) fn check_voters(&self, voters: usize) -> Result<()> {
        self.master_and_term()?;
        for index in self.running() {
            let view = self.elector_view(index);
            ensure!(
                !self.has_votes() || view.as_ref().is_some_and(|view| is_settled(view, voters)),
                "server {index} could not succeed the Master as one of {voters} voters: {view:?}"
            );
        }
        Ok(())
    }

    fn metadata_client(&self) -> Result<MetadataClient> {
        let root = self.root_of(self.master_and_term()?.0)?;
        MetadataClient::at_vip(&root, &installed::load(&root)?)
    }

    /// The chunkservers that the Master lists, connected or not.
    pub(crate) fn chunkservers(&self) -> Result<Vec<ChunkserverUsage>> {
        let server = self.metadata_client()?;
        self.net.enter(|| server.usage())
    }

    /// How many chunks have fewer copies than they should, and than the rack's servers could hold.
    pub(crate) fn chunks_lacking_a_copy(&self) -> Result<u64> {
        let server = self.metadata_client()?;
        let matrix = self.net.enter(|| server.chunk_matrix(true))?;
        Ok(matrix.under_replicated(self.servers.len()))
    }

    /// Fails unless each running server has its chunkserver and its mount.
    pub(crate) fn check_storage(&self) -> Result<()> {
        for index in self.running() {
            ensure!(self.has_mount(index), "server {index} has no mount");
        }

        let usage = self.chunkservers()?;
        let connected = usage.iter().filter(|server| server.is_connected).count();
        let wanted = self.running().count();
        ensure!(
            connected == wanted,
            "found the chunkservers {usage:?}, wanted {wanted} that are connected"
        );
        Ok(())
    }

    /// Waits until all servers run and pass both checks. Returns the Master and its term.
    pub(crate) fn wait_until_settled(&self) -> Result<(usize, u64)> {
        reach_metadata_server(self.net)?;
        let count = self.servers.len();
        self.retry(|| {
            ensure!(self.running().count() == count, "a server is off");
            self.check_voters(count)?;
            self.check_storage()?;
            self.master_and_term()
        })
    }
}

/// Whether a node is one of so many `voters`, has the Master's history, and could succeed it.
fn is_settled(view: &ElectorView, voters: usize) -> bool {
    let follows = view
        .leader()
        .is_some_and(|(_, leader)| leader.history == view.status.history);
    let is_fit = view.vip_refusal.is_none() || voters == 2;
    let has_all_voters = view.voter_set.as_ref().is_some_and(|voter_set| {
        voter_set.voters.count() == voters && voter_set.sole_copy.is_none()
    });
    follows && is_fit && has_all_voters
}
