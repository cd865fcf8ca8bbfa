//! Shortens an image that is too large for a boot over the network.
//!
//! The boot loader loads the kernel and the initrd by themselves, so their copies in the image are
//! of no use. The end of the image travels in their place, and the server moves it back.

use std::ops::Range;

use cias_machine::install::netboot::Relocation;

#[derive(Debug)]
pub(super) struct ImageLayout {
    /// The length of the image as it is served.
    pub(super) served_bytes: u64,
    /// Sorted by their place in the served image.
    pub(super) relocations: Vec<Relocation>,
}

impl ImageLayout {
    /// An image of more than `max_bytes` gives up its `unused` ranges, which must not overlap. It
    /// may still be too large then.
    pub(super) fn plan(image_bytes: u64, mut unused: Vec<Range<u64>>, max_bytes: u64) -> Self {
        let mut layout = Self {
            served_bytes: image_bytes,
            relocations: Vec::new(),
        };
        if image_bytes <= max_bytes {
            return layout;
        }

        unused.sort_by_key(|range| range.start);
        // Only what follows all unused ranges is moved, so that no byte moves twice.
        let movable_from = unused.last().map_or(0, |range| range.end);
        for range in unused {
            let bytes = (range.end - range.start).min(layout.served_bytes - movable_from);
            layout.served_bytes -= bytes;
            layout.relocations.push(Relocation {
                served_at: range.start,
                belongs_at: layout.served_bytes,
                bytes,
            });
        }
        layout
    }

    /// The ranges of the image, in the order in which they are served.
    pub(super) fn served_ranges(&self) -> Vec<Range<u64>> {
        let mut ranges = Vec::new();
        let mut offset = 0;
        for moved in &self.relocations {
            ranges.push(offset..moved.served_at);
            ranges.push(moved.belongs_at..moved.belongs_at + moved.bytes);
            offset = moved.served_at + moved.bytes;
        }
        ranges.push(offset..self.served_bytes);
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_image_that_is_too_large_is_rearranged() {
        let plan = |max_bytes| ImageLayout::plan(100, vec![30..35, 10..20], max_bytes);
        assert_eq!(plan(100).relocations, []);
        assert_eq!(
            plan(99).served_ranges(),
            [0..10, 90..100, 20..30, 85..90, 35..85]
        );
    }

    #[test]
    fn an_unused_range_near_the_end_is_not_cut_off() {
        let layout = ImageLayout::plan(100, vec![10..20, 90..96], 50);
        assert_eq!(layout.served_bytes, 96);
        assert_eq!(
            layout.served_ranges(),
            [0..10, 96..100, 14..90, 96..96, 90..96]
        );
    }
}
