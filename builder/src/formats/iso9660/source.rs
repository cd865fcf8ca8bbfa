//! The sources of an image's bytes, and functions that read from them with all ranges checked
//! and the work limited.

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;

pub const BLOCK_BYTES: u64 = 2048;

/// Bytes that can be read at any offset, by several threads at once.
pub trait ByteSource: Send + Sync {
    /// Length in bytes.
    fn size(&self) -> u64;
    /// Fills `buffer` from `offset`. The range was checked against [`ByteSource::size`] before.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()>;
}

impl ByteSource for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        let start = usize::try_from(offset).map_err(|_| std::io::ErrorKind::UnexpectedEof)?;
        let range = start
            .checked_add(buffer.len())
            .and_then(|end| self.get(start..end))
            .ok_or(std::io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(range);
        Ok(())
    }
}

/// Fails unless `bytes` bytes at `offset` are inside the image. `what` names them in the error.
pub(crate) fn check_range(
    source: &dyn ByteSource,
    offset: u64,
    bytes: u64,
    what: &str,
) -> Result<()> {
    let size = source.size();
    if offset.checked_add(bytes).is_none_or(|end| end > size) {
        return Err(damaged_image_error(&format!(
            "{what} lies at byte {offset} with {bytes} bytes, but the image ends at byte {size}"
        )));
    }
    Ok(())
}

/// Reads `bytes` bytes at `offset`; allocates only after the range was found to exist and to be at
/// most `limit` bytes.
pub(crate) fn read_range(
    source: &dyn ByteSource,
    offset: u64,
    bytes: u64,
    limit: u64,
    what: &str,
) -> Result<Vec<u8>> {
    check_range(source, offset, bytes, what)?;
    if bytes > limit {
        return Err(damaged_image_error(&format!(
            "{what} has {bytes} bytes, more than the {limit} that make sense"
        )));
    }
    let mut buffer = vec![0; usize::try_from(bytes).context("sizing a buffer")?];
    source
        .read_exact_at(&mut buffer, offset)
        .with_context(|| format!("reading {what}"))?;
    Ok(buffer)
}

/// The error for an image that is not valid ISO 9660.
pub(super) fn damaged_image_error(what: &str) -> anyhow::Error {
    ErrorClass::BadInput.error(format!(
        "the image is damaged or no ISO 9660 image: {what}; get it again and compare its checksum"
    ))
}

/// Little-endian u16 at `at`, if it is there.
pub(crate) fn le16(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Little-endian u32 at `at`, if it is there. ISO 9660 stores most numbers twice, little-endian
/// first.
pub(crate) fn le32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Reads the block with the number `block`. `what` names it in errors.
pub(super) fn read_block(source: &dyn ByteSource, block: u64, what: &str) -> Result<Vec<u8>> {
    read_range(source, block * BLOCK_BYTES, BLOCK_BYTES, BLOCK_BYTES, what)
}

/// What one walk over an image may use up, so that a hostile image ends in an error instead of a
/// long wait.
pub(super) struct WalkBudget {
    entries: u32,
    bytes: u64,
}

impl WalkBudget {
    /// Ten times what the largest Proxmox ISO needs.
    pub(super) fn new() -> Self {
        Self {
            entries: 500_000,
            bytes: 256 << 20,
        }
    }

    pub(super) fn count_entry(&mut self) -> Result<()> {
        self.entries = self
            .entries
            .checked_sub(1)
            .ok_or_else(|| damaged_image_error("it has more than 500000 files"))?;
        Ok(())
    }

    pub(super) fn spend(&mut self, bytes: u64) -> Result<()> {
        self.bytes = self
            .bytes
            .checked_sub(bytes)
            .ok_or_else(|| damaged_image_error("its directories are longer than 256 MiB"))?;
        Ok(())
    }
}
