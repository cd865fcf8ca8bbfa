//! A CRC-32 of every range of file data on the stock ISO, so that a changed stock file can be
//! named.
//!
//! The SHA-256 of the whole image shows whether any stock file has changed. The CRCs only show
//! which one, and cost little in comparison.

use std::io::Read;
use std::ops::Range;

use anyhow::{Context, Result};

use crate::formats::iso9660::{EntryKind, IsoEntry, IsoImage};
use crate::image::manifest::StockFileRecord;
use crate::image::plan::{BASE_SQUASHFS, INSTALLER_SQUASHFS};

/// The CRC table: four bytes for each range, little endian, in the order of the ranges on the
/// image.
pub(crate) const CRC_TABLE_PATH: &str = "/cias/vendor-sums.bin";

/// The files that the installer reads: all that it installs, and its own programs.
const INSTALLER_PATH_PREFIXES: [&str; 5] = [
    "/proxmox/",
    BASE_SQUASHFS,
    INSTALLER_SQUASHFS,
    "/sbin/unconfigured.sh",
    "/usr/bin/proxinstall",
];

/// The byte ranges of an image that belong to files, in ascending order and without overlaps.
pub(crate) fn data_ranges(image: &IsoImage) -> Result<Vec<Range<usize>>> {
    let mut all: Vec<Range<usize>> = Vec::new();
    for entry in image.entries() {
        all.extend(file_ranges(entry).context("measuring the image")?);
    }
    all.sort_by_key(|range| (range.start, range.end));

    let mut merged: Vec<Range<usize>> = Vec::new();
    for range in all {
        match merged.last_mut() {
            Some(last) if range.start < last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    Ok(merged)
}

fn file_ranges(entry: &IsoEntry) -> Result<Vec<Range<usize>>, std::num::TryFromIntError> {
    let extents = entry
        .extents
        .iter()
        .filter(|extent| entry.kind == EntryKind::File && extent.bytes > 0);
    extents
        .map(|extent| {
            let start = extent.offset();
            Ok(usize::try_from(start)?..usize::try_from(start + extent.bytes)?)
        })
        .collect()
}

pub(crate) fn crc32(mut content: impl Read) -> std::io::Result<u32> {
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hasher.finalize()),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// The stock files that the installer reads, with placeholders for their CRCs.
pub(crate) fn placeholder_installer_files(image: &IsoImage) -> Result<Vec<StockFileRecord>> {
    installer_files(image, |_| Ok(0))
}

fn installer_files(
    image: &IsoImage,
    crc: impl Fn(&IsoEntry) -> Result<u32>,
) -> Result<Vec<StockFileRecord>> {
    let is_read = |entry: &&IsoEntry| {
        INSTALLER_PATH_PREFIXES
            .iter()
            .any(|start| entry.path.starts_with(start))
    };
    let record = |entry: &IsoEntry| {
        let crc32 = format!("{:08x}", crc(entry)?);
        Ok(StockFileRecord {
            path: entry.path.clone(),
            bytes: entry.size(),
            crc32,
        })
    };
    image.files().filter(is_read).map(record).collect()
}

/// A placeholder for the CRC table, of the final length.
pub(crate) fn placeholder_table(image: &IsoImage) -> Result<Vec<u8>> {
    Ok(vec![0; data_ranges(image)?.len() * size_of::<u32>()])
}

/// Computes the CRCs of an image's data ranges while it is fed the image from the first byte on.
#[derive(Debug)]
pub(crate) struct CrcTable {
    ranges: Vec<Range<usize>>,
    position: usize,
    current: crc32fast::Hasher,
    crcs: Vec<u32>,
}

impl CrcTable {
    pub(crate) fn new(stretches: Vec<Range<usize>>) -> Self {
        Self {
            ranges: stretches,
            position: 0,
            current: crc32fast::Hasher::new(),
            crcs: Vec::new(),
        }
    }

    /// Takes the next bytes of the image.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        let end = self.position + bytes.len();
        while let Some(range) = self
            .ranges
            .get(self.crcs.len())
            .filter(|range| range.start < end)
        {
            let from = range.start.saturating_sub(self.position);
            self.current
                .update(&bytes[from..range.end.min(end) - self.position]);
            if range.end > end {
                break;
            }
            self.crcs.push(std::mem::take(&mut self.current).finalize());
        }
        self.position = end;
    }

    /// The stock files that the installer reads, with their CRCs. Call this after the last byte. A
    /// file is read again only if it is compressed or stored in several pieces.
    pub(crate) fn installer_files(&self, image: &IsoImage) -> Result<Vec<StockFileRecord>> {
        installer_files(image, |entry| match self.crc_of(entry) {
            Some(crc) => Ok(crc),
            None => crc32(image.reader(entry)?).with_context(|| format!("reading {}", entry.path)),
        })
    }

    /// The CRC of a file that is stored uncompressed and in one piece.
    fn crc_of(&self, entry: &IsoEntry) -> Option<u32> {
        if entry.zisofs.is_some() {
            return None;
        }
        let ranges = file_ranges(entry).ok()?;
        let [range] = ranges.as_slice() else {
            return None;
        };

        let index = self
            .ranges
            .binary_search_by_key(&range.start, |known| known.start)
            .ok()?;
        if self.ranges[index] != *range {
            return None;
        }
        self.crcs.get(index).copied()
    }

    /// The content of [`CRC_TABLE_PATH`], after the last byte.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.crcs.iter().flat_map(|crc| crc.to_le_bytes()).collect()
    }

    /// The paths of the files in those ranges whose CRCs differ from the table `wanted`.
    pub(crate) fn changed_files<'a>(&self, image: &'a IsoImage, wanted: &[u8]) -> Vec<&'a str> {
        let found = self.to_bytes();
        let found = found.chunks(4);
        let wanted = wanted.chunks(4);
        let changed_ranges: Vec<&Range<usize>> = found
            .zip(wanted)
            .zip(&self.ranges)
            .filter_map(|((found, wanted), range)| (found != wanted).then_some(range))
            .collect();

        let is_in_changed_range = |file_range: &Range<usize>| {
            changed_ranges
                .iter()
                .any(|range| file_range.start < range.end && range.start < file_range.end)
        };
        let is_changed = |entry: &&IsoEntry| {
            file_ranges(entry).is_ok_and(|places| places.iter().any(is_in_changed_range))
        };
        image
            .entries()
            .filter(is_changed)
            .map(|entry| entry.path.as_str())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crcs_do_not_depend_on_the_chunk_size() {
        let bytes: Vec<u8> = (0..=255).collect();
        let stretches = vec![3..10, 10..11, 40..200, 250..256];
        let wanted: Vec<u8> = stretches
            .iter()
            .flat_map(|stretch| crc32fast::hash(&bytes[stretch.clone()]).to_le_bytes())
            .collect();
        for step in [1, 7, 64, 256] {
            let mut sums = CrcTable::new(stretches.clone());
            bytes.chunks(step).for_each(|chunk| sums.update(chunk));
            assert_eq!(sums.to_bytes(), wanted, "in steps of {step}");
        }
    }
}
