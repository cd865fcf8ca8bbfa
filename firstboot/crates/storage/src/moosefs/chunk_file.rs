//! The file in which a chunkserver stores one copy of a chunk: a header, a table with the CRC-32 of
//! each block, and the blocks. Blocks after the end of the file are zeros.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

pub const BLOCK_BYTES: usize = 1 << 16;
pub const BLOCKS_PER_CHUNK: usize = 1024;

/// The checksum of a block of zeros.
pub const ZEROS_CHECKSUM: u32 = 0xD797_8EEB;

const SIGNATURE: &[u8] = b"MFSC 1.";
const HEADER_BYTES: usize = 4096;
/// The header of a chunk that was created before version 3.0.
const OLD_HEADER_BYTES: usize = 1024;
const TABLE_BYTES: usize = BLOCKS_PER_CHUNK * 4;

pub fn name(id: u64, version: u32) -> String {
    format!("chunk_{id:016X}_{version:08X}.mfs")
}

/// The id and the version in a file's name. Version 0 marks a file that was never finished.
pub fn parse_name(name: &str) -> Option<(u64, u32)> {
    let stem = name.strip_prefix("chunk_")?.strip_suffix(".mfs")?;
    let (id, version) = stem.split_once('_')?;
    let id = u64::from_str_radix(id, 16).ok()?;
    let version = u32::from_str_radix(version, 16).ok()?;
    (version > 0).then_some((id, version))
}

pub fn checksum(block: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(block);
    crc.sum()
}

/// What one copy has of one block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockChecksums {
    /// The checksum in the table. `None` if the table is lost.
    pub stored: Option<u32>,
    /// The checksum of the data. `None` if the data is lost.
    pub actual: Option<u32>,
}

impl BlockChecksums {
    pub fn is_intact(self) -> bool {
        self.actual.is_some() && self.actual == self.stored
    }
}

/// Reads a file of which any part may be wrong, missing or unreadable.
pub struct ChunkReader {
    file: File,
    length: u64,
    header_bytes: usize,
}

impl ChunkReader {
    pub fn new(file: File) -> io::Result<Self> {
        let length = file.metadata()?.len();
        let is_old = length % BLOCK_BYTES as u64 == (OLD_HEADER_BYTES + TABLE_BYTES) as u64;
        let header_bytes = if is_old {
            OLD_HEADER_BYTES
        } else {
            HEADER_BYTES
        };
        Ok(Self {
            file,
            length,
            header_bytes,
        })
    }

    fn block_offset(&self, index: usize) -> usize {
        self.header_bytes + TABLE_BYTES + index * BLOCK_BYTES
    }

    fn read_at(&self, offset: usize, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset as u64)?;
        Ok(bytes)
    }

    /// A block that the end of the file cuts short is padded with zeros.
    pub fn block(&self, index: usize) -> io::Result<Vec<u8>> {
        let offset = self.block_offset(index);
        let left = self.length.saturating_sub(offset as u64);
        let left = usize::try_from(left).map_err(|_| ErrorKind::FileTooLarge)?;
        let mut bytes = self.read_at(offset, left.min(BLOCK_BYTES))?;
        bytes.resize(BLOCK_BYTES, 0);
        Ok(bytes)
    }

    /// Reads all blocks of what should be the chunk `id`.
    pub fn checksums(&self, id: u64) -> Vec<BlockChecksums> {
        let header = self.read_at(0, 16).unwrap_or_default();
        let has_header = header.starts_with(SIGNATURE);
        let is_another_chunk = has_header && !header.ends_with(&id.to_be_bytes());
        let mut table = self
            .read_at(self.header_bytes, TABLE_BYTES)
            .unwrap_or_default();
        if is_another_chunk {
            table.clear();
        }
        // Older versions leave 0 for the blocks after the end, but so does a table that was wiped.
        let may_omit_checksums = has_header && table.iter().any(|byte| *byte != 0);

        let examine = |index: usize| {
            let is_past_end = self.block_offset(index) as u64 >= self.length;
            let actual = if is_past_end {
                Some(ZEROS_CHECKSUM)
            } else {
                self.block(index).ok().map(|block| checksum(&block))
            };
            let entry = table.get(index * 4..).and_then(<[u8]>::first_chunk);
            let stored = match entry.copied().map(u32::from_be_bytes) {
                Some(0) if is_past_end && may_omit_checksums => Some(ZEROS_CHECKSUM),
                Some(0) if actual != Some(0) => None,
                stored => stored,
            };

            // Zeros that the table does not confirm are a hole where data should be.
            let is_hole = actual == Some(ZEROS_CHECKSUM) && stored != actual;
            BlockChecksums {
                stored,
                actual: actual.filter(|_| !is_hole),
            }
        };
        (0..BLOCKS_PER_CHUNK).map(examine).collect()
    }
}

/// Writes a new chunk into an empty file. Blocks that are not written are zeros.
pub struct ChunkWriter<'a>(&'a File);

impl<'a> ChunkWriter<'a> {
    pub fn new(file: &'a File, id: u64, version: u32) -> io::Result<Self> {
        let mut start = [SIGNATURE, b"1", &id.to_be_bytes(), &version.to_be_bytes()].concat();
        start.resize(HEADER_BYTES, 0);
        start.extend(ZEROS_CHECKSUM.to_be_bytes().repeat(BLOCKS_PER_CHUNK));
        file.write_all_at(&start, 0)?;
        Ok(Self(file))
    }

    pub fn write_block(&self, index: usize, block: &[u8]) -> io::Result<()> {
        let entry = HEADER_BYTES + index * 4;
        let offset = HEADER_BYTES + TABLE_BYTES + index * BLOCK_BYTES;
        self.0
            .write_all_at(&checksum(block).to_be_bytes(), entry as u64)?;
        self.0.write_all_at(block, offset as u64)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test cuts a file short")]
mod tests {
    use super::*;

    /// Damages a chunk with the blocks "data, zeros, data". Returns a letter for each of the first
    /// four: intact, wrong or lost.
    fn states_after(damage: impl Fn(&File) -> io::Result<()>) -> String {
        let file = tempfile::tempfile().unwrap();
        let writer = ChunkWriter::new(&file, 7, 1).unwrap();
        for index in [0, 2] {
            writer.write_block(index, &vec![1; BLOCK_BYTES]).unwrap();
        }
        damage(&file).unwrap();

        let letter = |block: &BlockChecksums| match block.actual {
            Some(_) if block.is_intact() => 'i',
            Some(_) => 'w',
            None => 'l',
        };
        ChunkReader::new(file).unwrap().checksums(7)[..4]
            .iter()
            .map(letter)
            .collect()
    }

    #[test]
    fn lost_data_never_passes_for_intact_zeros() {
        let wipe = |offset, length| move |file: &File| file.write_all_at(&vec![0; length], offset);

        assert_eq!(states_after(|_| Ok(())), "iiii");
        assert_eq!(states_after(wipe(0, 4096)), "iiii");
        assert_eq!(states_after(wipe(9000, 1)), "wiii");
        assert_eq!(states_after(wipe(8192, BLOCK_BYTES)), "liii");
        assert_eq!(states_after(wipe(4096, 4096)), "wlwl");
        assert_eq!(states_after(wipe(15, 1)), "wlwl");
        assert_eq!(states_after(|file| file.set_len(12_288)), "wili");
        assert_eq!(states_after(|file| file.set_len(0)), "llll");
    }
}
