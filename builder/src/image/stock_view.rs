//! A view of the stock ISO through an ISO that was built from it.
//!
//! A build overwrites only the head and the tail of the stock ISO, and saves their bytes in a file.

use std::io::Error;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};

use crate::formats::iso9660::{ByteSource, IsoImage};
use crate::image::manifest::{self, Manifest};
use crate::image::plan::ByteRange;

/// The bytes of the stock ISO: those of the built one, with the overwritten ranges restored.
#[derive(Clone)]
pub(crate) struct StockView {
    built: Arc<dyn ByteSource>,
    size: u64,
    saved_ranges: Arc<[(ByteRange, Vec<u8>)]>,
}

impl StockView {
    /// The stock ISO inside `built`, as its `manifest` describes it.
    pub(crate) fn inside(built: &IsoImage, manifest: &Manifest) -> Result<Self> {
        let entry = built.require(manifest::STOCK_SECTORS_PATH)?;
        let kept = built.read(entry, manifest::MAX_RESTORE_DATA_BYTES)?;
        let size = manifest.source.bytes;
        Self::new(built.source(), size, &manifest.stock_sectors, &kept)
    }

    /// The stock image of `size` bytes from which `built` was made. `kept` has the original bytes
    /// of `ranges`, concatenated.
    pub(crate) fn new(
        built: Arc<dyn ByteSource>,
        size: u64,
        ranges: &[ByteRange],
        kept: &[u8],
    ) -> Result<Self> {
        let mut rest = kept;
        let mut pieces = Vec::new();
        for range in ranges {
            let bytes = usize::try_from(range.bytes).context("sizing the kept bytes")?;
            let is_in_range = range
                .offset
                .checked_add(range.bytes)
                .is_some_and(|end| end <= size);
            ensure!(
                is_in_range && bytes <= rest.len(),
                "the kept bytes do not fit the stock ISO"
            );
            let (piece, after) = rest.split_at(bytes);
            pieces.push((*range, piece.to_vec()));
            rest = after;
        }

        ensure!(
            rest.is_empty(),
            "more bytes were kept than there are places for"
        );
        let available = built.size().saturating_add(kept.len() as u64);
        ensure!(size <= available, "the image is smaller than the stock ISO");
        Ok(Self {
            built,
            size,
            saved_ranges: pieces.into(),
        })
    }
}

impl ByteSource for StockView {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        let to_usize = |number: u64| usize::try_from(number).map_err(Error::other);
        // The stock ISO may be longer than the built one: the kept bytes fill the rest.
        let from_built = to_usize(self.built.size().saturating_sub(offset))?.min(buffer.len());
        self.built
            .read_exact_at(&mut buffer[..from_built], offset)?;
        buffer[from_built..].fill(0);

        let end = offset + buffer.len() as u64;
        for (range, bytes) in self.saved_ranges.iter() {
            let from = range.offset.max(offset);
            let to = (range.offset + range.bytes).min(end);
            if from < to {
                let at = to_usize(from - range.offset)?;
                let target = &mut buffer[to_usize(from - offset)?..to_usize(to - offset)?];
                target.copy_from_slice(&bytes[at..at + target.len()]);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::formats::iso9660::StoredBytes;

    fn stock_view(
        made: Vec<u8>,
        size: u64,
        ranges: &[(u64, u64)],
        kept: &[u8],
    ) -> Result<StockView> {
        let ranges: Vec<ByteRange> = ranges
            .iter()
            .map(|(offset, bytes)| ByteRange {
                offset: *offset,
                bytes: *bytes,
            })
            .collect();
        StockView::new(Arc::new(made), size, &ranges, kept)
    }

    #[test]
    fn what_was_overwritten_is_read_from_what_was_kept() {
        let made = b"..cdef..++++".to_vec();
        let vendor = stock_view(made, 8, &[(0, 2), (6, 2)], b"abgh").unwrap();
        for step in 1..9 {
            let mut seen: Vec<u8> = Vec::new();
            let mut stream = StoredBytes::all_of(&vendor);
            let mut buffer = vec![0; step];
            while let Ok(count @ 1..) = stream.read(&mut buffer) {
                seen.extend(&buffer[..count]);
            }
            assert_eq!(seen, b"abcdefgh", "in steps of {step}");
        }
    }

    #[test]
    fn ranges_that_do_not_fit_are_refused() {
        for (size, ranges, kept) in [
            (8, &[(7, 2)][..], &b"gh"[..]),
            (8, &[(0, 2)], b"a"),
            (8, &[(0, 2)], b"abc"),
            (99, &[], b""),
        ] {
            assert!(
                stock_view(vec![0; 12], size, ranges, kept).is_err(),
                "{ranges:?}"
            );
        }
        assert!(stock_view(vec![0; 12], 8, &[(u64::MAX, 2)], b"ab").is_err());
    }
}
