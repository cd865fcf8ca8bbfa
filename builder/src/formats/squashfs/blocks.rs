//! The superblock of a squashfs, and its blocks of metadata and of data.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{Read, Seek, SeekFrom};
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::compression::Compressor;
use crate::formats::iso9660::StoredBytes;

const MAGIC: &[u8; 4] = b"hsqs";
const SUPERBLOCK_BYTES: usize = 96;
const METADATA_BLOCK_BYTES: usize = 8192;
/// Set in the length of a block of metadata, and of data, that is stored without compression.
const METADATA_IS_STORED: u16 = 1 << 15;
const DATA_IS_STORED: u32 = 1 << 24;
/// The flags of `mksquashfs -noI`, `-noD` and `-noF`.
const UNCOMPRESSED_FLAGS: u16 = 0x1 | 0x2 | 0x8;
/// Unpacked blocks are kept up to this many bytes: neighbouring files share most of theirs.
const MAX_CACHED_BYTES: usize = 4 << 20;

/// The number at `at` of a record whose length the caller has fixed.
pub(super) fn le16(record: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([record[at], record[at + 1]])
}

pub(super) fn le32(record: &[u8], at: usize) -> u32 {
    u32::from(le16(record, at)) | u32::from(le16(record, at + 2)) << 16
}

pub(super) fn le64(record: &[u8], at: usize) -> u64 {
    u64::from(le32(record, at)) | u64::from(le32(record, at + 4)) << 32
}

#[derive(Debug)]
pub(crate) struct Superblock {
    /// The length of the file system, without the padding after it.
    pub(crate) used_bytes: u64,
    /// Whether every block that compression makes smaller is compressed.
    pub(crate) is_all_compressed: bool,
    pub(super) compressor: Compressor,
    pub(super) block_bytes: usize,
    pub(super) root_inode: u64,
    pub(super) inode_table: u64,
    pub(super) directory_table: u64,
    pub(super) fragment_table: u64,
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
        let block_bytes = usize::try_from(le32(&record, 12))?;
        ensure!(
            (4 << 10..=1 << 20).contains(&block_bytes),
            "found blocks of {block_bytes} bytes, wanted 4 KiB to 1 MiB"
        );
        let used_bytes = le64(&record, 40);
        ensure!(
            used_bytes <= file_bytes,
            "it is cut off after {file_bytes} of {used_bytes} bytes"
        );

        Ok(Self {
            used_bytes,
            is_all_compressed: le16(&record, 24) & UNCOMPRESSED_FLAGS == 0,
            compressor: Compressor::from_id(le16(&record, 20))?,
            block_bytes,
            root_inode: le64(&record, 32),
            inode_table: le64(&record, 64),
            directory_table: le64(&record, 72),
            fragment_table: le64(&record, 80),
        })
    }
}

/// Reads and unpacks blocks, and remembers the latest ones.
pub(super) struct BlockReader<'a> {
    pub(super) superblock: Superblock,
    file: StoredBytes<'a>,
    cache: RefCell<BlockCache>,
}

/// Unpacked blocks by their offsets.
#[derive(Default)]
struct BlockCache {
    blocks: HashMap<u64, Rc<[u8]>>,
    bytes: usize,
}

impl<'a> BlockReader<'a> {
    pub(super) fn open(file: StoredBytes<'a>, file_bytes: u64) -> Result<Self> {
        Ok(Self {
            superblock: Superblock::read(file.clone(), file_bytes)?,
            file,
            cache: RefCell::default(),
        })
    }

    /// `length` bytes at `offset`, as they are stored.
    pub(super) fn raw(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        ensure!(
            offset.saturating_add(length as u64) <= self.superblock.used_bytes,
            "a block lies beyond its end"
        );
        let mut bytes = vec![0; length];
        let mut file = self.file.clone();
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// The block of data at `offset`, and its stored length. `length_and_flag` is its entry in a
    /// list of blocks.
    pub(super) fn data(&self, offset: u64, length_and_flag: u32) -> Result<(Rc<[u8]>, u64)> {
        let length = length_and_flag & !DATA_IS_STORED;
        let is_stored = length_and_flag & DATA_IS_STORED != 0;
        let limit = self.superblock.block_bytes;
        let block = self.block(offset, usize::try_from(length)?, is_stored, limit)?;
        Ok((block, length.into()))
    }

    /// The block of metadata at `offset`, and the offset of the next one.
    fn metadata(&self, offset: u64) -> Result<(Rc<[u8]>, u64)> {
        let header = le16(&self.raw(offset, 2)?, 0);
        let length = header & !METADATA_IS_STORED;
        let is_stored = header & METADATA_IS_STORED != 0;
        let block = self.block(offset + 2, length.into(), is_stored, METADATA_BLOCK_BYTES)?;
        Ok((block, offset + 2 + u64::from(length)))
    }

    fn block(&self, offset: u64, length: usize, is_stored: bool, limit: usize) -> Result<Rc<[u8]>> {
        ensure!(length <= limit, "a block has {length} bytes");
        if is_stored {
            return Ok(self.raw(offset, length)?.into());
        }

        let mut cache = self.cache.borrow_mut();
        if let Some(block) = cache.blocks.get(&offset) {
            return Ok(Rc::clone(block));
        }
        let packed = self.raw(offset, length)?;
        let block: Rc<[u8]> = self.superblock.compressor.unpack(&packed, limit)?.into();

        if cache.bytes + block.len() > MAX_CACHED_BYTES {
            *cache = BlockCache::default();
        }
        cache.bytes += block.len();
        cache.blocks.insert(offset, Rc::clone(&block));
        Ok(block)
    }
}

/// A position in a table of metadata, whose records may span blocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct MetadataCursor {
    /// The offset of the block in the file system.
    pub(super) block: u64,
    /// The offset in the unpacked block.
    pub(super) offset: usize,
}

impl MetadataCursor {
    /// Reads the next `length` bytes.
    pub(super) fn take(&mut self, blocks: &BlockReader, length: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while bytes.len() < length {
            let (block, next) = blocks.metadata(self.block)?;
            let rest = block.get(self.offset..).filter(|rest| !rest.is_empty());
            let rest = rest.context("a record lies outside its block")?;

            let count = rest.len().min(length - bytes.len());
            bytes.extend_from_slice(&rest[..count]);
            self.offset += count;
            if self.offset == block.len() {
                (self.block, self.offset) = (next, 0);
            }
        }
        Ok(bytes)
    }
}
