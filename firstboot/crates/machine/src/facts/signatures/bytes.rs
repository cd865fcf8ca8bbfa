//! Reads little-endian numbers from a disk's bytes. Bytes beyond the end count as zero.

use std::io::{self, Read, Seek, SeekFrom};

/// The error for a damaged file system.
pub(super) fn corrupt(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

pub(super) fn to_usize(number: impl Into<u64>) -> io::Result<usize> {
    usize::try_from(number.into()).map_err(io::Error::other)
}

pub(super) fn read_at(
    device: &mut (impl Read + Seek),
    at: u64,
    length: u64,
) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; to_usize(length)?];
    device.seek(SeekFrom::Start(at))?;
    device.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    array_at(bytes, offset).map_or(0, u16::from_le_bytes)
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    array_at(bytes, offset).map_or(0, u32::from_le_bytes)
}

fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

pub(super) fn join_u64(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}
