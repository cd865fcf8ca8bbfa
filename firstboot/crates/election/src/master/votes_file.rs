//! The state that an elector keeps on disk.
//!
//! The file has two records that are overwritten alternately, in place. Creating a new file would
//! wait for the journal of a busy disk, longer than a vote may take. A record torn by a power cut
//! fails its checksum, which loses nothing, because nobody had been told of its content yet.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::hex;
use cias_host::outcome::ErrorClass;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::message::Ballot;
use super::voter_set::VoterSet;
use crate::master::metadata::MetadataPosition;

/// One disk block.
const RECORD_SIZE: usize = 4096;

/// What an elector must not forget.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistentState {
    pub ballot: Ballot,
    #[serde(rename = "roster")]
    pub voter_set: VoterSet,
    /// A position that the metadata is known to have reached.
    #[serde(rename = "mark")]
    pub position: MetadataPosition,
    /// The cluster has other nodes, with or without a vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_peers: bool,
}

/// Writes the state durably: it is on disk when the call returns.
pub type SaveState = Box<dyn FnMut(&PersistentState) -> Result<()>>;

/// Tracks what is really on disk, which lags behind the elector after a failed write.
pub(super) struct StateDisk {
    save: SaveState,
    saved: Option<PersistentState>,
    error: Option<String>,
}

impl StateDisk {
    /// `saved` is what the disk holds now.
    pub(crate) fn new(save: SaveState, saved: Option<PersistentState>) -> Self {
        Self {
            save,
            saved,
            error: None,
        }
    }

    pub(crate) fn write(&mut self, state: PersistentState) -> Result<()> {
        let result = (self.save)(&state);
        self.error = result.as_ref().err().map(|error| format!("{error:#}"));
        if result.is_ok() {
            self.saved = Some(state);
        }
        result
    }

    /// What a restarted daemon would find.
    pub(crate) fn saved(&self) -> Option<&PersistentState> {
        self.saved.as_ref()
    }

    /// Why the last write failed; `None` if it succeeded.
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }
}

pub(crate) struct VotesFile {
    path: PathBuf,
    /// How often the file was written. The record with the higher count is the newer one.
    writes: usize,
}

impl VotesFile {
    /// Reads the file at `path`, which does not exist before the nodes vote.
    pub(crate) fn open(path: PathBuf) -> Result<(Self, Option<PersistentState>)> {
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok((Self { path, writes: 0 }, None));
            }
            read => read.with_context(|| format!("reading {}", path.display()))?,
        };

        let newest = bytes
            .chunks(RECORD_SIZE)
            .filter_map(parse_record)
            .max_by_key(|(count, _)| *count);
        let (writes, state) = newest.ok_or_else(|| {
            ErrorClass::Refused.error(format!(
                "{}: the votes file is damaged: replace it with the same file from the node that \
                 is the Master",
                path.display()
            ))
        })?;
        Ok((Self { path, writes }, Some(state)))
    }

    /// Writes `state` over the older record, and flushes it.
    pub(crate) fn save(&mut self, state: &PersistentState) -> Result<()> {
        let count = self.writes + 1;
        let text = serde_json::to_string(&(count, state))?;
        let record = format!(
            "{:1$}\n",
            format!("{} {text}", checksum(&text)),
            RECORD_SIZE - 1
        );

        if count == 1 {
            files::write(&self.path, record.repeat(2), 0o644)?;
        } else {
            files::overwrite(
                &self.path,
                (count % 2 * RECORD_SIZE) as u64,
                record.as_bytes(),
            )?;
        }

        // Count only now: after a failure, the next write must go to the same record and spare the
        // good one.
        self.writes = count;
        Ok(())
    }
}

/// The write count and the state in a record; `None` if the record is damaged.
fn parse_record(record: &[u8]) -> Option<(usize, PersistentState)> {
    let (stored_checksum, text) = std::str::from_utf8(record)
        .ok()?
        .trim_end()
        .split_once(' ')?;
    if stored_checksum != checksum(text) {
        return None;
    }
    serde_json::from_str(text).ok()
}

fn checksum(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founder::MachineId;
    use crate::master::voters::VoteWeights;

    #[test]
    fn a_torn_write_leaves_the_vote_before_it_and_a_broken_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("votes");
        let saved_term =
            || VotesFile::open(path.clone()).map(|(_, found)| found.map(|found| found.ballot.term));
        assert_eq!(saved_term().unwrap(), None);

        let founder = MachineId([0; 16]);
        let voters = VoteWeights::default();
        let voter_set = VoterSet {
            cluster_id: 1,
            version: (1, 1),
            founder,
            voters,
            is_forced: false,
            sole_copy: None,
        };

        for number in 1..=3 {
            let ballot = Ballot {
                term: number,
                voted_for: None,
            };
            let state = PersistentState {
                ballot,
                voter_set: voter_set.clone(),
                position: MetadataPosition::default(),
                has_peers: false,
            };
            VotesFile::open(path.clone())
                .unwrap()
                .0
                .save(&state)
                .unwrap();
            assert_eq!(saved_term().unwrap(), Some(number));
        }

        // The count follows the checksum, a space and a bracket.
        files::overwrite(&path, RECORD_SIZE as u64 + 66, b"9").unwrap();
        assert_eq!(saved_term().unwrap(), Some(2));
        files::overwrite(&path, 66, b"9").unwrap();
        assert_eq!(
            ErrorClass::of(&saved_term().unwrap_err()),
            ErrorClass::Refused
        );
    }
}
