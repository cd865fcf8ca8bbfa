//! The initrd: its format, and how its `/init` searches for the install media.

use std::io::{BufRead, Read};

use anyhow::{Context, Result, bail, ensure};

use super::{ProbeFinding, ProbeLevel};
use crate::formats::iso9660::{IsoEntry, IsoImage};

const MAX_INITRD_BYTES: u64 = 256 << 20;
/// Largest unpacked segment; the rest of a larger one is not read.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
const MAX_INIT_BYTES: u64 = 1 << 20;
/// Length of a newc header: magic and 13 numbers of 8 hex digits.
const CPIO_HEADER_BYTES: usize = 110;

/// The strings that `/init` is searched for, and what each one means.
const INIT_KEYWORDS: [(&str, &str); 5] = [
    ("proxmox.iso", "takes /proxmox.iso (netboot)"),
    ("cd-id", "compares the id of the install media"),
    ("/sys/block", "looks at block devices"),
    ("unconfigured.sh", "starts unconfigured.sh"),
    ("root=", "knows root= (never pass it)"),
];

/// The findings of probes 5 and 6.
pub(crate) fn probe(image: &IsoImage, initrd: Option<&IsoEntry>) -> [Result<ProbeFinding>; 2] {
    match read_and_scan(image, initrd) {
        Ok(scan) => {
            let text = format!("segments: {}", scan.formats.join(", "));
            [
                Ok(ProbeFinding::new(5, "initrd format", ProbeLevel::Ok, text)),
                Ok(media_search_finding(&scan)),
            ]
        }
        Err(error) => {
            let unknown = "not looked at, because the initrd can't be read";
            [
                Err(error),
                Ok(ProbeFinding::new(
                    6,
                    "search for the install media",
                    ProbeLevel::Note,
                    unknown,
                )),
            ]
        }
    }
}

fn read_and_scan(image: &IsoImage, initrd: Option<&IsoEntry>) -> Result<InitrdContents> {
    let entry = initrd.context("the initrd of the normal label is not on the image")?;
    let bytes = image.read(entry, MAX_INITRD_BYTES)?;
    scan(&bytes).with_context(|| format!("looking into {}", entry.path))
}

fn media_search_finding(scan: &InitrdContents) -> ProbeFinding {
    let name = "search for the install media";
    let Some(init) = &scan.init else {
        return ProbeFinding::new(6, name, ProbeLevel::Note, "found no /init that can be read");
    };
    let has = |word: &str| {
        init.windows(word.len())
            .any(|window| window == word.as_bytes())
    };
    let found: Vec<_> = INIT_KEYWORDS
        .iter()
        .filter(|(word, _)| has(word))
        .map(|(_, meaning)| *meaning)
        .collect();
    let level = if has("unconfigured.sh") && has("proxmox.iso") {
        ProbeLevel::Ok
    } else {
        ProbeLevel::Note
    };
    let summary = if found.is_empty() {
        "has no known trace".into()
    } else {
        found.join(", ")
    };
    ProbeFinding::new(6, name, level, format!("/init {summary}"))
}

/// What an initrd holds.
#[derive(Debug, Default)]
struct InitrdContents {
    formats: Vec<&'static str>,
    init: Option<Vec<u8>>,
}

/// Walks over the segments as the kernel does (Linux init/initramfs.c): NULs between them are
/// skipped.
fn scan(bytes: &[u8]) -> Result<InitrdContents> {
    let mut contents = InitrdContents::default();
    let mut rest = bytes;
    loop {
        rest = &rest[rest.iter().take_while(|byte| **byte == 0).count()..];
        match rest {
            [] => break,
            [0x1F, 0x8B, ..] => {
                contents.formats.push("gzip");
                let mut decoder = flate2::bufread::GzDecoder::new(rest);
                let mut unpacked = std::io::BufReader::new((&mut decoder).take(MAX_SEGMENT_BYTES));
                // One segment may hold several archives.
                while !unpacked.fill_buf().context("unpacking it")?.is_empty() {
                    scan_cpio(&mut unpacked, &mut contents)?;
                }
                rest = decoder.into_inner();
            }
            [b'0', b'7', b'0', b'7', b'0', b'1' | b'2', ..] => {
                contents.formats.push("cpio");
                scan_cpio(&mut rest, &mut contents)?;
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
            _ => {
                bail!(
                    "found the bytes {:02x?}, wanted gzip, bzip2, lzma or newc",
                    &rest[..rest.len().min(6)]
                )
            }
        }
    }
    ensure!(!contents.formats.is_empty(), "it is empty");
    Ok(contents)
}

/// Reads one newc archive and the zeros that follow it.
fn scan_cpio(input: &mut impl BufRead, contents: &mut InitrdContents) -> Result<()> {
    let mut position = 0_u64;
    loop {
        let mut header = [0; CPIO_HEADER_BYTES];
        input
            .read_exact(&mut header)
            .context("a cpio archive is cut off")?;
        ensure!(
            header.starts_with(b"070701") || header.starts_with(b"070702"),
            "a cpio header is broken"
        );
        let hex_field = |index: usize| {
            let digits = std::str::from_utf8(&header[6 + index * 8..14 + index * 8]).ok();
            digits
                .and_then(|digits| u64::from_str_radix(digits, 16).ok())
                .context("a cpio number is broken")
        };
        let size = hex_field(6)?;
        let name_length = hex_field(11)?;
        ensure!(name_length <= 4096, "a cpio name has {name_length} bytes");

        position += CPIO_HEADER_BYTES as u64 + name_length;
        let mut name = vec![0; usize::try_from(name_length)?];
        input
            .read_exact(&mut name)
            .context("a cpio archive is cut off")?;
        position += skip(input, padding(position))?;
        let name = name.strip_suffix(&[0]).unwrap_or(&name);

        if name == b"TRAILER!!!" {
            // A decoder must be read to its end, so that the caller finds the start of the next
            // segment.
            return skip_zeros(input);
        }
        if matches!(name, b"init" | b"/init" | b"./init") && size <= MAX_INIT_BYTES {
            let mut content = Vec::new();
            input
                .by_ref()
                .take(size)
                .read_to_end(&mut content)
                .context("reading /init")?;
            position += size;
            contents.init = Some(content);
        } else {
            position += skip(input, size)?;
        }
        position += skip(input, padding(position))?;
    }
}

fn padding(position: u64) -> u64 {
    (4 - position % 4) % 4
}

fn skip(input: &mut impl Read, bytes: u64) -> Result<u64> {
    let skipped = std::io::copy(&mut input.take(bytes), &mut std::io::sink())
        .context("reading a cpio archive")?;
    ensure!(skipped == bytes, "a cpio archive is cut off");
    Ok(bytes)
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

    use super::*;

    fn cpio(name: &str, data: &[u8]) -> Vec<u8> {
        let mut archive = Vec::new();
        for (name, data) in [(name, data), ("TRAILER!!!", b"")] {
            let mut header = "070701".to_owned();
            for index in 0..13 {
                let value = if index == 6 {
                    data.len()
                } else if index == 11 {
                    name.len() + 1
                } else {
                    0
                };
                header = format!("{header}{value:08x}");
            }
            archive.extend_from_slice(header.as_bytes());
            archive.extend_from_slice(name.as_bytes());
            archive.push(0);
            archive.resize(archive.len().next_multiple_of(4), 0);
            archive.extend_from_slice(data);
            archive.resize(archive.len().next_multiple_of(4), 0);
        }
        archive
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
