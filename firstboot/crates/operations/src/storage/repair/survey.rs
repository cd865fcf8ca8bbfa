//! Asks the metadata server and the nodes what they have of some chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::peers::{self, ClusterPeer};
use cias_storage::moosefs::file_health::{self, FileChunk, FileSearch};

use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT};
use crate::common::request::{self, ChunkCopy};

/// How long `MooseFS` may take to make missing copies.
const COPY_TIMEOUT: Duration = Duration::from_mins(15);

pub(super) fn chunk_ids(chunks: &[FileChunk]) -> BTreeSet<u64> {
    chunks.iter().map(|chunk| chunk.id).collect()
}

/// The nodes that have a chunkserver.
pub(super) struct StorageNodes<'a> {
    pub(super) local_node: &'a LocalNode<'a>,
    pub(super) connected: Vec<ClusterPeer>,
    /// The names of the others.
    pub(super) away: Vec<String>,
    /// How many chunks have no valid copy, including those of deleted files.
    pub(super) missing_count: u64,
}

impl<'a> StorageNodes<'a> {
    /// Waits until the chunkservers of `expected` are connected, and all have reported their chunks.
    pub(super) fn when_settled(
        local_node: &'a LocalNode<'a>,
        expected: &[ClusterPeer],
    ) -> Result<Self> {
        let server = local_node.metadata_server()?;
        let members = peers::all(local_node.root)?;
        let what = "the chunkservers to report their chunks";
        local_node.wait_for(what, SETTLE_TIMEOUT, || {
            let usage = server.usage().ok()?;
            let state = |peer: &ClusterPeer| {
                let entry = usage.iter().find(|entry| entry.address == peer.address);
                entry.map(|entry| entry.is_connected)
            };
            if server.is_counting_chunks().ok()?
                || expected.iter().any(|peer| state(peer) != Some(true))
            {
                return None;
            }

            let mut nodes = Self {
                local_node,
                connected: Vec::new(),
                away: Vec::new(),
                missing_count: server.chunk_matrix(true).ok()?.missing(),
            };
            for peer in members.iter().cloned() {
                match state(&peer) {
                    Some(true) => nodes.connected.push(peer),
                    None if local_node.is_reachable(&peer.name) => {}
                    _ => nodes.away.push(peer.name),
                }
            }
            Some(nodes)
        })
    }

    /// The chunks without a valid copy in all files.
    pub(super) fn missing_chunks(&self) -> Result<Vec<FileChunk>> {
        let system = self.local_node.system;
        let mut missing = Vec::new();
        if self.missing_count == 0 {
            return Ok(missing);
        }

        let mut search = FileSearch::new(&system.root, &[]);
        while let Some(batch) = search.next_batch()? {
            for (file, _) in file_health::count_missing(system, &batch, Duration::from_mins(5))? {
                let chunks = file_health::list_chunks(system, &[file], false)?;
                missing.extend(chunks.into_iter().filter(FileChunk::is_missing));
            }
        }
        Ok(missing)
    }

    /// Waits until no chunkserver has the only copy of a chunk that can get another. The chunks that
    /// had no copy at first are not waited for: a later restart may still have to free their way.
    pub(super) fn wait_for_second_copies(&self) -> Result<()> {
        let local_node = self.local_node;
        let server = local_node.metadata_server()?;
        local_node.retry(COPY_TIMEOUT, Duration::from_secs(2), || {
            let chunks = server.chunk_matrix(true)?;
            let recovered = self.missing_count.saturating_sub(chunks.missing());
            let awaited = chunks.awaiting_second_copy(&server.usage()?);
            ensure!(awaited <= recovered, "{awaited} chunks have only one copy");
            Ok(())
        })
    }

    /// Reads all copies of `chunks`.
    pub(super) fn survey(&self, chunks: &[FileChunk]) -> Result<Survey> {
        let mut survey = Survey::default();
        for name in &self.away {
            survey.unseen.push(format!("the chunkserver of {name}"));
        }
        if chunks.is_empty() {
            return Ok(survey);
        }

        for node in &self.connected {
            let name = &node.name;
            log::info!("{name} reads its copies");
            let inventory = self
                .local_node
                .request(node, request::InspectChunks(chunk_ids(chunks)))
                .with_context(|| format!("asking {name} for its copies"))?;
            for copy in inventory.copies {
                survey.copies.entry(copy.id).or_default().push(copy);
            }
            for disk in inventory.unreadable_disks {
                survey.unseen.push(format!("{disk} on {name}"));
            }
            for (disk, free_bytes) in inventory.free_bytes {
                survey.disks.push(WritableDisk {
                    node: name.clone(),
                    path: disk,
                    free_bytes,
                });
            }
        }
        Ok(survey)
    }

    pub(super) fn keep_originals(&self, chunks: &[FileChunk]) -> Result<()> {
        // One node's failure must not leave the copies on the others unprotected.
        let mut result = Ok(());
        for node in &self.connected {
            let request = request::KeepOriginals(chunk_ids(chunks));
            result = result.and(self.local_node.request(node, request));
        }
        result
    }
}

#[derive(Clone)]
pub(super) struct WritableDisk {
    pub(super) node: String,
    pub(super) path: String,
    pub(super) free_bytes: u64,
}

/// What all nodes have of some chunks.
#[derive(Default)]
pub(super) struct Survey {
    /// By the chunk's id.
    pub(super) copies: BTreeMap<u64, Vec<ChunkCopy>>,
    pub(super) disks: Vec<WritableDisk>,
    /// The chunkservers and disks that could not be asked, and may have more copies.
    pub(super) unseen: Vec<String>,
}

impl Survey {
    pub(super) fn copies_of(&self, chunk: &FileChunk) -> &[ChunkCopy] {
        self.copies.get(&chunk.id).map_or(&[], Vec::as_slice)
    }
}
