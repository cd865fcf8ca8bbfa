//! Reads directories and files of ext2, ext3 and ext4 from the raw device, without mounting it.
//!
//! Mounting with kernel 2.6.32 could change the file system: ext3 refuses `noload` and so replays
//! the journal, and ext4 deletes the files that a crash left without a name, even with `ro,noload`.
//! What is read here may be older than the journal, as it is for a boot loader.
//!
//! Anybody may have written the file system, so every number in it is checked or bounded. No
//! library is used, because ext4-view 1.0 loops or aborts on some damaged directories and does not
//! read the first revision.

use std::io::{self, Read, Seek};
use std::ops::Range;

use super::FileSystemReader;
use super::bytes::{corrupt, join_u64, read_at, to_usize, u16_at, u32_at};

/// Where the superblock begins, in bytes.
const SUPERBLOCK_OFFSET: u64 = 1024;

const MAGIC: u16 = 0xef53;

const ROOT_INODE: u32 = 2;

/// The largest directory that is read, in bytes.
const MAX_DIRECTORY_SIZE: u64 = 64 << 20;

/// The incompatible features that this reader copes with. The others are an external journal, block
/// groups with descriptors of their own, and future ones.
const SUPPORTED_FEATURES: u32 = 0x2
    | 0x4
    | 0x40
    | FEATURE_64BIT
    | 0x100
    | 0x200
    | 0x400
    | 0x2000
    | 0x4000
    | 0x8000
    | 0x1_0000
    | 0x2_0000;
const FEATURE_64BIT: u32 = 0x80;
const FEATURE_JOURNAL_DEV: u32 = 0x8;

/// Flags of an inode: its content is listed in extents, or is stored in the inode itself.
const FLAG_EXTENTS: u32 = 0x8_0000;
const FLAG_INLINE_DATA: u32 = 0x1000_0000;

const MAX_EXTENT_DEPTH: u16 = 5;

/// An extent whose length is above this is preallocated, reads as zeroes, and is this much shorter.
const MAX_INITIALISED_EXTENT: u64 = 32768;

/// An ext file system on an open device.
pub struct ExtReader<D> {
    device: D,
    block_size: u64,
    descriptors_offset: u64,
    descriptor_size: u64,
    inode_size: u64,
    inodes_per_group: u32,
    inode_count: u32,
}

struct Inode {
    mode: u16,
    flags: u32,
    size: u64,
    /// The block map, or the root of the extent tree.
    map: [u8; 60],
}

/// Blocks that are consecutive both in a file and on the device.
struct BlockRun {
    file_block: u64,
    device_block: u64,
    count: u64,
}

/// Whether there is an ext file system on `device`.
pub(crate) fn has_superblock(device: &mut (impl Read + Seek)) -> io::Result<bool> {
    Ok(u16_at(&read_at(device, SUPERBLOCK_OFFSET + 0x38, 2)?, 0) == MAGIC)
}

impl<D: Read + Seek> ExtReader<D> {
    /// Reads the superblock. Returns `None` for an external journal, which holds no files.
    pub fn open(mut device: D) -> io::Result<Option<Self>> {
        let bytes = read_at(&mut device, SUPERBLOCK_OFFSET, 1024)?;

        let magic = u16_at(&bytes, 0x38);
        let features = u32_at(&bytes, 0x60);
        if magic != MAGIC {
            return Err(corrupt("it has no superblock"));
        }
        if features & FEATURE_JOURNAL_DEV != 0 {
            return Ok(None);
        }
        if features & !SUPPORTED_FEATURES != 0 {
            return Err(corrupt(format!(
                "it has features that are not known here ({:#x})",
                features & !SUPPORTED_FEATURES
            )));
        }

        let log_block_size = u32_at(&bytes, 0x18);
        let revision = u32_at(&bytes, 0x4c);
        let inode_size = if revision == 0 {
            128
        } else {
            u64::from(u16_at(&bytes, 0x58))
        };
        let descriptor_size = if features & FEATURE_64BIT == 0 {
            32
        } else {
            u64::from(u16_at(&bytes, 0xfe))
        };
        let block_size = 1024_u64 << log_block_size.min(6);
        let file_system = Self {
            device,
            block_size,
            descriptors_offset: (u64::from(u32_at(&bytes, 0x14)) + 1) * block_size,
            descriptor_size,
            inode_size,
            inodes_per_group: u32_at(&bytes, 0x28),
            inode_count: u32_at(&bytes, 0),
        };

        let is_sane = log_block_size <= 5
            && file_system.inodes_per_group > 0
            && (128..=block_size).contains(&inode_size)
            && (32..=1024).contains(&descriptor_size);
        if is_sane {
            Ok(Some(file_system))
        } else {
            Err(corrupt("its superblock makes no sense"))
        }
    }

