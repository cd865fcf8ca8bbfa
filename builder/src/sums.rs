//! A CRC-32 of every stretch of file data on the vendor's image, so that a changed original can be named.
//!
//! The SHA-256 of the whole image tells whether any original has changed. These sums only tell which one, and
//! cost little beside it.

use crate::iso9660::{BLOCK, Entry, Image, Kind};
use crate::manifest::VendorFile;
use anyhow::{Context, Result};
use std::io::Read;
use std::ops::Range;

/// The file with the sums: four bytes each, little endian, in the order of the stretches on the image.
pub const PATH: &str = "/cias/vendor-sums.bin";

/// The files that the installer reads: all that it installs, and the scripts that run it.
const INSTALLED: [&str; 3] = ["/proxmox/", "/sbin/unconfigured.sh", "/usr/bin/proxinstall"];

/// The bytes of an image that belong to files, as stretches in ascending order that don't overlap.
pub fn stretches(image: &Image) -> Result<Vec<Range<usize>>> {
    let mut all: Vec<Range<usize>> = Vec::new();
    for entry in image.entries() {
        all.extend(places(entry).context("measuring the image")?);
    }
    all.sort_by_key(|stretch| (stretch.start, stretch.end));
    let mut merged: Vec<Range<usize>> = Vec::new();
    for stretch in all {
        match merged.last_mut() {
            Some(last) if stretch.start < last.end => last.end = last.end.max(stretch.end),
            _ => merged.push(stretch),
        }
    }
    Ok(merged)
}

fn places(entry: &Entry) -> Result<Vec<Range<usize>>, std::num::TryFromIntError> {
    let extents = entry
        .extents
        .iter()
        .filter(|extent| entry.kind == Kind::File && extent.bytes > 0);
    extents
        .map(|extent| {
            let start = u64::from(extent.block) * BLOCK;
            Ok(usize::try_from(start)?..usize::try_from(start + extent.bytes)?)
        })
        .collect()
}

/// The CRC-32 of all that `content` gives.
pub fn crc32(mut content: impl Read) -> std::io::Result<u32> {
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hasher.finalize()),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// The vendor's files that the installer reads, each with a sum of which only the length is right.
pub fn blank_installed(image: &Image) -> Result<Vec<VendorFile>> {
    installed(image, |_| Ok(0))
}

fn installed(image: &Image, sum: impl Fn(&Entry) -> Result<u32>) -> Result<Vec<VendorFile>> {
    let is_read = |entry: &&Entry| {
        entry.kind == Kind::File && INSTALLED.iter().any(|start| entry.path.starts_with(start))
    };
    let record = |entry: &Entry| {
        let crc32 = format!("{:08x}", sum(entry)?);
        Ok(VendorFile {
            path: entry.path.clone(),
            bytes: entry.size(),
            crc32,
        })
    };
    image.entries().filter(is_read).map(record).collect()
}

/// The content of [`PATH`] before the sums are known.
pub fn blank(image: &Image) -> Result<Vec<u8>> {
    Ok(vec![0; stretches(image)?.len() * size_of::<u32>()])
}

/// Computes the sums of the stretches of an image, which it gets from the first byte on.
#[derive(Debug)]
pub struct Sums {
    stretches: Vec<Range<usize>>,
    at: usize,
    current: crc32fast::Hasher,
    done: Vec<u32>,
}

impl Sums {
    /// Starts at the first byte of the image.
    pub fn new(stretches: Vec<Range<usize>>) -> Self {
        Self {
            stretches,
            at: 0,
            current: crc32fast::Hasher::new(),
            done: Vec::new(),
        }
    }

    /// The next bytes of the image.
    pub fn update(&mut self, bytes: &[u8]) {
        let end = self.at + bytes.len();
        while let Some(stretch) = self
            .stretches
            .get(self.done.len())
            .filter(|stretch| stretch.start < end)
        {
            let from = stretch.start.saturating_sub(self.at);
            self.current
                .update(&bytes[from..stretch.end.min(end) - self.at]);
            if stretch.end > end {
                break;
            }
            self.done.push(std::mem::take(&mut self.current).finalize());
        }
        self.at = end;
    }

    /// The vendor's files that the installer reads, with their sums; to be called after the last byte. A file
    /// is read again only if it is compressed or stored in several pieces.
    pub fn installed(&self, image: &Image) -> Result<Vec<VendorFile>> {
        installed(image, |entry| match self.of(entry) {
            Some(sum) => Ok(sum),
            None => crc32(image.reader(entry)?).with_context(|| format!("reading {}", entry.path)),
        })
    }

    /// The sum of a file that is stored uncompressed and in one piece.
    fn of(&self, entry: &Entry) -> Option<u32> {
        let places = places(entry).ok().filter(|_| entry.zisofs.is_none())?;
        let [place] = places.as_slice() else {
            return None;
        };
        let at = self
            .stretches
            .binary_search_by_key(&place.start, |stretch| stretch.start)
            .ok()?;
        self.stretches.get(at).filter(|stretch| *stretch == place)?;
        self.done.get(at).copied()
    }

    /// The content of [`PATH`], after the last byte.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.done.iter().flat_map(|sum| sum.to_le_bytes()).collect()
    }

    /// Paths of the files of `image` in stretches whose sums differ from those in `wanted`.
    pub fn changed<'a>(&self, image: &'a Image, wanted: &[u8]) -> Vec<&'a str> {
        let found = self.to_bytes();
        let found = found.chunks(4);
        let wanted = wanted.chunks(4);
        let stretches: Vec<&Range<usize>> = found
            .zip(wanted)
            .zip(&self.stretches)
            .filter_map(|((found, wanted), stretch)| (found != wanted).then_some(stretch))
            .collect();
        let touched = |place: &Range<usize>| {
            stretches
                .iter()
                .any(|stretch| place.start < stretch.end && stretch.start < place.end)
        };
        let lies_there =
            |entry: &&Entry| places(entry).is_ok_and(|places| places.iter().any(touched));
        image
            .entries()
            .filter(lies_there)
            .map(|entry| entry.path.as_str())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn however_the_bytes_come_the_sums_are_those_of_the_stretches() {
        let bytes: Vec<u8> = (0..=255).collect();
        let stretches = vec![3..10, 10..11, 40..200, 250..256];
        let wanted: Vec<u8> = stretches
            .iter()
            .flat_map(|stretch| crc32fast::hash(&bytes[stretch.clone()]).to_le_bytes())
            .collect();
        for step in [1, 7, 64, 256] {
            let mut sums = Sums::new(stretches.clone());
            bytes.chunks(step).for_each(|chunk| sums.update(chunk));
            assert_eq!(sums.to_bytes(), wanted, "in steps of {step}");
        }
    }
}
