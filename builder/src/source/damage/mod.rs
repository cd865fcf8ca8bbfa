//! Finds holes: a broken download may leave zeros where files should be, while the directory tree
//! is intact.
//!
//! Only files with long runs of zeros are checked, so an intact image costs hardly any time.
//! Packages, compressed files, archives and kernels have checksums inside, and dpkg has those of
//! most other files.

mod base;
mod dpkg;

use std::collections::BTreeSet;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use flate2::read::MultiGzDecoder;

use crate::formats::deb::read::require_intact;
use crate::formats::initrd::{self, ScanDepth};
use crate::formats::iso9660::{BLOCK_BYTES, IsoEntry, IsoImage};
use crate::formats::squashfs::Superblock;
use crate::formats::{UnsupportedFormat, little_endian};
use crate::image::crc_table::crc32;

/// Shorter runs of zeros are ignored: most programs have some, and downloads come in larger pieces.
const MIN_RUN_BYTES: u64 = 16 << 10;
/// This many adjacent files of nothing but zeros are a hole. Two could be the empty logs of two
/// programs.
const MIN_ZEROED_FILES: usize = 3;

/// The first version of Linux's boot protocol with a checksum.
const FIRST_PROTOCOL_WITH_CRC: u16 = 0x208;
/// Bytes of a sector and of a paragraph, in which a kernel's header counts.
const SECTOR_BYTES: u64 = 512;
const PARAGRAPH_BYTES: u64 = 16;

/// Collects the long runs of zeros in an image while it is fed the image from the first byte on.
#[derive(Debug, Default)]
pub(crate) struct ZeroRuns {
    position: u64,
    runs: Vec<Range<u64>>,
}

impl ZeroRuns {
    /// Takes the next bytes of the image.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(usize::try_from(BLOCK_BYTES).unwrap_or(usize::MAX)) {
            let end = self.position + piece.len() as u64;
            let last = self
                .runs
                .last_mut()
                .filter(|last| last.end == self.position);
            match (piece.iter().all(|byte| *byte == 0), last) {
                (true, Some(last)) => last.end = end,
                (true, None) => self.runs.push(self.position..end),
                (false, Some(last)) if last.end - last.start < MIN_RUN_BYTES => {
                    self.runs.pop();
                }
                (false, _) => {}
            }
            self.position = end;
        }
    }

    /// The runs inside a file, as offsets in the file.
    fn runs_in_file(&self, entry: &IsoEntry) -> Vec<Range<u64>> {
        let mut in_file = Vec::new();
        let mut extent_offset = 0;
        for extent in &entry.extents {
            let start = extent.offset();
            let from = self.runs.partition_point(|run| run.end <= start);
            let runs = self.runs[from..]
                .iter()
                .take_while(|run| run.start < start + extent.bytes);
            in_file.extend(runs.map(|run| {
                let end = run.end.min(start + extent.bytes);
                extent_offset + run.start.max(start) - start..extent_offset + end - start
            }));
            extent_offset += extent.bytes;
        }
        in_file
    }
}

/// Refuses an image with a hole. `zeros` must have seen the whole image.
pub(crate) fn require_no_holes(
    image: &IsoImage,
    zeros: &ZeroRuns,
    interrupt: &Interrupt,
) -> Result<()> {
    let refuse = |path: &str, why: &str| {
        ErrorClass::BadInput.error(format!(
            "{path} on the image {why}: a part of the image is missing, as after a broken \
             download; get it again and compare its checksum"
        ))
    };

    let suspects: Vec<(&IsoEntry, Vec<Range<u64>>)> = image
        .files()
        .map(|entry| (entry, zeros.runs_in_file(entry)))
        .filter(|(_, runs)| !runs.is_empty())
        .collect();

    for run in &zeros.runs {
        let zeroed: Vec<&IsoEntry> = suspects
            .iter()
            .map(|(entry, _)| *entry)
            .filter(|entry| lies_in(entry, run))
            .collect();
        // One file may have several names.
        let first_blocks: BTreeSet<u32> =
            zeroed.iter().map(|entry| entry.extents[0].block).collect();
        if first_blocks.len() >= MIN_ZEROED_FILES {
            return Err(refuse(
                &zeroed[0].path,
                "holds nothing but zeros, and so do those beside it",
            ));
        }
    }

    let mut installed = dpkg::SuspectFiles::default();
    for (entry, runs) in suspects {
        interrupt.check()?;
        match check_own_checksum(image, entry, &runs, interrupt) {
            // Other probes report a format that cannot be read.
            Some(Err(error)) if error.is::<UnsupportedFormat>() => {}
            Some(Err(error)) if ErrorClass::of(&error) != ErrorClass::Interrupted => {
                return Err(refuse(&entry.path, &format!("is damaged ({error:#})")));
            }
            Some(result) => result?,
            None => installed.add(&entry.path[1..], image.reader(entry)?)?,
        }
    }

    if !installed.is_empty() {
        for list in image
            .entries()
            .filter(|entry| dpkg::is_checksum_list(&entry.path[1..]))
        {
            installed.compare_with_list(image.reader(list)?)?;
        }
    }

    match installed.first_mismatch() {
        Some(path) => Err(refuse(&format!("/{path}"), "is not what its package had")),
        None => Ok(()),
    }
}

