//! The superblock of a squashfs, which says whether the rest is worth reading. Layout: Linux
//! `fs/squashfs/squashfs_fs.h`.

use std::io::Read;

use anyhow::{Result, ensure};

use super::compression::Compressor;
use crate::formats::little_endian;

const MAGIC: &[u8; 4] = b"hsqs";
const SUPERBLOCK_BYTES: usize = 96;
/// The flags of `mksquashfs -noI`, `-noD` and `-noF`.
const UNCOMPRESSED_FLAGS: u16 = 0x1 | 0x2 | 0x8;

/// The number at `at` of a record whose length the caller has fixed.
fn le16(record: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([record[at], record[at + 1]])
}

#[derive(Debug)]
pub(crate) struct Superblock {
    /// The length of the file system, without the padding after it.
    pub(crate) used_bytes: u64,
    /// Whether every block that compression makes smaller is compressed.
    pub(crate) is_all_compressed: bool,
    pub(super) compressor: Compressor,
    pub(super) inode_count: usize,
}

impl Superblock {
    /// Reads the superblock at the start of a file of `file_bytes` bytes.
    pub(crate) fn read(mut file: impl Read, file_bytes: u64) -> Result<Self> {
        let mut record = [0; SUPERBLOCK_BYTES];
        let is_squashfs = file.read_exact(&mut record).is_ok() && record.starts_with(MAGIC);
        ensure!(is_squashfs, "it is no squashfs");

        let (major, minor) = (le16(&record, 28), le16(&record, 30));
        ensure!(
            (major, minor) == (4, 0),
            "found squashfs {major}.{minor}, wanted 4.0"
        );
        let used_bytes = little_endian(&record[40..48]);
        ensure!(
            used_bytes <= file_bytes,
            "it is cut off after {file_bytes} of {used_bytes} bytes"
        );

        Ok(Self {
            used_bytes,
            is_all_compressed: le16(&record, 24) & UNCOMPRESSED_FLAGS == 0,
            compressor: Compressor::from_id(le16(&record, 20))?,
            inode_count: usize::try_from(little_endian(&record[4..8]))?,
        })
    }
}
