//! The inodes of a squashfs, the entries of its directories, and the content of its files.

use anyhow::{Context, Result, bail, ensure};

use super::blocks::{BlockReader, MetadataCursor, le16, le32, le64};

const INODE_HEADER_BYTES: usize = 16;
const MAX_LINK_BYTES: u32 = 4096;
/// The largest listing that is read. That of dpkg's records has some 100 KiB.
const MAX_DIRECTORY_BYTES: u32 = 2 << 20;
/// The size of a directory counts this much for `.` and `..`, which are not stored.
const IMPLIED_ENTRY_BYTES: u32 = 3;
/// The fragment of a file whose end has a block of its own.
const NO_FRAGMENT: u32 = u32::MAX;
const FRAGMENT_RECORD_BYTES: usize = 16;
const FRAGMENTS_PER_BLOCK: u32 = 512;

#[derive(Debug)]
pub(super) enum Inode {
    Directory(DirectoryInode),
    File(FileInode),
    /// A symbolic link with its target.
    Link(String),
    Special,
}

impl Inode {
    /// Reads the inode at `reference`: its block in the table above bit 16, and its offset below.
    pub(super) fn read(blocks: &BlockReader, reference: u64) -> Result<Self> {
        let superblock = &blocks.superblock;
        let mut cursor = MetadataCursor {
            block: superblock.inode_table.saturating_add(reference >> 16),
            offset: usize::try_from(reference & 0xffff)?,
        };
        let directory = |block: u32, offset: u16, size: u32| {
            Self::Directory(DirectoryInode {
                listing: MetadataCursor {
                    block: superblock.directory_table.saturating_add(block.into()),
                    offset: offset.into(),
                },
                listing_bytes: size.saturating_sub(IMPLIED_ENTRY_BYTES),
            })
        };

        // The types from 8 on are those of 1 to 7 with wider fields.
        let header = cursor.take(blocks, INODE_HEADER_BYTES)?;
        Ok(match le16(&header, 0) {
            1 => {
                let record = cursor.take(blocks, 16)?;
                directory(le32(&record, 0), le16(&record, 10), le16(&record, 8).into())
            }
            8 => {
                let record = cursor.take(blocks, 24)?;
                directory(le32(&record, 8), le16(&record, 18), le32(&record, 4))
            }
            2 => {
                let record = cursor.take(blocks, 16)?;
                Self::File(FileInode {
                    first_block: le32(&record, 0).into(),
                    fragment: le32(&record, 4),
                    offset_in_fragment: le32(&record, 8),
                    size: le32(&record, 12).into(),
                    block_list: cursor,
                })
            }
            9 => {
                let record = cursor.take(blocks, 40)?;
                Self::File(FileInode {
                    first_block: le64(&record, 0),
                    size: le64(&record, 8),
                    fragment: le32(&record, 28),
                    offset_in_fragment: le32(&record, 32),
                    block_list: cursor,
                })
            }
            3 | 10 => {
                let length = le32(&cursor.take(blocks, 8)?, 4);
                ensure!(length <= MAX_LINK_BYTES, "a link has {length} bytes");
                let target = cursor.take(blocks, usize::try_from(length)?)?;
                Self::Link(String::from_utf8_lossy(&target).into_owned())
            }
            4..=7 | 11..=14 => Self::Special,
            other => bail!("found an inode of the type {other}"),
        })
    }
}

#[derive(Debug)]
pub(super) struct DirectoryInode {
    listing: MetadataCursor,
    listing_bytes: u32,
}

pub(super) struct DirectoryEntry {
    pub(super) name: String,
    /// The reference for [`Inode::read`].
    pub(super) inode: u64,
}

impl DirectoryInode {
    /// Reads the listing: runs of entries whose inodes are in the same block, each with a header.
    pub(super) fn entries(&self, blocks: &BlockReader) -> Result<Vec<DirectoryEntry>> {
        ensure!(
            self.listing_bytes <= MAX_DIRECTORY_BYTES,
            "a directory has {} bytes",
            self.listing_bytes
        );
        let mut cursor = self.listing;
        let listing = cursor.take(blocks, usize::try_from(self.listing_bytes)?)?;

        let mut rest = &listing[..];
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let header = split_off(&mut rest, 12)?;
            // Counts and lengths are stored less one.
            for _ in 0..=le32(header, 0) {
                let entry = split_off(&mut rest, 8)?;
                let name = split_off(&mut rest, usize::from(le16(entry, 6)) + 1)?;
                entries.push(DirectoryEntry {
                    name: String::from_utf8_lossy(name).into_owned(),
                    inode: u64::from(le32(header, 4)) << 16 | u64::from(le16(entry, 0)),
                });
            }
        }
        Ok(entries)
    }
}

fn split_off<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8]> {
    rest.split_off(..length).context("a directory is cut off")
}

#[derive(Debug)]
pub(super) struct FileInode {
    pub(super) size: u64,
    first_block: u64,
    /// The stored length of each block.
    block_list: MetadataCursor,
    /// The number of the block that the file's end shares with other files.
    fragment: u32,
    offset_in_fragment: u32,
}

impl FileInode {
    /// The whole content. The caller has checked the size.
    pub(super) fn read(&self, blocks: &BlockReader) -> Result<Vec<u8>> {
        let size = usize::try_from(self.size)?;
        let block_bytes = blocks.superblock.block_bytes;
        let tail_bytes = match self.fragment {
            NO_FRAGMENT => 0,
            _ => size % block_bytes,
        };

        let mut content = Vec::new();
        let mut block_list = self.block_list;
        let mut offset = self.first_block;
        while content.len() < size - tail_bytes {
            let wanted = block_bytes.min(size - content.len());
            let length_and_flag = le32(&block_list.take(blocks, 4)?, 0);
            // A block of zeros is not stored.
            if length_and_flag == 0 {
                content.resize(content.len() + wanted, 0);
                continue;
            }

            let (block, stored_bytes) = blocks.data(offset, length_and_flag)?;
            content.extend_from_slice(block.get(..wanted).context("a block is too short")?);
            offset = offset.saturating_add(stored_bytes);
        }

        if tail_bytes > 0 {
            content.extend(self.read_tail(blocks, tail_bytes)?);
        }
        Ok(content)
    }

    fn read_tail(&self, blocks: &BlockReader, length: usize) -> Result<Vec<u8>> {
        // The table begins with the offsets of its blocks.
        let pointer = u64::from(self.fragment / FRAGMENTS_PER_BLOCK) * 8;
        let pointer = blocks.superblock.fragment_table.saturating_add(pointer);
        let mut cursor = MetadataCursor {
            block: le64(&blocks.raw(pointer, 8)?, 0),
            offset: usize::try_from(self.fragment % FRAGMENTS_PER_BLOCK)? * FRAGMENT_RECORD_BYTES,
        };
        let record = cursor.take(blocks, FRAGMENT_RECORD_BYTES)?;

        let (fragment, _) = blocks.data(le64(&record, 0), le32(&record, 8))?;
        let start = usize::try_from(self.offset_in_fragment)?;
        let tail = fragment.get(start..start + length);
        Ok(tail.context("a fragment is too short")?.to_vec())
    }
}
