//! The stored bytes of a file: its extents, read one after the other.

use std::borrow::Cow;
use std::io::{ErrorKind, Read, Seek, SeekFrom};

use anyhow::{Context, Result};

use super::source::{BLOCK_BYTES, ByteSource, damaged_image_error};

/// A piece of the image that holds bytes of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    pub block: u32,
    pub bytes: u64,
}

impl Extent {
    /// Where the piece begins in the image, in bytes.
    pub(crate) fn offset(self) -> u64 {
        u64::from(self.block) * BLOCK_BYTES
    }
}

/// Reads the stored bytes of a file, or a whole image. The extents were checked against the image
/// when it was opened.
#[derive(Clone)]
pub struct StoredBytes<'a> {
    source: &'a dyn ByteSource,
    extents: Cow<'a, [Extent]>,
    position: u64,
}

impl<'a> StoredBytes<'a> {
    pub(super) fn new(source: &'a dyn ByteSource, extents: &'a [Extent]) -> Self {
        Self {
            source,
            extents: extents.into(),
            position: 0,
        }
    }

    /// Reads `source` from its first byte to its last.
    pub(crate) fn all_of(source: &'a dyn ByteSource) -> Self {
        let bytes = source.size();
        Self {
            source,
            extents: vec![Extent { block: 0, bytes }].into(),
            position: 0,
        }
    }

    /// Fills `buffer` from `offset` of the stored bytes.
    pub(super) fn fill_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let mut reader = Self {
            position: offset,
            ..self.clone()
        };
        let mut filled = 0;
        while filled < buffer.len() {
            match reader
                .read(&mut buffer[filled..])
                .context("reading a file of the image")?
            {
                0 => return Err(damaged_image_error("a compressed file is cut off")),
                count => filled += count,
            }
        }
        Ok(())
    }
}

impl Read for StoredBytes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let mut extent_start = 0;
        for extent in self.extents.iter() {
            let offset_in_extent = self.position - extent_start;
            if offset_in_extent < extent.bytes {
                let left = usize::try_from(extent.bytes - offset_in_extent).unwrap_or(usize::MAX);
                let count = buffer.len().min(left);
                let offset = extent.offset() + offset_in_extent;
                self.source.read_exact_at(&mut buffer[..count], offset)?;
                self.position += count as u64;
                return Ok(count);
            }
            extent_start += extent.bytes;
        }
        Ok(0)
    }
}

impl Seek for StoredBytes<'_> {
    fn seek(&mut self, to: SeekFrom) -> std::io::Result<u64> {
        let end = self.extents.iter().map(|extent| extent.bytes).sum();
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(step) => self.position.checked_add_signed(step),
            SeekFrom::End(step) => u64::checked_add_signed(end, step),
        };
        self.position = position.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
