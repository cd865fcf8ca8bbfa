//! Where the images have data, and which blocks the requests visit. Does no I/O.

use std::ops::Range;

use super::workloads::Image;

pub const MIB: u64 = 1 << 20;
pub const BLOCK: u64 = 4096;

const CHUNK: u64 = 64 * MIB;

/// What MooseFS has one checksum for, and so reads and caches as a whole.
const CHECKSUM_BLOCK: u64 = 64 << 10;

/// The large image has 20 GiB, and this much data at the end of each chunk.
const LARGE_CHUNKS: u64 = 320;
const DATA_PER_CHUNK: u64 = 2 * MIB;

/// So many requests to the large image find no block twice, and so none in a cache.
pub const COLD_REQUESTS: u64 = LARGE_CHUNKS * DATA_PER_CHUNK / CHECKSUM_BLOCK;

/// A prime number of blocks between one request and the next.
const STRIDE: u64 = 25_031;

impl Image {
    pub fn bytes(self) -> u64 {
        match self {
            Self::Small(0) | Self::Stream => 4 * CHUNK,
            Self::Small(_) => CHUNK,
            Self::Large => LARGE_CHUNKS * CHUNK,
            Self::Qcow2 => 64 * CHUNK,
        }
    }

    /// The parts that have data once the image is filled, one for each chunk.
    pub fn data_ranges(self) -> impl Iterator<Item = Range<u64>> {
        let length = self.data_per_chunk();
        (1..=self.bytes() / CHUNK).map(move |chunk| chunk * CHUNK - length..chunk * CHUNK)
    }

    pub fn data_bytes(self) -> u64 {
        self.bytes() / CHUNK * self.data_per_chunk()
    }

    fn data_per_chunk(self) -> u64 {
        if matches!(self, Self::Large | Self::Qcow2) {
            DATA_PER_CHUNK
        } else {
            CHUNK
        }
    }

    /// The offset of a block with data, for the request number `index`.
    pub fn data_block(self, index: u64) -> u64 {
        let length = self.data_per_chunk();
        self.scatter(index, CHUNK - length..CHUNK)
    }

    /// The same in the holes of a sparse image.
    pub fn hole_block(self, index: u64) -> u64 {
        self.scatter(index, 0..CHUNK - self.data_per_chunk())
    }

    /// Visits all checksum blocks in the `part` of each chunk before any again, and then takes the
    /// next 4 KiB of each, because Ceph caches only what was read.
    fn scatter(self, index: u64, part: Range<u64>) -> u64 {
        let chunks = self.bytes() / CHUNK;
        let count = chunks * (part.end - part.start) / CHECKSUM_BLOCK;
        let number = index * STRIDE % count;
        let within = index / count * BLOCK % CHECKSUM_BLOCK;
        number % chunks * CHUNK + part.start + number / chunks * CHECKSUM_BLOCK + within
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn cold_requests_repeat_no_checksum_block_and_the_next_ones_no_block() {
        let distinct = |count: u64, unit: u64| {
            let offsets = (7..7 + count).map(|index| Image::Large.data_block(index) / unit);
            offsets.collect::<BTreeSet<_>>().len() as u64
        };
        assert_eq!(distinct(COLD_REQUESTS, CHECKSUM_BLOCK), COLD_REQUESTS);
        assert_eq!(distinct(3 * COLD_REQUESTS, BLOCK), 3 * COLD_REQUESTS);
    }

    #[test]
    fn data_blocks_have_data_and_hole_blocks_have_none() {
        let has_data =
            |image: Image, offset| image.data_ranges().any(|data| data.contains(&offset));
        for index in (0..1_000_000).step_by(997) {
            for image in [Image::Small(0), Image::Small(1), Image::Large] {
                assert!(has_data(image, image.data_block(index)));
            }
            let hole = Image::Large.hole_block(index);
            assert!(hole < Image::Large.bytes() && !has_data(Image::Large, hole));
        }
    }
}
