//! What a busy guest has written and flushed, and what it may therefore read. Does no I/O.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

pub(super) const BLOCK_BYTES: usize = 4096;

/// A disk may tear a write that was not flushed, but only between sectors.
const SECTOR_BYTES: usize = 512;

/// Writes are numbered, and each sector names its write. The maps have the last write by offset.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Tells this guest's blocks from those that earlier guests left in the image.
    run: u64,
    writes: u64,
    flushed: BTreeMap<u64, u64>,
    pending: BTreeMap<u64, u64>,
}

impl Ledger {
    pub(super) fn new(run: u64) -> Self {
        Self {
            run,
            ..Self::default()
        }
    }

    /// Notes a write that is about to be sent, and returns its block.
    pub(super) fn write(&mut self, offset: u64) -> Vec<u8> {
        self.writes += 1;
        self.pending.insert(offset, self.writes);
        self.sector(offset, self.writes)
            .repeat(BLOCK_BYTES / SECTOR_BYTES)
    }

    /// Notes a flush that was acknowledged.
    pub(super) fn flush(&mut self) {
        self.flushed.extend(std::mem::take(&mut self.pending));
    }

    pub(super) fn flushed_offsets(&self) -> impl Iterator<Item = u64> {
        self.flushed.keys().copied()
    }

    /// The guest itself must read its last write.
    pub(super) fn check_own_read(&self, offset: u64, block: &[u8]) -> Result<()> {
        self.check(offset, block, self.last_write(offset))
    }

    /// Another reader must find the last flushed write, or a later one.
    pub(super) fn check_stored(&self, offset: u64, block: &[u8]) -> Result<()> {
        self.check(offset, block, self.flushed.get(&offset).copied())
    }

    fn check(&self, offset: u64, block: &[u8], oldest: Option<u64>) -> Result<()> {
        let (Some(oldest), Some(newest)) = (oldest, self.last_write(offset)) else {
            return Ok(());
        };
        for sector in block.chunks(SECTOR_BYTES) {
            let write = sector.first_chunk().copied().map_or(0, u64::from_be_bytes);
            ensure!(
                (oldest..=newest).contains(&write) && sector == self.sector(offset, write),
                "the block at {offset} lacks write {oldest}: a sector begins with {:?}",
                &sector[..32]
            );
        }
        Ok(())
    }

    fn last_write(&self, offset: u64) -> Option<u64> {
        let pending = self.pending.get(&offset);
        pending.or(self.flushed.get(&offset)).copied()
    }

    fn sector(&self, offset: u64, write: u64) -> Vec<u8> {
        let stamp = [write, offset, self.run, u64::MAX].map(u64::to_be_bytes);
        stamp.concat().repeat(SECTOR_BYTES / size_of_val(&stamp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_reader_may_miss_a_write_and_only_until_its_flush() {
        let mut ledger = Ledger::new(1);
        let old = ledger.write(0);
        ledger.flush();
        let new = ledger.write(0);
        let torn = [&new[..SECTOR_BYTES], &old[SECTOR_BYTES..]].concat();
        ledger.check_own_read(0, &new).unwrap();
        for block in [&old, &torn] {
            ledger.check_stored(0, block).unwrap();
            ledger.check_own_read(0, block).unwrap_err();
        }

        ledger.flush();
        ledger.check_stored(0, &new).unwrap();
        for block in [old, torn, vec![0; BLOCK_BYTES]] {
            ledger.check_stored(0, &block).unwrap_err();
        }
    }

    #[test]
    fn the_block_of_an_earlier_guest_does_not_pass() {
        let mut ledger = Ledger::new(1);
        ledger.write(0);
        ledger.flush();
        let earlier = Ledger::new(2).write(0);
        ledger.check_stored(0, &earlier).unwrap_err();
    }
}
