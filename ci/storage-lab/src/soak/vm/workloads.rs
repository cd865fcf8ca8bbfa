//! What a VM does during an event.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{CLUSTER_SECTORS, LARGE_WRITE_SECTORS, Vm};
use crate::guest::is_end_of_qemu;
use crate::soak::model::SECTORS;
use crate::soak::onlooker::while_reopening;
use crate::wait_until;

/// What the tally calls the proof that a full storage has held writes up.
pub(in crate::soak) const WAITING_READS: &str = "reads: waited for a write on a full storage";

/// A write and its flush that take this long have probably been repeated.
const REPETITION_TIME: Duration = Duration::from_secs(1);

/// Proxmox counts a VM as stopped so long after SIGKILL, even if its QEMU still exists.
const STOPPING_TIME: Duration = Duration::from_secs(1);

/// QEMU reads before it writes less than 4 KiB with `O_DIRECT`, and that read may have to wait.
const PAGE_SECTORS: usize = 8;

impl Vm<'_> {
    fn rest(&mut self, most_milliseconds: u64) {
        sleep(Duration::from_millis(self.random.u64(..most_milliseconds)));
    }

    pub fn work_until(&mut self, has_ended: &AtomicBool) -> Result<()> {
        self.grow()?;
        while !has_ended.load(Ordering::Relaxed) {
            self.take_step()?;
            self.rest(300);
        }
        Ok(())
    }

    fn take_step(&mut self) -> Result<()> {
        let start = self.random.usize(..=self.frontier - LARGE_WRITE_SECTORS);
        let used = start..start + self.random.usize(1..=LARGE_WRITE_SECTORS / 4);
        match self.random.u8(..9) {
            0 => self.discard(used),
            1 => self.write(used),
            2 => self.send_write(used, true),
            3 => self.begin_cluster(),
            4 | 5 => self.overwrite_twice(start..start + LARGE_WRITE_SECTORS),
            _ => self.check(used),
        }
    }

    /// If the first of these writes arrives again, it undoes the second.
    fn overwrite_twice(&mut self, sectors: Range<usize>) -> Result<()> {
        let start = Instant::now();
        for _ in 0..2 {
            self.write_and_flush(sectors.clone())?;
        }
        // After a pause, a write may still be on its way. Further ones would cover its damage up.
        sleep(start.elapsed().min(Duration::from_secs(2)));
        Ok(())
    }

    /// Overwrites the same sectors until a write has to be repeated, and then once more. The first
    /// attempt may still be on its way, and further writes would cover its damage up.
    pub fn provoke_late_write(&mut self, has_ended: &AtomicBool) -> Result<()> {
        let sectors = 0..LARGE_WRITE_SECTORS;
        while !has_ended.load(Ordering::Relaxed) {
            let start = Instant::now();
            self.write_and_flush(sectors.clone())?;
            if start.elapsed() > REPETITION_TIME {
                break;
            }
            self.rest(300);
        }
        self.write_and_flush(sectors.clone())?;
        wait_until("the end of the fault", || has_ended.load(Ordering::Relaxed))?;
        self.check(sectors)
    }

    fn grow(&mut self) -> Result<()> {
        while_reopening(&self.path(), || {
            (0..16).try_for_each(|_| self.begin_cluster())
        })
    }

    fn advance_frontier(&mut self) -> usize {
        self.frontier = (self.frontier + CLUSTER_SECTORS).min(SECTORS - CLUSTER_SECTORS);
        self.frontier
    }

    /// Extends the image, writes below its new end, and reads up to that end.
    fn begin_cluster(&mut self) -> Result<()> {
        let start = self.advance_frontier();
        self.write(start..start + 8)?;
        self.rest(5);
        self.write(start + 8..start + 16)?;
        self.check(start..start + CLUSTER_SECTORS)?;
        self.write(start + 64..start + 65)
    }

    /// Up to `most` whole pages of those in use.
    fn choose_pages(&mut self, most: usize) -> Range<usize> {
        let used = self.frontier + CLUSTER_SECTORS;
        let start = self.random.usize(..used / PAGE_SECTORS) * PAGE_SECTORS;
        start..used.min(start + self.random.usize(1..=most) * PAGE_SECTORS)
    }

    /// Writes a few pages, now and then into new space.
    pub(super) fn scatter(&mut self, is_forced: bool) -> Result<()> {
        let sectors = if self.random.u8(..8) == 0 {
            let start = self.advance_frontier();
            start..start + PAGE_SECTORS
        } else {
            self.choose_pages(4)
        };
        self.send_write(sectors, is_forced)
    }

    /// Writes like a database that never flushes, and forces `forced_percent` of its writes.
    pub fn commit_until(&mut self, has_ended: &AtomicBool, forced_percent: u8) -> Result<()> {
        while !has_ended.load(Ordering::Relaxed) {
            let is_forced = self.random.u8(..100) < forced_percent;
            self.scatter(is_forced)?;
            self.rest(40);
        }
        Ok(())
    }

    /// Writes until QEMU is killed, and starts on `next_node`. There it soon only reads, because
    /// further writes would cover up the damage of the killed QEMU's.
    pub fn outlive_kill(
        &mut self,
        next_node: usize,
        has_ended: &AtomicBool,
        has_moved: &AtomicBool,
    ) -> Result<()> {
        // The first forced write that waits ends the guest's writing. Without any, many writes wait.
        let forced_percent = [0, 0, 10][self.random.usize(..3)];
        match self.commit_until(has_ended, forced_percent) {
            Err(error) if error.downcast_ref().is_some_and(is_end_of_qemu) => {}
            other => return other,
        }
        sleep(STOPPING_TIME);
        self.start_after_kill(next_node)?;
        has_moved.store(true, Ordering::Relaxed);

        while !has_ended.load(Ordering::Relaxed) {
            let sectors = self.choose_pages(64);
            self.check(sectors)?;
            self.rest(100);
        }
        Ok(())
    }

    /// Reads all the time, between writes that it never flushes. A read of such a write waits until
    /// there is space. So during `passing_time` the reads only come close to them.
    pub fn read_among_waiting_writes(
        &mut self,
        has_ended: &AtomicBool,
        passing_time: Duration,
    ) -> Result<()> {
        let start = Instant::now();
        while !has_ended.load(Ordering::Relaxed) {
            let may_wait = start.elapsed() > passing_time;
            let pages = self.choose_pages(32);
            match self.random.u8(..40) {
                0..4 => self.scatter(false)?,
                4 => self.discard(pages)?,
                5 if may_wait => self.write(pages.start + 3..pages.start + 4)?,
                _ => {}
            }

            let mut sectors = self.choose_pages(32);
            if !may_wait {
                let unflushed = sectors.clone().find(|&it| !self.model.is_durable(it));
                sectors.end = unflushed.unwrap_or(sectors.end);
            }
            if sectors.is_empty() {
                continue;
            }

            let sent = Instant::now();
            self.check(sectors)?;
            self.tally.count("reads: around a full storage");
            if sent.elapsed() > REPETITION_TIME {
                self.tally.count(WAITING_READS);
            }
            self.rest(4);
        }
        self.check(0..SECTORS)
    }
}
