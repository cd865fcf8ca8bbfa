//! What a guard keeps on its disk.
//!
//! The file has two slots that are overwritten in turn, in place: a new file would wait for the journal of a
//! busy disk, longer than a vote may take. A slot that a power cut has torn fails its checksum, and nobody had
//! heard of its content yet.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::message::Ballot;
use super::roster::Roster;
use crate::host::files;
use crate::host::outcome::Class;
use crate::services::moosefs::history::Mark;

/// The size of a slot: one block of the disk.
const SLOT: usize = 4096;

/// What a guard must not forget.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// Its last vote.
    pub ballot: Ballot,
    /// The voters.
    pub roster: Roster,
    /// A point that the metadata has reached.
    pub mark: Mark,
    /// The cluster has other nodes, with or without a vote. Earlier releases neither write nor read this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_peers: bool,
}

/// Writes a machine's memory to its disk, which has it when this returns.
pub(super) type SaveMemory = Box<dyn FnMut(&Memory) -> Result<()>>;

/// Knows what the disk has, which is less than the daemon knows after a write has failed.
pub(super) struct Disk {
    save: SaveMemory,
    saved: Option<Memory>,
    error: Option<String>,
}

impl Disk {
    /// A disk that has `saved`.
    pub fn new(save: SaveMemory, saved: Option<Memory>) -> Self {
        Self {
            save,
            saved,
            error: None,
        }
    }

    /// The disk has `memory` if this succeeds.
    pub fn write(&mut self, memory: Memory) -> Result<()> {
        let result = (self.save)(&memory);
        self.error = result.as_ref().err().map(|error| format!("{error:#}"));
        if result.is_ok() {
            self.saved = Some(memory);
        }
        result
    }

    /// What a restarted daemon would find.
    pub fn saved(&self) -> Option<&Memory> {
        self.saved.as_ref()
    }

    /// Why the last write has failed.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }
}

/// The file.
pub struct Store {
    path: PathBuf,
    /// How often it was written.
    count: usize,
}

impl Store {
    /// Reads the file at `path`, which does not exist before the nodes vote.
    pub fn open(path: PathBuf) -> Result<(Self, Option<Memory>)> {
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok((Self { path, count: 0 }, None));
            }
            read => read.with_context(|| format!("reading {}", path.display()))?,
        };
        let slots = bytes.chunks(SLOT).filter_map(|slot| {
            let (sum, text) = std::str::from_utf8(slot).ok()?.trim_end().split_once(' ')?;
            serde_json::from_str::<(usize, Memory)>(text)
                .ok()
                .filter(|_| sum == checksum(text))
        });
        let (count, memory) = slots.max_by_key(|(count, _)| *count).ok_or_else(|| {
            Class::Refused.error(format!(
                "{}: found it damaged, wanted this machine's last vote: replace it by the same file of the node that is the Master",
                path.display()
            ))
        })?;
        Ok((Self { path, count }, Some(memory)))
    }

    /// The disk has `memory` when this returns.
    pub fn save(&mut self, memory: &Memory) -> Result<()> {
        let count = self.count + 1;
        let text = serde_json::to_string(&(count, memory))?;
        let slot = format!("{:1$}\n", format!("{} {text}", checksum(&text)), SLOT - 1);
        if count == 1 {
            files::write(&self.path, slot.repeat(2), 0o644)?;
        } else {
            files::overwrite(&self.path, (count % 2 * SLOT) as u64, slot.as_bytes())?;
        }

        // Only now: after a failure the next write must go to the same slot, and spare the good one.
        self.count = count;
        Ok(())
    }
}

fn checksum(text: &str) -> String {
    format!("{:x}", Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use super::super::voters::Voters;
    use super::*;
    use crate::election::MachineId;

    #[test]
    fn a_torn_write_leaves_the_vote_before_it_and_a_broken_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("votes");
        let reign =
            || Store::open(path.clone()).map(|(_, found)| found.map(|found| found.ballot.reign));
        assert_eq!(reign().unwrap(), None);
        let founder = MachineId([0; 16]);
        let voters = Voters::default();
        let roster = Roster {
            cluster: 1,
            version: (1, 1),
            founder,
            voters,
            is_forced: false,
        };
        for number in 1..=3 {
            let ballot = Ballot {
                reign: number,
                to: None,
            };
            let memory = Memory {
                ballot,
                roster: roster.clone(),
                mark: Mark::default(),
                has_peers: false,
            };
            Store::open(path.clone()).unwrap().0.save(&memory).unwrap();
            assert_eq!(reign().unwrap(), Some(number));
        }
        // The count follows the checksum, a blank and a bracket.
        files::overwrite(&path, SLOT as u64 + 66, b"9").unwrap();
        assert_eq!(reign().unwrap(), Some(2));
        files::overwrite(&path, 66, b"9").unwrap();
        assert_eq!(Class::of(&reign().unwrap_err()), Class::Refused);
    }
}
