//! What a guest writes, and when. Does no I/O.

use std::ops::Range;
use std::time::Duration;

/// A MiB and a chunk of MooseFS, in blocks.
const MIB: u64 = 256;
const CHUNK: u64 = 64 * MIB;

const IMAGE_CHUNKS: u64 = 1024;
pub(super) const IMAGE_BYTES: u64 = IMAGE_CHUNKS << 26;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Workload {
    /// Overwrites single blocks and flushes each, as a database does.
    Overwrites,
    /// Flushes each block, and begins a new chunk about once a second. A qcow2 image grows.
    Sparse,
    /// Writes up to 2 MiB a second, and flushes about every 5 s.
    Stream,
    /// Writes and discards runs of blocks in turn, and flushes after each third.
    Discards,
}

/// One disk of each kind, with a name for its image.
pub const DISKS: [(&str, Workload); 5] = [
    ("database.raw", Workload::Overwrites),
    ("sparse.raw", Workload::Sparse),
    ("sparse.qcow2", Workload::Sparse),
    ("copying.raw", Workload::Stream),
    ("trimmed.raw", Workload::Discards),
];

#[derive(Debug, Eq, PartialEq)]
pub(super) struct Step {
    pub blocks: Range<u64>,
    pub discards: bool,
    pub flushes: bool,
    /// The idle time after the step.
    pub rest: Duration,
}

impl Workload {
    /// Writes the old data. Its first MiB is never touched again, but shares a chunk with new data.
    pub(super) fn first_step(self) -> Step {
        let end = if matches!(self, Self::Overwrites | Self::Discards) {
            5 * MIB
        } else {
            MIB
        };
        Step {
            blocks: 0..end,
            discards: false,
            flushes: true,
            rest: Duration::ZERO,
        }
    }

    pub(super) fn steps(self, seed: u64) -> impl Iterator<Item = Step> {
        let mut random = fastrand::Rng::with_seed(seed);
        (0..u64::MAX).map(move |index| {
            let (start, count, flushes, millis) = match self {
                Self::Overwrites => (random.u64(..4 * MIB), 1, true, 20),
                Self::Sparse => (index / 20 % IMAGE_CHUNKS * CHUNK + index % 20, 1, true, 50),
                Self::Stream => (index % 1000 * 16, 16, index % 150 == 10, 30),
                Self::Discards => (random.u64(..4 * MIB), random.u64(1..48), index % 3 == 2, 20),
            };
            Step {
                blocks: MIB + start..MIB + start + count,
                discards: self == Self::Discards && index % 2 == 0,
                flushes,
                rest: Duration::from_millis(millis / 2 + random.u64(..=millis)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_decides_the_steps() {
        for (_, workload) in DISKS {
            let steps = |seed| workload.steps(seed).take(50).collect::<Vec<_>>();
            assert_eq!(steps(1), steps(1));
            assert_ne!(steps(1), steps(2));
        }
    }

    #[test]
    fn steps_stay_between_the_old_data_and_the_end_of_the_image() {
        for (_, workload) in DISKS {
            for Step { blocks, .. } in workload.steps(1).take(30_000) {
                assert!(blocks.start >= MIB && blocks.end <= IMAGE_CHUNKS * CHUNK);
            }
        }
    }
}
