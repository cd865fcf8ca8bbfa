//! zisofs (version 1): files stored as zlib blocks, which the kernel unpacks on read and boot
//! loaders do not.

use std::io::{BufRead, Cursor, Read};

use anyhow::Result;

use super::content::StoredBytes;
use super::source::{damaged_image_error, le32};

/// First bytes of a zisofs file. Source: zisofs-tools, linux/fs/isofs/compress.c.
pub const MAGIC: [u8; 8] = [0x37, 0xE4, 0x53, 0x96, 0xC9, 0xDB, 0xD6, 0x07];
/// Bytes of the file header before the block table.
const HEADER_BYTES: u64 = 16;

/// Parameters from a `ZF` entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZisofsParams {
    /// log2 of the block size: 15, 16 or 17.
    pub(crate) block_log2: u8,
    /// Unpacked length in bytes.
    pub size: u32,
}

impl ZisofsParams {
    /// The parameters, or `None` if the entry is of a kind that Linux 2.6.32 would not unpack
    /// either.
    pub(crate) fn from_entry(entry: &[u8]) -> Option<Self> {
        let block_log2 = *entry.get(7)?;
        let usable = entry.get(4..6) == Some(b"pz") && entry.get(6) == Some(&4);
        (usable && (15..=17).contains(&block_log2)).then_some(Self {
            block_log2,
            size: le32(entry, 8)?,
        })
    }
}

/// Unpacks a zisofs file block by block; holds one block at a time.
pub(crate) struct ZisofsReader<'a> {
    content: StoredBytes<'a>,
    parameters: ZisofsParams,
    next_block: u64,
    /// The block that is being read.
    plain: Cursor<Vec<u8>>,
}

impl<'a> ZisofsReader<'a> {
    /// Checks the header of the stored bytes.
    pub(crate) fn new(content: StoredBytes<'a>, parameters: ZisofsParams) -> Result<Self> {
        let mut header = [0; 16];
        content.fill_at(&mut header, 0)?;
        if header[..8] != MAGIC
            || le32(&header, 8) != Some(parameters.size)
            || header[12] != 4
            || header[13] != parameters.block_log2
        {
            return Err(damaged_image_error(
                "the header of a zisofs file contradicts its ZF entry",
            ));
        }

        Ok(Self {
            content,
            parameters,
            next_block: 0,
            plain: Cursor::default(),
        })
    }

    /// Unpacks the next block, unless the file has ended.
    fn unpack_next_block(&mut self) -> Result<()> {
        let block_size = 1_u64 << self.parameters.block_log2;
        let done = self.next_block * block_size;
        let left = u64::from(self.parameters.size).saturating_sub(done);
        if left == 0 {
            return Ok(());
        }

        let mut pointers = [0; 8];
        self.content
            .fill_at(&mut pointers, HEADER_BYTES + self.next_block * 4)?;
        let start = u64::from(le32(&pointers, 0).unwrap_or_default());
        let end = u64::from(le32(&pointers, 4).unwrap_or_default());
        // A packed block is never much longer than a plain one.
        let Some(length) = end
            .checked_sub(start)
            .filter(|&length| length <= 2 * block_size)
        else {
            return Err(damaged_image_error(
                "a zisofs block table runs backwards or jumps",
            ));
        };

        let wanted = usize::try_from(left.min(block_size))?;
        self.plain = Cursor::new(vec![0; wanted]);
        self.next_block += 1;
        // No stored bytes: a block of zeros.
        if length > 0 {
            let mut packed = vec![0; usize::try_from(length)?];
            self.content.fill_at(&mut packed, start)?;
            flate2::read::ZlibDecoder::new(packed.as_slice())
                .read_exact(self.plain.get_mut())
                .map_err(|error| {
                    damaged_image_error(&format!("a zisofs block does not unpack: {error}"))
                })?;
        }
        Ok(())
    }
}

impl Read for ZisofsReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.plain.fill_buf()?.is_empty() {
            self.unpack_next_block().map_err(std::io::Error::other)?;
        }
        self.plain.read(buffer)
    }
}
