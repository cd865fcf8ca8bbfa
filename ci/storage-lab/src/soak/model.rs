//! What each sector of a VM's disk holds, and what else it may hold after a crash. Does no I/O.

use std::collections::BTreeMap;
use std::ops::Range;

pub(super) const SECTOR_BYTES: usize = 512;

/// The VMs use 16 MiB of their disks.
pub(super) const SECTORS: usize = 32 * 1024;

/// Names a write among those of all VMs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct WriteId {
    pub vm: u16,
    pub number: u32,
}

/// Stands for a discard, and for a sector that was never written.
pub(super) const ZEROS: WriteId = WriteId { vm: 0, number: 0 };

const STAMP_BYTES: usize = 8;

/// A written sector repeats a stamp that names the write and the sector.
fn content_of(write: WriteId, sector: usize) -> Vec<u8> {
    let stamp = match write {
        ZEROS => 0,
        _ => u64::from(write.vm) << 48 | u64::from(write.number) << 16 | sector as u64,
    };
    stamp.to_be_bytes().repeat(SECTOR_BYTES / STAMP_BYTES)
}

/// The write that has made this content, and the sector that it was meant for.
pub(super) fn origin_of(content: &[u8]) -> Option<(WriteId, usize)> {
    let [v0, v1, n0, n1, n2, n3, s0, s1] = *content.first_chunk::<STAMP_BYTES>()?;
    let write = WriteId {
        vm: u16::from_be_bytes([v0, v1]),
        number: u32::from_be_bytes([n0, n1, n2, n3]),
    };
    let sector = usize::from(u16::from_be_bytes([s0, s1]));
    (content == content_of(write, sector)).then_some((write, sector))
}

#[derive(Clone)]
pub(super) struct Model {
    last: Vec<WriteId>,
    /// For each sector whose last write is not durable: the earlier ones, back to a durable one.
    fallbacks: BTreeMap<usize, Vec<WriteId>>,
}

impl Model {
    pub fn filled_by(write: WriteId) -> Self {
        Self {
            last: vec![write; SECTORS],
            fallbacks: BTreeMap::new(),
        }
    }

    /// To be called before the request is sent, because it may be carried out without an answer.
    pub fn write(&mut self, sectors: Range<usize>, write: WriteId) {
        for sector in sectors {
            let earlier = std::mem::replace(&mut self.last[sector], write);
            self.fallbacks.entry(sector).or_default().push(earlier);
        }
    }

    pub fn make_durable(&mut self, sectors: Range<usize>) {
        self.fallbacks.retain(|sector, _| !sectors.contains(sector));
    }

    pub fn last_write(&self, sector: usize) -> WriteId {
        self.last[sector]
    }

    pub fn is_durable(&self, sector: usize) -> bool {
        !self.fallbacks.contains_key(&sector)
    }

    /// The runs of sectors whose last write is not durable.
    pub fn unflushed(&self) -> Vec<Range<usize>> {
        let sectors: Vec<usize> = self.fallbacks.keys().copied().collect();
        let runs = sectors.chunk_by(|sector, next| sector + 1 == *next);
        runs.map(|run| run[0]..run[0] + run.len()).collect()
    }

    /// Takes note of the writes that a crash has undone, if it was allowed to. `disk` has all sectors.
    pub fn accept_losses(&mut self, disk: &[u8]) {
        for (&sector, fallbacks) in &self.fallbacks {
            let found = &disk[sector * SECTOR_BYTES..][..SECTOR_BYTES];
            let is_found = |write: &&WriteId| content_of(**write, sector) == found;
            if let Some(&write) = fallbacks.iter().find(is_found) {
                self.last[sector] = write;
            }
        }
    }

    pub fn content(&self, sectors: Range<usize>) -> Vec<u8> {
        let contents = sectors.map(|sector| content_of(self.last[sector], sector));
        contents.collect::<Vec<_>>().concat()
    }

    /// `data` has the sectors from `first` on.
    pub fn wrong_sectors(&self, first: usize, data: &[u8]) -> Vec<usize> {
        (first..)
            .zip(data.chunks(SECTOR_BYTES))
            .filter(|&(sector, found)| found != content_of(self.last[sector], sector))
            .map(|(sector, _)| sector)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(number: u32) -> WriteId {
        WriteId { vm: 7, number }
    }

    #[test]
    fn only_the_last_write_to_the_same_sector_passes() {
        let mut model = Model::filled_by(write(1));
        let older = model.content(0..1);
        model.write(0..2, write(2));

        assert_eq!(model.wrong_sectors(0, &model.content(0..3)), [0_usize; 0]);
        let of_other_vm = content_of(WriteId { vm: 8, number: 2 }, 0);
        let zeros = vec![0; SECTOR_BYTES];
        for wrong in [older, model.content(1..2), of_other_vm, zeros] {
            assert_eq!(model.wrong_sectors(0, &wrong), [0]);
        }
    }

    #[test]
    fn a_crash_may_undo_only_what_is_not_durable() {
        let mut model = Model::filled_by(write(1));
        let disk = model.content(0..SECTORS);
        model.write(0..4, write(2));
        model.make_durable(1..3);
        model.write(2..3, write(3));
        assert_eq!(model.unflushed(), [0..1, 2..4]);

        model.accept_losses(&disk);
        assert_eq!(model.wrong_sectors(0, &disk), [1, 2]);
    }

    #[test]
    fn a_write_that_a_crash_has_undone_must_not_land_later() {
        let mut model = Model::filled_by(ZEROS);
        model.write(5..6, write(1));
        let late = model.content(5..6);

        model.accept_losses(&vec![0; SECTORS * SECTOR_BYTES]);
        assert_eq!(model.wrong_sectors(5, &late), [5]);
        assert_eq!(origin_of(&late), Some((write(1), 5)));
    }
}
