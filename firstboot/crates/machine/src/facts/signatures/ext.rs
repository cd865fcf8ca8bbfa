//! Reads folders and files of ext2, ext3 and ext4 from the raw device, without mounting it.
//!
//! Mounting it with kernel 2.6.32 could change it: ext3 refuses `noload` and so replays the journal, and ext4
//! deletes the files that a crash left without a name, even with `ro,noload`. What is read here may be older
//! than the journal, as it is for a boot loader. Anybody may have written the file system, so every number in
//! it is checked or bounded. No library is used, because ext4-view 1.0 loops or aborts on some damaged
//! folders and does not read the first revision.

use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use super::bytes::{broken, u16_at, u32_at, wide};

/// Where the superblock begins, in bytes.
const SUPERBLOCK: u64 = 1024;

/// The number of the top folder's inode.
const TOP: u32 = 2;

/// The largest folder that is read, in bytes.
const LARGEST_FOLDER: u64 = 64 << 20;

/// Features that do not matter for what is read here. The others are the journal of another file system,
/// block groups with descriptors of their own, and future ones.
const UNDERSTOOD: u32 = 0x2
    | 0x4
    | 0x40
    | SIXTY_FOUR_BIT
    | 0x100
    | 0x200
    | 0x400
    | 0x2000
    | 0x4000
    | 0x8000
    | 0x1_0000
    | 0x2_0000;
const SIXTY_FOUR_BIT: u32 = 0x80;
const JOURNAL_OF_ANOTHER: u32 = 0x8;

/// Flags of an inode: its content is listed in extents, or stands in the inode itself.
const EXTENTS: u32 = 0x8_0000;
const INLINE: u32 = 0x1000_0000;

/// The deepest tree of extents that there can be.
const DEEPEST: u16 = 5;

/// An ext file system on an open device.
pub struct Ext<D> {
    device: D,
    block: u64,
    descriptors: u64,
    descriptor: u64,
    inode: u64,
    per_group: u32,
    inodes: u32,
}

/// What an inode says.
struct Inode {
    mode: u16,
    flags: u32,
    size: u64,
    map: [u8; 60],
}

/// Consecutive blocks: the first one's number in the file, its number on the device, and how many there are.
type Run = (u64, u64, u64);

impl<D: Read + Seek> Ext<D> {
    /// Reads the superblock. Nothing if the device holds the journal of another file system, and so no files.
    pub fn open(mut device: D) -> io::Result<Option<Self>> {
        let mut bytes = [0; 1024];
        device.seek(SeekFrom::Start(SUPERBLOCK))?;
        device.read_exact(&mut bytes)?;
        let magic = u16_at(&bytes, 0x38);
        let features = u32_at(&bytes, 0x60);
        if magic != 0xef53 {
            return Err(broken("it has no superblock"));
        }
        if features & JOURNAL_OF_ANOTHER != 0 {
            return Ok(None);
        }
        if features & !UNDERSTOOD != 0 {
            return Err(broken(format!(
                "it has features that are not known here ({:#x})",
                features & !UNDERSTOOD
            )));
        }
        let scale = u32_at(&bytes, 0x18);
        let revision = u32_at(&bytes, 0x4c);
        let inode = if revision == 0 {
            128
        } else {
            u64::from(u16_at(&bytes, 0x58))
        };
        let descriptor = if features & SIXTY_FOUR_BIT == 0 {
            32
        } else {
            u64::from(u16_at(&bytes, 0xfe))
        };
        let block = 1024_u64 << scale.min(6);
        let found = Self {
            device,
            block,
            descriptors: (u64::from(u32_at(&bytes, 0x14)) + 1) * block,
            descriptor,
            inode,
            per_group: u32_at(&bytes, 0x28),
            inodes: u32_at(&bytes, 0),
        };
        let sane = scale <= 5
            && found.per_group > 0
            && (128..=block).contains(&inode)
            && (32..=1024).contains(&descriptor);
        if sane {
            Ok(Some(found))
        } else {
            Err(broken("its superblock makes no sense"))
        }
    }