    fn lookup(&mut self, path: &str) -> io::Result<Option<Inode>> {
        let mut inode = self.read_inode(ROOT_INODE)?;
        if !inode.is_directory() {
            return Err(corrupt("its root inode is not a directory"));
        }

        for wanted in path.split('/').filter(|part| !part.is_empty()) {
            if !inode.is_directory() {
                return Ok(None);
            }
            let entries = self.read_entries(&inode)?;
            let Some((_, number)) = entries.into_iter().find(|(name, _)| name == wanted) else {
                return Ok(None);
            };
            inode = self.read_inode(number)?;
        }
        Ok(Some(inode))
    }

    fn read_at(&mut self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        read_at(&mut self.device, offset, length)
    }

    fn read_block(&mut self, number: u64) -> io::Result<Vec<u8>> {
        let offset = number
            .checked_mul(self.block_size)
            .ok_or_else(|| corrupt("a block lies nowhere"))?;
        self.read_at(offset, self.block_size)
    }

    fn read_inode(&mut self, number: u32) -> io::Result<Inode> {
        if number == 0 || number > self.inode_count {
            return Err(corrupt(format!("it has no inode {number}")));
        }

        let group = (number - 1) / self.inodes_per_group;
        let index = (number - 1) % self.inodes_per_group;
        let offset = self.descriptors_offset + u64::from(group) * self.descriptor_size;
        let descriptor = self.read_at(offset, self.descriptor_size)?;
        let high = if self.descriptor_size >= 64 {
            u32_at(&descriptor, 0x28)
        } else {
            0
        };
        let table = join_u64(high, u32_at(&descriptor, 8));

        let offset = table
            .checked_mul(self.block_size)
            .and_then(|offset| offset.checked_add(u64::from(index) * self.inode_size));
        let bytes = self.read_at(offset.ok_or_else(|| corrupt("an inode lies nowhere"))?, 128)?;

        let mut map = [0; 60];
        map.copy_from_slice(&bytes[0x28..0x28 + 60]);
        let size = join_u64(u32_at(&bytes, 0x6c), u32_at(&bytes, 4));
        Ok(Inode {
            mode: u16_at(&bytes, 0),
            flags: u32_at(&bytes, 0x20),
            size,
            map,
        })
    }

    /// The name and inode number of each entry. The index of a large directory reads like empty
    /// entries.
    fn read_entries(&mut self, directory: &Inode) -> io::Result<Vec<(String, u32)>> {
        if directory.size > MAX_DIRECTORY_SIZE {
            return Err(corrupt(format!("a directory has {} bytes", directory.size)));
        }

        let bytes = self.read_content(directory, directory.size)?;
        let mut entries = Vec::new();
        for block in bytes.chunks(to_usize(self.block_size)?) {
            let mut offset = 0;
            while offset + 8 <= block.len() {
                let number = u32_at(block, offset);
                let length = usize::from(u16_at(block, offset + 4));
                let name = block.get(offset + 8..offset + 8 + usize::from(block[offset + 6]));
                if length < 8 || offset + length > block.len() {
                    return Err(corrupt("an entry of a directory makes no sense"));
                }
                if number != 0 {
                    let name =
                        name.ok_or_else(|| corrupt("a name in a directory makes no sense"))?;
                    entries.push((String::from_utf8_lossy(name).into_owned(), number));
                }
                offset += length;
            }
        }
        Ok(entries)
    }

    /// The first `length` bytes. The caller must limit `length`.
    fn read_content(&mut self, inode: &Inode, length: u64) -> io::Result<Vec<u8>> {
        if inode.flags & FLAG_INLINE_DATA != 0 {
            return Err(corrupt("a directory or file of it stands in its inode"));
        }

        let blocks = length.div_ceil(self.block_size);
        let mut runs = Vec::new();
        if inode.flags & FLAG_EXTENTS == 0 {
            self.walk_block_map(inode, blocks, &mut runs)?;
        } else {
            self.walk_extents(&inode.map, None, &mut (0..blocks), &mut runs)?;
        }

        let length = to_usize(length)?;
        let mut bytes = vec![0; length];
        for run in runs {
            for number in 0..run.count.min(blocks.saturating_sub(run.file_block)) {
                let start = to_usize((run.file_block + number) * self.block_size)?;
                let end = length.min(start + to_usize(self.block_size)?);
                let block = self.read_block(run.device_block + number)?;
                bytes[start..end].copy_from_slice(&block[..end - start]);
            }
        }
        Ok(bytes)
    }

