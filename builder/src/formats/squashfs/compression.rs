//! Unpacks the blocks of a squashfs for `backhand`, whose own xz and zstd are written in C.

use std::io::{self, Read};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, bail, ensure};
use backhand::compression::CompressionAction;
use backhand::{BackhandError, FilesystemCompressor, MAX_BLOCK_SIZE};
use ruzstd::decoding::StreamingDecoder;

use crate::formats::UnsupportedFormat;

/// The length of the header of an xz stream.
const XZ_STREAM_HEADER_BYTES: usize = 12;
/// The most that follows the only block of an xz stream: padding, checksum, index and footer.
const MAX_XZ_TAIL_BYTES: usize = 80;
/// No block is larger than 1 MiB, but a compressor may name a larger window than it uses.
const MAX_ZSTD_WINDOW_BYTES: u64 = 8 << 20;
/// `backhand` keeps all tables and fragments that it has unpacked, so their sum needs a limit.
const MAX_UNPACKED_BYTES: usize = 256 << 20;

/// Unpacks the blocks of one file system.
pub(super) struct Unpacker {
    pub(super) compressor: Compressor,
    pub(super) unpacked_bytes: AtomicUsize,
}

impl Unpacker {
    fn unpack(&self, packed: &[u8]) -> Result<Vec<u8>> {
        let plain = self.compressor.unpack(packed, MAX_BLOCK_SIZE as usize)?;
        let before = self
            .unpacked_bytes
            .fetch_add(plain.len(), Ordering::Relaxed);
        ensure!(
            before <= MAX_UNPACKED_BYTES,
            "it unpacks to more than the {MAX_UNPACKED_BYTES} bytes that make sense"
        );
        Ok(plain)
    }
}

impl CompressionAction for Unpacker {
    type Error = BackhandError;
    type Compressor = backhand::compression::Compressor;
    type FilesystemCompressor = FilesystemCompressor;
    type SuperBlock = backhand::SuperBlock;

    fn decompress(
        &self,
        packed: &[u8],
        out: &mut Vec<u8>,
        _: Self::Compressor,
    ) -> Result<(), BackhandError> {
        // Only this box can be downcast to an `UnsupportedFormat` again.
        let boxed = anyhow::Error::reallocate_into_boxed_dyn_error_without_backtrace;
        *out = self
            .unpack(packed)
            .map_err(boxed)
            .map_err(io::Error::other)?;
        Ok(())
    }

    fn compress(
        &self,
        _: &[u8],
        _: FilesystemCompressor,
        _: u32,
    ) -> Result<Vec<u8>, BackhandError> {
        Err(BackhandError::MissingCompressor)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Compressor {
    Gzip,
    Xz,
    Zstd,
}

impl Compressor {
    /// The compressor with this number in the superblock.
    pub(super) fn from_id(id: u16) -> Result<Self> {
        let found = match id {
            1 => return Ok(Self::Gzip),
            4 => return Ok(Self::Xz),
            6 => return Ok(Self::Zstd),
            2 => "lzma",
            3 => "lzo",
            5 => "lz4",
            other => bail!("found the compressor number {other}, wanted gzip, xz or zstd"),
        };
        bail!(UnsupportedFormat(format!("the compressor {found}")))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Xz => "xz",
            Self::Zstd => "zstd",
        }
    }

    /// Unpacks a block. More than `limit` bytes are an error.
    pub(super) fn unpack(self, mut packed: &[u8], limit: usize) -> Result<Vec<u8>> {
        let mut plain = Vec::new();
        let too_many = limit as u64 + 1;
        match self {
            Self::Gzip => {
                let decoder = flate2::bufread::ZlibDecoder::new(packed);
                decoder.take(too_many).read_to_end(&mut plain)?;
            }
            Self::Xz => {
                // `lzma_rs` unpacks a whole block before it writes any of it.
                let size = xz_unpacked_size(packed).context("a block is no xz stream")?;
                ensure!(size <= limit, "a block unpacks to more than {limit} bytes");
                if has_xz_filter(packed) {
                    bail!(UnsupportedFormat(
                        "xz with a filter for machine code".into()
                    ));
                }
                lzma_rs::xz_decompress(&mut packed, &mut plain)?;
            }
            Self::Zstd => {
                let decoder =
                    StreamingDecoder::new_with_max_window_size(packed, MAX_ZSTD_WINDOW_BYTES)
                        .map_err(|error| anyhow!("{error}"))?;
                decoder.take(too_many).read_to_end(&mut plain)?;
            }
        }
        ensure!(
            plain.len() <= limit,
            "a block unpacks to more than {limit} bytes"
        );
        Ok(plain)
    }
}

/// Whether the first block's header is intact, and names a filter besides LZMA2.
fn has_xz_filter(stream: &[u8]) -> bool {
    let block = stream.get(XZ_STREAM_HEADER_BYTES..).unwrap_or_default();
    let &[words, flags, ..] = block else {
        return false;
    };
    let parts = block.split_at_checked(usize::from(words) * 4);
    flags & 3 != 0
        && parts
            .is_some_and(|(header, rest)| rest.starts_with(&crc32fast::hash(header).to_le_bytes()))
}

/// What an xz stream of one block unpacks to, by the headers of its LZMA2 chunks. `None` if it is
/// no such stream. Sources: The .xz File Format 1.0.4, section 3.1; Linux `lib/xz/xz_dec_lzma2.c`.
fn xz_unpacked_size(stream: &[u8]) -> Option<usize> {
    let byte = |at: usize| stream.get(at).copied().map(usize::from);
    let length = |at: usize| Some((byte(at)? << 8 | byte(at + 1)?) + 1);

    let block_header_bytes = (byte(XZ_STREAM_HEADER_BYTES)? + 1) * 4;
    let mut at = XZ_STREAM_HEADER_BYTES + block_header_bytes;
    let mut size = 0;
    loop {
        match byte(at)? {
            0 => return (stream.len() - at <= MAX_XZ_TAIL_BYTES).then_some(size),
            // A stored chunk.
            1 | 2 => {
                size += length(at + 1)?;
                at += 3 + length(at + 1)?;
            }
            // A packed chunk, which from 0xC0 on has a byte of properties.
            control @ 0x80.. => {
                size += ((control & 0x1f) << 16) + length(at + 1)?;
                at += 5 + usize::from(control >= 0xc0) + length(at + 3)?;
            }
            _ => return None,
        }
    }
}