    /// The names in the folder `path`, as `""` for the top and `"usr/lib"`. Nothing if there is none; links
    /// are not followed.
    pub fn folder(&mut self, path: &str) -> io::Result<Option<Vec<String>>> {
        let Some(found) = self.find(path)?.filter(Inode::is_folder) else {
            return Ok(None);
        };
        let entries = self.entries(&found)?.into_iter().map(|(name, _)| name);
        Ok(Some(
            entries.filter(|name| name != "." && name != "..").collect(),
        ))
    }

    /// The first `most` bytes of the plain file `path`. Nothing if there is none; links are not followed.
    pub fn file(&mut self, path: &str, most: u64) -> io::Result<Option<Vec<u8>>> {
        let Some(found) = self.find(path)?.filter(Inode::is_file) else {
            return Ok(None);
        };
        self.content(&found, found.size.min(most)).map(Some)
    }

    fn find(&mut self, path: &str) -> io::Result<Option<Inode>> {
        let mut found = self.inode(TOP)?;
        if !found.is_folder() {
            return Err(broken("its top folder is none"));
        }
        for wanted in path.split('/').filter(|part| !part.is_empty()) {
            if !found.is_folder() {
                return Ok(None);
            }
            let entries = self.entries(&found)?;
            let Some((_, number)) = entries.into_iter().find(|(name, _)| name == wanted) else {
                return Ok(None);
            };
            found = self.inode(number)?;
        }
        Ok(Some(found))
    }