    /// Reads a block map: twelve direct blocks, an indirect one and a double indirect one. A file
    /// with a triple indirect block is longer than anything that is read here.
    fn walk_block_map(
        &mut self,
        inode: &Inode,
        blocks: u64,
        runs: &mut Vec<BlockRun>,
    ) -> io::Result<()> {
        let in_inode = block_numbers(&inode.map);
        let mut data_blocks = in_inode[..12].to_vec();
        let wanted = to_usize(blocks)?;
        let per_block = to_usize(self.block_size / 4)?;

        let mut indirect_blocks = vec![in_inode[12]];
        if wanted > data_blocks.len() + per_block {
            indirect_blocks.extend(self.read_indirect(in_inode[13])?);
        }

        for indirect in indirect_blocks {
            if data_blocks.len() >= wanted {
                break;
            }
            data_blocks.extend(self.read_indirect(indirect)?);
        }
        if data_blocks.len() < wanted {
            return Err(corrupt("a directory or file of it is too long"));
        }

        for (file_block, device_block) in (0..).zip(data_blocks).take(wanted) {
            // Block number zero is a hole.
            if device_block != 0 {
                runs.push(BlockRun {
                    file_block,
                    device_block,
                    count: 1,
                });
            }
        }
        Ok(())
    }

    /// The block numbers in the indirect block `number`. If that is a hole, so are all of them.
    fn read_indirect(&mut self, number: u64) -> io::Result<Vec<u64>> {
        if number == 0 {
            return Ok(vec![0; to_usize(self.block_size / 4)?]);
        }
        Ok(block_numbers(&self.read_block(number)?))
    }

    /// Walks a tree of extents for the `remaining` blocks. Extents must be in order, so that no
    /// tree, however damaged, takes more steps than the file has blocks.
    fn walk_extents(
        &mut self,
        node: &[u8],
        parent_depth: Option<u16>,
        remaining: &mut Range<u64>,
        runs: &mut Vec<BlockRun>,
    ) -> io::Result<()> {
        let magic = u16_at(node, 0);
        let count = usize::from(u16_at(node, 2));
        let depth = u16_at(node, 6);
        let is_valid_depth = parent_depth.map_or(depth <= MAX_EXTENT_DEPTH, |parent_depth| {
            count > 0 && parent_depth.checked_sub(1) == Some(depth)
        });
        if magic != 0xf30a || !is_valid_depth || 12 + count * 12 > node.len() {
            return Err(corrupt("a list of extents makes no sense"));
        }

        for entry in node[12..12 + count * 12].chunks(12) {
            let first = u64::from(u32_at(entry, 0));
            if first >= remaining.end {
                return Ok(());
            }
            if depth > 0 {
                let child =
                    self.read_block(join_u64(u32::from(u16_at(entry, 8)), u32_at(entry, 4)))?;
                self.walk_extents(&child, Some(depth), remaining, runs)?;
                if remaining.start <= first {
                    return Err(corrupt("a list of extents leads nowhere"));
                }
                continue;
            }

            let length = u64::from(u16_at(entry, 4));
            let device_block = join_u64(u32::from(u16_at(entry, 6)), u32_at(entry, 8));
            if first < remaining.start || length == 0 {
                return Err(corrupt("its extents are in disorder"));
            }
            if length <= MAX_INITIALISED_EXTENT {
                runs.push(BlockRun {
                    file_block: first,
                    device_block,
                    count: length,
                });
                remaining.start = first + length;
            } else {
                remaining.start = first + (length - MAX_INITIALISED_EXTENT);
            }
        }
        Ok(())
    }
}

impl<D: Read + Seek> FileSystemReader for ExtReader<D> {
    fn list_directory(&mut self, path: &str) -> io::Result<Option<Vec<String>>> {
        let Some(inode) = self.lookup(path)?.filter(Inode::is_directory) else {
            return Ok(None);
        };
        let entries = self.read_entries(&inode)?.into_iter().map(|(name, _)| name);
        Ok(Some(
            entries.filter(|name| name != "." && name != "..").collect(),
        ))
    }

    fn read_file(&mut self, path: &str, max_len: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(inode) = self.lookup(path)?.filter(Inode::is_file) else {
            return Ok(None);
        };
        self.read_content(&inode, inode.size.min(max_len)).map(Some)
    }
}

fn block_numbers(bytes: &[u8]) -> Vec<u64> {
    bytes.chunks(4).map(|four| u32_at(four, 0).into()).collect()
}

impl Inode {
    fn is_directory(&self) -> bool {
        self.mode & 0xf000 == 0x4000
    }

    fn is_file(&self) -> bool {
        self.mode & 0xf000 == 0x8000
    }
}

#[cfg(test)]
mod tests;
