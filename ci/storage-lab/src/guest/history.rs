//! What each block of a disk may contain, after the writes and flushes so far. Does no I/O.

use std::collections::BTreeMap;
use std::ops::Range;

pub(super) const BLOCK_BYTES: usize = 4096;

/// A disk may tear a write that was not flushed, but only between sectors.
const SECTOR_BYTES: usize = 512;

/// Writes are numbered from 1, and every sector names its write. A discard is a write of zeros.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    seed: u64,
    writes: u64,
    /// The last write to each block before the last acknowledged flush.
    flushed: BTreeMap<u64, u64>,
    /// The last write to each block since then.
    pending: BTreeMap<u64, u64>,
    /// The last discard of each block.
    discarded: BTreeMap<u64, u64>,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Damage {
    Zeros,
    OlderWrite,
    Garbled,
}

impl History {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// Notes a write that is about to be sent, and returns its data.
    pub fn write(&mut self, blocks: Range<u64>) -> Vec<u8> {
        self.writes += 1;
        let mut data = Vec::new();
        for block in blocks {
            self.pending.insert(block, self.writes);
            data.extend(
                self.sector(block, self.writes)
                    .repeat(BLOCK_BYTES / SECTOR_BYTES),
            );
        }
        data
    }

    /// Notes a discard that is about to be sent, and returns its length in bytes.
    pub fn discard(&mut self, blocks: Range<u64>) -> usize {
        self.writes += 1;
        for block in blocks.clone() {
            self.pending.insert(block, self.writes);
            self.discarded.insert(block, self.writes);
        }
        blocks.count() * BLOCK_BYTES
    }

    /// Notes a flush that was acknowledged.
    pub fn flush(&mut self) {
        self.flushed.extend(std::mem::take(&mut self.pending));
    }

    pub fn flushed_blocks(&self) -> Vec<u64> {
        self.flushed.keys().copied().collect()
    }

    /// What is wrong with `data` as the content of `block`. Only a flushed block can be wrong.
    pub fn damage(&self, block: u64, data: &[u8]) -> Option<Damage> {
        let flushed = *self.flushed.get(&block)?;
        let newest = *self.pending.get(&block).unwrap_or(&flushed);
        let may_be_zeros = self.discarded.get(&block) >= Some(&flushed);
        data.chunks(SECTOR_BYTES).find_map(|sector| {
            let write = sector.first_chunk().copied().map_or(0, u64::from_be_bytes);
            if sector == [0; SECTOR_BYTES] {
                (!may_be_zeros).then_some(Damage::Zeros)
            } else if write > newest || sector != self.sector(block, write) {
                Some(Damage::Garbled)
            } else {
                (write < flushed).then_some(Damage::OlderWrite)
            }
        })
    }

    fn sector(&self, block: u64, write: u64) -> Vec<u8> {
        let stamp = [write, block, self.seed, u64::MAX]
            .map(u64::to_be_bytes)
            .concat();
        stamp.repeat(SECTOR_BYTES / stamp.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_may_be_missing_or_torn_only_until_it_is_flushed() {
        let mut history = History::new(1);
        let old = history.write(7..8);
        assert_eq!(history.damage(7, &[0; BLOCK_BYTES]), None);
        history.flush();
        let new = history.write(7..8);
        let torn = [&new[..SECTOR_BYTES], &old[SECTOR_BYTES..]].concat();
        for data in [&old, &new, &torn] {
            assert_eq!(history.damage(7, data), None);
        }

        history.flush();
        assert_eq!(history.damage(7, &new), None);
        assert_eq!(history.damage(7, &old), Some(Damage::OlderWrite));
        assert_eq!(history.damage(7, &torn), Some(Damage::OlderWrite));
        assert_eq!(history.damage(7, &[0; BLOCK_BYTES]), Some(Damage::Zeros));
    }

    #[test]
    fn a_flushed_discard_leaves_zeros_until_a_write_is_flushed() {
        let zeros = [0; BLOCK_BYTES];
        let mut history = History::new(1);
        let old = history.write(7..8);
        history.flush();
        history.discard(7..8);
        assert_eq!(history.damage(7, &old), None);
        assert_eq!(history.damage(7, &zeros), None);

        history.flush();
        history.write(7..8);
        assert_eq!(history.damage(7, &old), Some(Damage::OlderWrite));
        assert_eq!(history.damage(7, &zeros), None);

        history.flush();
        assert_eq!(history.damage(7, &zeros), Some(Damage::Zeros));
    }

    #[test]
    fn data_that_was_never_written_to_a_block_is_garbled() {
        let mut history = History::new(1);
        let mut flipped = history.write(7..9);
        history.flush();
        let neighbour = flipped.split_off(BLOCK_BYTES);
        flipped[BLOCK_BYTES - 1] ^= 1;
        let other_disk = History::new(2).write(7..8);
        let future = history.clone().write(7..8);

        for data in [flipped, neighbour, other_disk, future] {
            assert_eq!(history.damage(7, &data), Some(Damage::Garbled));
        }
    }
}
