//! Finds `/init` in an initrd: a series of cpio archives, each of which may be compressed. The
//! initrd is read as a stream, so its size does not matter.

use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};

use anyhow::{Context, Result, anyhow, bail, ensure};
use ruzstd::decoding::StreamingDecoder;

use super::UnsupportedFormat;
use crate::io::copy::read_at_most;

/// Largest unpacked segment; the rest of a larger one is not read.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
const MAX_INIT_BYTES: u64 = 1 << 20;
/// A newc header with a name as long as the kernel allows.
const MAX_CPIO_HEADER_BYTES: u64 = 112 + 4096;
const BUFFER_BYTES: usize = 64 << 10;
pub(crate) const ZSTD_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];

/// What an initrd holds.
#[derive(Debug, Default)]
pub(crate) struct InitrdContents {
    /// The format of each segment.
    pub(crate) formats: Vec<&'static str>,
    /// The `/init` that the kernel would start: that of the last segment that has one.
    pub(crate) init: Option<Vec<u8>>,
}

/// How much of a zstd segment is unpacked. The other kinds are read to their end in any case,
/// because nothing else tells where that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanDepth {
    UpToInit,
    /// All of it, which also compares its checksum.
    Whole,
}

/// Walks over the segments as the kernel does (Linux init/initramfs.c): NULs between them are
/// skipped.
pub(crate) fn scan(initrd: impl Read + Seek, depth: ScanDepth) -> Result<InitrdContents> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, initrd);
    let mut contents = InitrdContents::default();
    loop {
        skip_zeros(&mut input)?;
        let magic = read_at_most(&mut input, 6)?;
        input.seek_relative(-i64::try_from(magic.len())?)?;

        let (format, init) = match magic[..] {
            [] => break,
            [0x1F, 0x8B, ..] => {
                let decoder = flate2::bufread::GzDecoder::new(&mut input);
                ("gzip", scan_unpacked(decoder, ScanDepth::Whole)?)
            }
            _ if magic.starts_with(&ZSTD_MAGIC) => ("zstd", scan_zstd(&mut input, depth)?),
            [b'0', b'7', b'0', b'7', b'0', b'1' | b'2'] => {
                ("cpio", scan_cpio(&mut input, ScanDepth::Whole)?)
            }
            // The kernel can unpack these two, but this program can't, nor find what follows them.
            [b'B', b'Z', b'h', ..] => {
                contents.formats.push("bzip2");
                break;
            }
            [0x5D, 0, 0, ..] => {
                contents.formats.push("lzma");
                break;
            }
            [0xFD, b'7', b'z', b'X', b'Z', 0] => bail!(UnsupportedFormat("xz".into())),
            [0x02, 0x21, 0x4C, 0x18, ..] => bail!(UnsupportedFormat("lz4".into())),
            [0x89, b'L', b'Z', b'O', ..] => bail!(UnsupportedFormat("lzo".into())),
            _ => bail!("found the bytes {magic:02x?}, wanted gzip, zstd, bzip2, lzma or newc"),
        };
        contents.formats.push(format);
        contents.init = init.or(contents.init);
    }
    ensure!(!contents.formats.is_empty(), "it is empty");
    Ok(contents)
}

/// The `/init` of a compressed segment, which may hold several archives.
fn scan_unpacked(decoder: impl Read, depth: ScanDepth) -> Result<Option<Vec<u8>>> {
    let mut unpacked = BufReader::with_capacity(BUFFER_BYTES, decoder.take(MAX_SEGMENT_BYTES));
    let mut init = None;
    while !unpacked.fill_buf().context("unpacking it")?.is_empty() {
        init = scan_cpio(&mut unpacked, depth)?.or(init);
        if init.is_some() && depth == ScanDepth::UpToInit {
            break;
        }
    }
    Ok(init)
}

/// The `/init` of a zstd frame. Afterwards `input` is at the frame's end.
fn scan_zstd(input: &mut BufReader<impl Read + Seek>, depth: ScanDepth) -> Result<Option<Vec<u8>>> {
    let start = input.stream_position()?;
    let mut decoder = StreamingDecoder::new(&mut *input).map_err(|error| anyhow!("{error}"))?;
    let init = scan_unpacked(&mut decoder, depth)?;

    let frame = decoder.into_frame_decoder();
    if depth == ScanDepth::Whole {
        let wanted = frame.get_checksum_from_data();
        ensure!(
            wanted.is_none() || wanted == frame.get_calculated_checksum(),
            "its checksum does not match"
        );
    }

    input.seek(SeekFrom::Start(start))?;
    skip_zstd_frame(input).context("a zstd frame is cut off")?;
    Ok(init)
}

