//! What each sector of a VM's disk holds. Does no I/O.

use std::ops::Range;

use anyhow::{Result, ensure};

pub(super) const SECTOR_BYTES: usize = 512;

/// The VMs use 16 MiB of their disks.
pub(super) const SECTORS: usize = 32 * 1024;

/// The number of the last write to each sector. 0 stands for zeros.
#[derive(Clone)]
pub(super) struct Model(Vec<usize>);

impl Model {
    pub fn filled_by(write: usize) -> Self {
        Self(vec![write; SECTORS])
    }

    pub fn set(&mut self, sectors: Range<usize>, write: usize) {
        self.0[sectors].fill(write);
    }

    pub fn content(&self, sectors: Range<usize>) -> Vec<u8> {
        let mut data = Vec::with_capacity(sectors.len() * SECTOR_BYTES);
        for sector in sectors {
            let stamp = match self.0[sector] {
                0 => 0,
                write => write * SECTORS + sector,
            };
            data.extend_from_slice(
                &stamp
                    .to_be_bytes()
                    .repeat(SECTOR_BYTES / size_of::<usize>()),
            );
        }
        data
    }

    pub fn check(&self, sectors: Range<usize>, data: &[u8]) -> Result<()> {
        let wanted = self.content(sectors.clone());
        let pairs = data.chunks(SECTOR_BYTES).zip(wanted.chunks(SECTOR_BYTES));
        for (sector, (found, wanted)) in sectors.zip(pairs) {
            ensure!(
                found == wanted,
                "sector {sector} is wrong: found {:02x?}, wanted {:02x?}",
                &found[..8],
                &wanted[..8]
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_write_to_the_same_sector_passes() {
        let mut model = Model::filled_by(1);
        let older = model.content(0..1);
        model.set(0..2, 2);

        model.check(0..3, &model.content(0..3)).unwrap();
        for wrong in [older, model.content(1..2), vec![0; SECTOR_BYTES]] {
            model.check(0..1, &wrong).unwrap_err();
        }
    }
}