fn lies_in(entry: &IsoEntry, run: &Range<u64>) -> bool {
    entry.extents.iter().all(|extent| {
        let start = extent.offset();
        run.start <= start && start + extent.bytes <= run.end
    })
}

/// Checks a file against the checksum in its own format; `None` if the format has none.
fn check_own_checksum(
    image: &IsoImage,
    entry: &IsoEntry,
    runs: &[Range<u64>],
    interrupt: &Interrupt,
) -> Option<Result<()>> {
    if entry.zisofs.is_some() {
        return Some(image.reader(entry).and_then(read_all));
    }
    let stored = image.stored_bytes(entry);
    let extension = Path::new(&entry.path).extension().unwrap_or_default();
    match extension.to_str() {
        Some("deb") => Some(require_intact(&entry.path, stored)),
        Some("tar") => Some(base::check(stored, runs, interrupt)),
        Some("gz") => Some(read_all(MultiGzDecoder::new(stored))),
        Some("squashfs") => Some(check_squashfs(stored, entry.size(), runs)),
        Some("img") if is_zstd(stored.clone()) => {
            Some(initrd::scan(stored, ScanDepth::Whole).map(drop))
        }
        _ => check_kernel(stored, entry.size()),
    }
}

fn is_zstd(mut content: impl Read) -> bool {
    let mut magic = [0; initrd::ZSTD_MAGIC.len()];
    content.read_exact(&mut magic).is_ok() && magic == initrd::ZSTD_MAGIC
}

/// Reads to the end, where gzip and zisofs compare their checksums.
fn read_all(mut content: impl Read) -> Result<()> {
    std::io::copy(&mut content, &mut std::io::sink())?;
    Ok(())
}

/// A squashfs has no checksum. But its blocks are compressed, and compressed data has no long runs
/// of zeros.
///
/// Fails if one of the `runs` of zeros lies where the squashfs of `size` bytes can have none.
fn check_squashfs(content: impl Read, size: u64, runs: &[Range<u64>]) -> Result<()> {
    let superblock = Superblock::read(content, size)?;
    let is_hole = |run: &&Range<u64>| {
        run.end.min(superblock.used_bytes).saturating_sub(run.start) >= MIN_RUN_BYTES
    };
    match runs.iter().find(is_hole) {
        Some(run) if superblock.is_all_compressed => {
            bail!("bytes {} to {} of it are zeros", run.start, run.end)
        }
        _ => Ok(()),
    }
}

/// A Linux kernel ends in a CRC-32 that makes the CRC-32 of the whole file a fixed number. Source:
/// Linux 2.6.26 and later, `Documentation/x86/boot.txt`, "The image checksum".
///
/// Fails unless the kernel of `size` bytes is intact. `None` if it is not a kernel, or if something
/// follows its checksum, such as a signature, which changes the header.
fn check_kernel(mut content: impl Read, size: u64) -> Option<Result<()>> {
    let mut head = [0; 0x208];
    content.read_exact(&mut head).ok()?;
    let version = u16::from_le_bytes([head[0x206], head[0x207]]);
    let sectors = if head[0x1f1] == 0 { 4 } else { head[0x1f1] };
    let paragraphs = little_endian(&head[0x1f4..0x1f8]);
    let end = (u64::from(sectors) + 1) * SECTOR_BYTES + paragraphs * PARAGRAPH_BYTES;
    let has_checksum =
        head[0x202..0x206] == *b"HdrS" && version >= FIRST_PROTOCOL_WITH_CRC && end == size;
    if !has_checksum {
        return None;
    }

    Some(require_kernel_checksum(head.chain(content)))
}

fn require_kernel_checksum(kernel: impl Read) -> Result<()> {
    ensure!(crc32(kernel)? == u32::MAX, "its checksum does not match");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_runs_are_found_at_any_chunk_size() {
        let mut bytes = vec![1; 200 << 10];
        // All runs consist of whole blocks; the second one is too short.
        for run in [
            (20 << 10)..(40 << 10),
            (60 << 10)..(70 << 10),
            (150 << 10)..(200 << 10),
        ] {
            bytes[run].fill(0);
        }

        for step in [2048, 4096, 100 << 10, 200 << 10] {
            let mut zeros = ZeroRuns::default();
            bytes.chunks(step).for_each(|chunk| zeros.update(chunk));
            assert_eq!(
                zeros.runs,
                [(20 << 10)..(40 << 10), (150 << 10)..(200 << 10)],
                "in steps of {step}"
            );
        }
    }
}