/// Passes over a frame by the headers of its blocks, without unpacking it (RFC 8878, 3.1.1).
fn skip_zstd_frame(input: &mut impl Read) -> Result<()> {
    let mut start = [0; 5];
    input.read_exact(&mut start)?;
    let flags = start[4];
    let is_single_segment = flags & 0x20 != 0;
    let window_bytes = u64::from(!is_single_segment);
    let dictionary_bytes = [0, 1, 2, 4][usize::from(flags & 3)];
    let size_bytes = [u64::from(is_single_segment), 2, 4, 8][usize::from(flags >> 6)];
    skip(input, window_bytes + dictionary_bytes + size_bytes)?;

    loop {
        let mut header = [0; 4];
        input.read_exact(&mut header[..3])?;
        let header = u32::from_le_bytes(header);
        let repeats_one_byte = (header >> 1) & 3 == 1;
        let stored_bytes = if repeats_one_byte { 1 } else { header >> 3 };
        skip(input, stored_bytes.into())?;

        let is_last = header & 1 != 0;
        if is_last {
            break;
        }
    }

    let has_checksum = flags & 4 != 0;
    skip(input, if has_checksum { 4 } else { 0 })
}

/// Reads one newc archive and the zeros that follow it, and returns its `/init`.
fn scan_cpio(input: &mut impl BufRead, depth: ScanDepth) -> Result<Option<Vec<u8>>> {
    let mut init = None;
    loop {
        let header = cpio::NewcReader::new(input.take(MAX_CPIO_HEADER_BYTES));
        let header = header.context("a cpio header is broken or cut off")?;
        let entry = header.entry();
        if entry.is_trailer() {
            // A decoder must be read to its end, so that the caller finds the start of the next
            // segment.
            skip_zeros(input)?;
            return Ok(init);
        }

        let size = u64::from(entry.file_size());
        if matches!(entry.name(), "init" | "/init" | "./init") && size <= MAX_INIT_BYTES {
            let mut content = vec![0; usize::try_from(size)?];
            input.read_exact(&mut content).context("reading /init")?;
            if depth == ScanDepth::UpToInit {
                return Ok(Some(content));
            }
            init = Some(content);
        } else {
            skip(input, size)?;
        }
        skip(input, super::cpio::padding(size).len() as u64)?;
    }
}

fn skip(input: &mut impl Read, bytes: u64) -> Result<()> {
    let skipped = std::io::copy(&mut input.take(bytes), &mut std::io::sink())
        .context("reading a cpio archive")?;
    ensure!(skipped == bytes, "a cpio archive is cut off");
    Ok(())
}

fn skip_zeros(input: &mut impl BufRead) -> Result<()> {
    loop {
        let buffer = input.fill_buf().context("reading behind a cpio archive")?;
        let zeros = buffer.iter().take_while(|byte| **byte == 0).count();
        if zeros == 0 {
            return Ok(());
        }
        input.consume(zeros);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;
    use crate::formats::cpio::{small_file, trailer};

    fn scan(bytes: &[u8]) -> Result<InitrdContents> {
        super::scan(std::io::Cursor::new(bytes), ScanDepth::Whole)
    }

    fn cpio(name: &str, data: &[u8]) -> Vec<u8> {
        [small_file(name, 0o755, data), trailer()].concat()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn the_last_init_of_mixed_segments_counts() {
        let mut bytes = gzip(&cpio("init", b"first"));
        bytes.extend_from_slice(&[0; 7]);
        bytes.extend_from_slice(&cpio("init", b"second, proxmox.iso"));
        bytes.extend_from_slice(&[0; 512]);
        bytes.extend_from_slice(&gzip(&cpio("other", b"x")));
        let scan = scan(&bytes).unwrap();
        assert_eq!(scan.formats, ["gzip", "cpio", "gzip"]);
        assert_eq!(scan.init.as_deref(), Some(&b"second, proxmox.iso"[..]));
    }

    #[test]
    fn several_archives_may_be_compressed_as_one() {
        let both = [cpio("other", b"x"), vec![0; 100], cpio("init", b"second")].concat();
        let scan = scan(&[gzip(&both), gzip(&cpio("more", b"x"))].concat()).unwrap();
        assert_eq!(
            (scan.formats.len(), scan.init.as_deref()),
            (2, Some(&b"second"[..]))
        );
    }

    #[test]
    fn a_zstd_segment_may_be_left_at_its_init_and_the_next_is_still_found() {
        let zstd = |bytes: &[u8]| compress_to_vec(bytes, CompressionLevel::Fastest);
        // Blocks that repeat one byte are stored in another way than the others.
        let large = [vec![7; 300_000], b"text ".repeat(60_000)].concat();
        let first = zstd(&[cpio("init", b"first"), cpio("large", &large)].concat());
        let both = [first.clone(), vec![0; 3], cpio("init", b"second")].concat();

        for depth in [ScanDepth::UpToInit, ScanDepth::Whole] {
            let scan = |bytes: &[u8]| super::scan(std::io::Cursor::new(bytes), depth);
            assert_eq!(scan(&first).unwrap().init.unwrap(), b"first");
            let contents = scan(&both).unwrap();
            assert_eq!(contents.formats, ["zstd", "cpio"]);
            assert_eq!(contents.init.unwrap(), b"second");
            assert!(scan(&first[..first.len() - 5]).is_err());
        }
    }

    #[test]
    fn what_the_kernel_can_not_unpack_is_refused() {
        let whole = gzip(&cpio("init", b"x"));
        for bytes in [
            &b""[..],
            b"\xFD7zXZ\0",
            b"\x28\xB5\x2F\xFD",
            b"070701zz",
            &whole[..30],
        ] {
            assert!(scan(bytes).is_err(), "{bytes:?}");
        }
    }
}