    fn read(&mut self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.device.seek(SeekFrom::Start(at))?;
        self.device.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn block(&mut self, number: u64) -> io::Result<Vec<u8>> {
        let at = number
            .checked_mul(self.block)
            .ok_or_else(|| broken("a block lies nowhere"))?;
        self.read(at, usize::try_from(self.block).map_err(io::Error::other)?)
    }

    fn inode(&mut self, number: u32) -> io::Result<Inode> {
        if number == 0 || number > self.inodes {
            return Err(broken(format!("it has no inode {number}")));
        }
        let group = (number - 1) / self.per_group;
        let index = (number - 1) % self.per_group;
        let descriptor = self.read(
            self.descriptors + u64::from(group) * self.descriptor,
            usize::try_from(self.descriptor).map_err(io::Error::other)?,
        )?;
        let high = if self.descriptor >= 64 {
            u32_at(&descriptor, 0x28)
        } else {
            0
        };
        let table = wide(high, u32_at(&descriptor, 8));
        let at = table
            .checked_mul(self.block)
            .and_then(|at| at.checked_add(u64::from(index) * self.inode));
        let bytes = self.read(at.ok_or_else(|| broken("an inode lies nowhere"))?, 128)?;
        let mut map = [0; 60];
        map.copy_from_slice(&bytes[0x28..0x28 + 60]);
        let size = wide(u32_at(&bytes, 0x6c), u32_at(&bytes, 4));
        Ok(Inode {
            mode: u16_at(&bytes, 0),
            flags: u32_at(&bytes, 0x20),
            size,
            map,
        })
    }

    /// Name and inode of each entry. The index of a large folder reads like empty entries.
    fn entries(&mut self, folder: &Inode) -> io::Result<Vec<(String, u32)>> {
        if folder.size > LARGEST_FOLDER {
            return Err(broken(format!("a folder has {} bytes", folder.size)));
        }
        let bytes = self.content(folder, folder.size)?;
        let mut found = Vec::new();
        for block in bytes.chunks(usize::try_from(self.block).map_err(io::Error::other)?) {
            let mut at = 0;
            while at + 8 <= block.len() {
                let number = u32_at(block, at);
                let length = usize::from(u16_at(block, at + 4));
                let name = block.get(at + 8..at + 8 + usize::from(block[at + 6]));
                if length < 8 || at + length > block.len() {
                    return Err(broken("an entry of a folder makes no sense"));
                }
                if number != 0 {
                    let name = name.ok_or_else(|| broken("a name in a folder makes no sense"))?;
                    found.push((String::from_utf8_lossy(name).into_owned(), number));
                }
                at += length;
            }
        }
        Ok(found)
    }

    /// The first `length` bytes. The caller must limit `length`.
    fn content(&mut self, inode: &Inode, length: u64) -> io::Result<Vec<u8>> {
        if inode.flags & INLINE != 0 {
            return Err(broken("a folder or file of it stands in its inode"));
        }
        let blocks = length.div_ceil(self.block);
        let mut runs = Vec::new();
        if inode.flags & EXTENTS == 0 {
            self.mapped(inode, blocks, &mut runs)?;
        } else {
            self.extents(&inode.map, None, &mut (0..blocks), &mut runs)?;
        }
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        for (first, place, count) in runs {
            for number in 0..count.min(blocks.saturating_sub(first)) {
                let start =
                    usize::try_from((first + number) * self.block).map_err(io::Error::other)?;
                let end =
                    length.min(start + usize::try_from(self.block).map_err(io::Error::other)?);
                let block = self.block(place + number)?;
                bytes[start..end].copy_from_slice(&block[..end - start]);
            }
        }
        Ok(bytes)
    }

    /// Reads a block map: twelve direct blocks, an indirect one and a double indirect one. A file with a
    /// triple indirect block is longer than anything that is read here.
    fn mapped(&mut self, inode: &Inode, blocks: u64, runs: &mut Vec<Run>) -> io::Result<()> {
        let numbers = |bytes: &[u8]| {
            bytes
                .chunks(4)
                .map(|four| u64::from(u32_at(four, 0)))
                .collect::<Vec<_>>()
        };
        let own = numbers(&inode.map);
        let mut all = own[..12].to_vec();
        let wanted = usize::try_from(blocks).map_err(io::Error::other)?;
        let holes = vec![0; usize::try_from(self.block / 4).map_err(io::Error::other)?];
        let mut lists = vec![own[12]];
        if wanted > all.len() + holes.len() {
            lists.extend(if own[13] == 0 {
                holes.clone()
            } else {
                numbers(&self.block(own[13])?)
            });
        }
        for list in lists {
            if all.len() >= wanted {
                break;
            }
            all.extend(if list == 0 {
                holes.clone()
            } else {
                numbers(&self.block(list)?)
            });
        }
        if all.len() < wanted {
            return Err(broken("a folder or file of it is too long"));
        }
        runs.extend(
            (0..)
                .zip(all)
                .take(wanted)
                .filter(|(_, place)| *place != 0)
                .map(|(at, place)| (at, place, 1)),
        );
        Ok(())
    }

    /// Walks a tree of extents for the blocks that are `left`; `above` is the parent's depth. Extents must be
    /// in order, so that no tree, however damaged, takes more steps than the file has blocks.
    fn extents(
        &mut self,
        node: &[u8],
        above: Option<u16>,
        left: &mut Range<u64>,
        runs: &mut Vec<Run>,
    ) -> io::Result<()> {
        let magic = u16_at(node, 0);
        let count = usize::from(u16_at(node, 2));
        let depth = u16_at(node, 6);
        let fits = above.map_or(depth <= DEEPEST, |above| {
            count > 0 && above.checked_sub(1) == Some(depth)
        });
        if magic != 0xf30a || !fits || 12 + count * 12 > node.len() {
            return Err(broken("a list of extents makes no sense"));
        }
        for entry in node[12..12 + count * 12].chunks(12) {
            let first = u64::from(u32_at(entry, 0));
            if first >= left.end {
                return Ok(());
            }
            if depth > 0 {
                let below = self.block(wide(u32::from(u16_at(entry, 8)), u32_at(entry, 4)))?;
                self.extents(&below, Some(depth), left, runs)?;
                if left.start <= first {
                    return Err(broken("a list of extents leads nowhere"));
                }
                continue;
            }
            let length = u64::from(u16_at(entry, 4));
            let place = wide(u32::from(u16_at(entry, 6)), u32_at(entry, 8));
            if first < left.start || length == 0 {
                return Err(broken("its extents are in disorder"));
            }
            // A length above 32768 means 32768 fewer blocks, which are preallocated and read as zeroes.
            if length <= 32768 {
                runs.push((first, place, length));
            }
            left.start = first
                + if length <= 32768 {
                    length
                } else {
                    length - 32768
                };
        }
        Ok(())
    }
}

impl Inode {
    fn is_folder(&self) -> bool {
        self.mode & 0xf000 == 0x4000
    }

    fn is_file(&self) -> bool {
        self.mode & 0xf000 == 0x8000
    }
}

#[cfg(test)]
mod tests;
