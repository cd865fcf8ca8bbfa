//! `cias rival-chunks`: the administrator decides what becomes of the chunks that a node has
//! written under a rival history.

use std::io::BufRead;

use anyhow::Result;
use cias_guests::failover_context::MASTER_LOG;
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::prompt::wrong_confirmation;
use cias_host::system::{Sysroot, System};
use cias_platform::command;
use cias_site::installed;
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::rival::{self, ChunkQuarantine};
use serde::Serialize;

const COMMAND: &str = "cias rival-chunks";

const NOTHING_TO_DECIDE: &str = "this node's chunkserver is not kept out";

/// The facts on which the administrator decides.
#[derive(Debug, Default, Serialize)]
pub struct QuarantineStatus {
    /// This node's chunkserver is kept out.
    is_kept_out: bool,
    /// From when on chunks may have been written under the rival history, as in RFC 3339.
    since: Option<String>,
    /// How many chunks on this node were changed since.
    suspect_chunks: usize,
    /// How many chunks have no copy in the cluster now. `None` if no metadata server answers.
    missing_chunks: Option<u64>,
    /// The directory with the metadata of the rival history.
    metadata: Option<String>,
}

impl QuarantineStatus {
    /// Inspects this node's disks, and queries the metadata server.
    pub fn read(root: &Sysroot) -> Result<Self> {
        root.require_root(COMMAND)?;
        let Some(quarantine) = ChunkQuarantine::read(root)? else {
            return Ok(Self::default());
        };

        let mut suspect_chunks = 0;
        for disk in rival::configured_disks(root) {
            suspect_chunks += quarantine.suspect_chunks(root, &disk)?.len();
        }

        let matrix = MetadataClient::at_vip(root, &installed::load(root)?)?.chunk_matrix(true);
        let since = clock::from_unix(quarantine.since);
        Ok(Self {
            is_kept_out: true,
            since: Some(humantime::format_rfc3339_seconds(since).to_string()),
            suspect_chunks,
            missing_chunks: matrix.ok().map(|matrix| matrix.missing()),
            metadata: Some(quarantine.metadata_directory()),
        })
    }

    pub fn to_text(&self) -> String {
        let (Some(since), Some(metadata)) = (&self.since, &self.metadata) else {
            return format!("{NOTHING_TO_DECIDE}\n");
        };
        let missing = match self.missing_chunks {
            None => {
                "No metadata server answers, so it is unknown whether the cluster lacks chunks."
                    .to_owned()
            }
            Some(count) => format!("Without this node the cluster has no copy of {count} chunks."),
        };

        format!(
            "This node went on under a rival history while another one ran `cias promote --alone`.\n\
             Its chunkserver is kept out: {} of its chunks were changed since {since}.\n\
             {missing}\n\
             The metadata of the rival history is in {metadata}.\n\n\
             cias rival-chunks set-aside   moves the changed chunks aside and lets the others in; deletes nothing\n\
             cias rival-chunks admit       lets all in; files that were written on both sides may be damaged\n",
            self.suspect_chunks
        )
    }
}

/// Moves the suspect chunks aside, and starts the chunkserver.
pub fn set_aside(root: &Sysroot) -> Result<String> {
    command::logged(root, COMMAND, MASTER_LOG, |system| {
        let Some(quarantine) = ChunkQuarantine::read(root)? else {
            return Ok(NOTHING_TO_DECIDE.to_owned());
        };

        let disks = rival::configured_disks(root);
        // A disk that came back later would bring its chunks in unchecked.
        if let Some(disk) = disks
            .iter()
            .find(|disk| !root.exists(&format!("{disk}/00")))
        {
            return Err(ErrorClass::Refused.error(format!(
                "{disk} has no chunk directories: mount the data disk, or run `cias run` if it is \
                 gone for good"
            )));
        }
        MfsDaemon::Chunkserver.stop(system)?;

        let mut lines = Vec::new();
        for disk in disks {
            let count = quarantine.set_aside(root, &disk)?;
            lines.push(format!(
                "{count} chunks are set aside in {disk}/{}",
                quarantine.directory_name()
            ));
        }
        end_quarantine(system, quarantine)?;

        let metadata = quarantine.metadata_directory();
        lines.push(format!(
            "the chunkserver runs; delete those directories and {metadata} once you need nothing \
             of the rival history"
        ));
        log::debug!("{}", lines.join("; "));
        Ok(lines.join("\n"))
    })
}

/// Starts the chunkserver with all its chunks. The administrator confirms by typing the cluster's
/// name.
pub fn admit(root: &Sysroot, input: impl BufRead) -> Result<String> {
    command::logged(root, COMMAND, MASTER_LOG, |system| {
        let Some(quarantine) = ChunkQuarantine::read(root)? else {
            return Ok(NOTHING_TO_DECIDE.to_owned());
        };

        let cluster = installed::load(root)?.site.cluster_name;
        eprintln!(
            "All chunks of this node are let in as they are. A file that was written under the rival history may\n\
             READ DIFFERENTLY ON EACH NODE, and MooseFS DELETES the chunks that the cluster's history does not know.\n\
             Type the cluster's name, {cluster}, to go on:"
        );
        if let Some(why) = wrong_confirmation(input, &cluster, str::eq)? {
            return Err(ErrorClass::Refused.error(format!("the chunkserver stays out: {why}")));
        }

        log::debug!("the chunks of the rival history are let in");
        end_quarantine(system, quarantine)?;
        Ok(
            "the chunkserver runs: `cias repair --compare` shows whether the copies of a file differ"
                .to_owned(),
        )
    })
}

fn end_quarantine(system: &System, quarantine: ChunkQuarantine) -> Result<()> {
    quarantine.keep_metadata(&system.root)?;
    ChunkQuarantine::end(&system.root)?;
    MfsDaemon::Chunkserver.start(system)
}
