//! A VM's single requests. Each keeps the model up to date, or is checked against it.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Result};

use super::evidence::WriteRecord;
use super::{Vm, offset_of};
use crate::soak::model::{SECTOR_BYTES, SECTORS, WriteId, ZEROS};

impl Vm<'_> {
    pub(super) fn write(&mut self, sectors: Range<usize>) -> Result<()> {
        self.send_write(sectors, false)
    }

    pub(super) fn send_write(&mut self, sectors: Range<usize>, is_forced: bool) -> Result<()> {
        self.writes.push(WriteRecord {
            node: self.node,
            qemu: self.stops,
            mode: self.mode(),
            is_forced,
            is_confirmed: false,
            sent: Instant::now(),
        });
        let count = self.writes.len();
        let write = WriteId {
            vm: self.id.try_into()?,
            number: count.try_into()?,
        };
        self.model.write(sectors.clone(), write);

        let (offset, data) = (
            offset_of(sectors.start),
            self.model.content(sectors.clone()),
        );
        if is_forced {
            self.drive()?.write_forced(offset, &data)?;
        } else {
            self.drive()?.write(offset, &data)?;
        }
        self.writes[count - 1].is_confirmed = true;

        if !is_forced && !self.mode().is_write_through() {
            self.tally.count("writes: not forced");
        } else if self.qemu_may_skip_sync() {
            self.tally
                .count("writes: forced, but QEMU may not sync them");
        } else {
            self.model.make_durable(sectors);
            self.tally.count("writes: forced or written through");
        }
        self.is_dirty = true;
        Ok(())
    }

    /// With a raw image and `aio=threads`, QEMU 11.1 confirms the first forced write after a start or
    /// a flush without any sync. It does so on a local file too, and no storage can notice it.
    fn qemu_may_skip_sync(&self) -> bool {
        self.format == "raw" && self.mode().uses_threads() && !self.is_dirty
    }

    pub(super) fn discard(&mut self, sectors: Range<usize>) -> Result<()> {
        self.model.write(sectors.clone(), ZEROS);
        self.unflushed_discards.push(sectors.clone());
        self.drive()?
            .discard(offset_of(sectors.start), sectors.len() * SECTOR_BYTES)?;
        if self.mode().is_write_through() {
            self.model.make_durable(sectors);
            self.unflushed_discards.pop();
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        self.drive()?.flush()?;
        self.model.make_durable(0..SECTORS);
        self.unflushed_discards.clear();
        self.is_dirty = false;
        Ok(())
    }

    pub(super) fn write_and_flush(&mut self, sectors: Range<usize>) -> Result<()> {
        self.write(sectors)?;
        self.flush()
    }

    pub(super) fn read(&mut self, sectors: Range<usize>) -> Result<Vec<u8>> {
        let (offset, bytes) = (offset_of(sectors.start), sectors.len() * SECTOR_BYTES);
        Ok(self.drive()?.read(offset, bytes)?)
    }

    /// `data` is what QEMU has just returned for the sectors from `first` on.
    pub(super) fn verify(&mut self, first: usize, data: &[u8]) -> Result<()> {
        self.tally.count("reads: all");
        let mut drive = self.drive.take().context("QEMU does not run")?;
        let outcome = self.compare(&self.model, &self.image, &mut drive, first, data);
        self.drive = Some(drive);
        outcome
    }

    pub(super) fn check(&mut self, sectors: Range<usize>) -> Result<()> {
        let data = self.read(sectors.clone())?;
        self.verify(sectors.start, &data)
    }
}
