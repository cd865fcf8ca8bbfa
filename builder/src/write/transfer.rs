//! Writes an ISO to a disk, and compares what comes back.
//!
//! Both go past the kernel's cache, so that the progress is the disk's, and what is compared was on it.
//! The first piece is written last: until then the disk looks blank, and no server starts from half an
//! image.

use crate::iso9660::Source;
use crate::progress::{Phase, Progress};
use anyhow::{Context, Error, Result};
use cias_firstboot::facts::signatures::END;
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Bytes of a piece: enough for a stick to be quick, and few enough for Ctrl-C to be.
const STEP: usize = 4 << 20;
const PIECE: u64 = STEP as u64;
/// Memory for transfers past the cache begins at a page.
const PAGE: usize = 4096;

/// A disk that takes and gives whole sectors.
trait Medium {
    fn put(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    fn get(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
    /// Returns when all that was put is on the disk for good.
    fn settle(&self) -> io::Result<()>;
}

impl Medium for File {
    fn put(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }
    fn get(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }
    fn settle(&self) -> io::Result<()> {
        self.sync_all()
    }
}

/// Writes `iso` to the open disk of `size` bytes that is called `name`, and compares.
pub fn transfer(
    disk: &File,
    (name, size): (&Path, u64),
    iso: &dyn Source,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<()> {
    let sector =
        rustix::fs::ioctl_blksszget(disk).context("asking for the size of the disk's sectors")?;
    Transfer {
        disk,
        name,
        size,
        sector: sector.into(),
        iso,
        interrupt,
    }
    .run(progress)
}

/// What is written where. All numbers are bytes.
struct Transfer<'a, M> {
    disk: &'a M,
    name: &'a Path,
    size: u64,
    sector: u64,
    iso: &'a dyn Source,
    interrupt: &'a Interrupt,
}

impl<M: Medium> Transfer<'_, M> {
    fn run(&self, progress: Progress) -> Result<()> {
        self.interrupt.check()?;
        let mut phase = progress.phase("write", self.iso.size());
        let sums = self.write(&mut phase).map_err(|error| {
            self.stopped(
                error,
                "is half written, so that no server starts from it, and its old data is lost",
            )
        })?;
        phase.done();
        let mut phase = progress.phase("compare", self.iso.size());
        self.compare(&sums, &mut phase)
            .map_err(|error| self.stopped(error, "was written, but not compared to its end"))?;
        phase.done();
        Ok(())
    }

    /// After Ctrl-C, an error that says how the disk `is` left.
    fn stopped(&self, error: Error, is: &str) -> Error {
        if Class::of(&error) != Class::Interrupted {
            return error;
        }
        Class::Interrupted.error(format!(
            "interrupted: {} {is}; write it again",
            self.name.display()
        ))
    }

    /// Writes everything; returns a sum of each piece.
    fn write(&self, phase: &mut Phase) -> Result<Vec<u32>> {
        let mut pages = Pages::new();
        // An old GPT, RAID or file system that is found from the end would hide the image.
        let (end, rest) = self.end();
        self.put(pages.zeroes(rest)?, end)?;
        self.put(pages.zeroes(self.piece(0))?, 0)?;
        self.settle()?;
        let starts: Vec<u64> = (0..self.iso.size()).step_by(STEP).collect();
        let mut sums = vec![0; starts.len()];
        for (index, at) in starts.into_iter().enumerate().skip(1).chain([(0, 0)]) {
            self.interrupt.check()?;
            if at == 0 {
                self.settle()?;
            }
            let bytes = pages.zeroes(self.piece(at))?;
            let length = PIECE.min(self.iso.size() - at);
            self.iso
                .fill(&mut bytes[..usize::try_from(length)?], at)
                .with_context(|| {
                    format!(
                        "reading the ISO, and {} is half written",
                        self.name.display()
                    )
                })?;
            sums[index] = crc32fast::hash(bytes);
            self.put(bytes, at)?;
            phase.add(length);
        }
        self.settle()?;
        Ok(sums)
    }

    /// Reads everything back.
    fn compare(&self, sums: &[u32], phase: &mut Phase) -> Result<()> {
        let mut pages = Pages::new();
        let mut at = 0;
        for wanted in sums {
            self.interrupt.check()?;
            let bytes = self.get(&mut pages, at, self.piece(at))?;
            if crc32fast::hash(bytes) != *wanted {
                return Err(self.broken(at, "gives back other bytes than were written"));
            }
            phase.add(PIECE.min(self.iso.size() - at));
            at += PIECE;
        }
        let (end, rest) = self.end();
        if self
            .get(&mut pages, end, rest)?
            .iter()
            .any(|byte| *byte != 0)
        {
            return Err(self.broken(
                end,
                "gives back other bytes than were written, as if it had less room than it says",
            ));
        }
        Ok(())
    }

    /// Length of the piece at `at`, in whole sectors.
    fn piece(&self, at: u64) -> u64 {
        PIECE
            .min(self.iso.size() - at)
            .next_multiple_of(self.sector)
    }

    /// Place and length of what is cleared at the disk's end, behind the image.
    fn end(&self) -> (u64, u64) {
        let image = self.iso.size().next_multiple_of(self.sector);
        let from = self.size.saturating_sub(END).max(image).min(self.size);
        (from, self.size - from)
    }

    fn put(&self, bytes: &[u8], at: u64) -> Result<()> {
        self.disk
            .put(bytes, at)
            .map_err(|error| self.broken(at, &format!("takes no data ({error})")))
    }

    fn get<'p>(&self, pages: &'p mut Pages, at: u64, length: u64) -> Result<&'p [u8]> {
        let bytes = pages.zeroes(length)?;
        match self.disk.get(bytes, at) {
            Ok(()) => Ok(bytes),
            Err(error) => Err(self.broken(at, &format!("can't be read ({error})"))),
        }
    }

    fn settle(&self) -> Result<()> {
        self.disk
            .settle()
            .map_err(|error| self.broken(0, &format!("does not keep its data ({error})")))
    }

    fn broken(&self, at: u64, what: &str) -> Error {
        Class::Failed.error(format!(
            "{} {what}, at byte {at}: it is broken, or was pulled out; install nothing from it, take another one",
            self.name.display()
        ))
    }
}

/// Memory for one piece, from the beginning of a page on.
struct Pages {
    bytes: Vec<u8>,
    start: usize,
}

impl Pages {
    fn new() -> Self {
        let bytes = vec![0; STEP + PAGE];
        let start = bytes.as_ptr().align_offset(PAGE);
        Self { bytes, start }
    }

    /// So many bytes, at most a piece, all zero.
    fn zeroes(&mut self, length: u64) -> Result<&mut [u8]> {
        let found = &mut self.bytes[self.start..self.start + usize::try_from(length)?];
        found.fill(0);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    /// A stick in memory, with a fault.
    struct Stick {
        bytes: RefCell<Vec<u8>>,
        fault: Fault,
        interrupt: Interrupt,
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Fault {
        None,
        /// It has only so many bytes, and begins again from the first behind them.
        Smaller(usize),
        /// This byte always reads as 0xff.
        Stuck(usize),
        /// It fails from this byte on.
        Ends(u64),
        /// The user presses Ctrl-C when this byte is written.
        Stopped(u64),
    }

    impl Stick {
        fn place(&self, at: usize) -> usize {
            if let Fault::Smaller(room) = self.fault {
                at % room
            } else {
                at
            }
        }
        fn happens(&self, at: u64, length: usize) -> io::Result<()> {
            let range = at..at + length as u64;
            match self.fault {
                Fault::Ends(end) if range.end > end => Err(io::Error::other("no such sector")),
                Fault::Stopped(place) if range.contains(&place) => {
                    self.interrupt.stop().ask();
                    Ok(())
                }
                _ => Ok(()),
            }
        }
    }

    impl Medium for Stick {
        fn put(&self, bytes: &[u8], at: u64) -> io::Result<()> {
            assert!(
                at.is_multiple_of(512)
                    && bytes.len().is_multiple_of(512)
                    && bytes.as_ptr().addr().is_multiple_of(PAGE)
            );
            self.happens(at, bytes.len())?;
            for (index, byte) in bytes.iter().enumerate() {
                let place = self.place(usize::try_from(at).unwrap() + index);
                self.bytes.borrow_mut()[place] = *byte;
            }
            Ok(())
        }
        fn get(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
            self.happens(at, bytes.len())?;
            for (index, byte) in bytes.iter_mut().enumerate() {
                let place = self.place(usize::try_from(at).unwrap() + index);
                *byte = if self.fault == Fault::Stuck(place) {
                    0xff
                } else {
                    self.bytes.borrow()[place]
                };
            }
            Ok(())
        }
        fn settle(&self) -> io::Result<()> {
            Ok(())
        }
    }

    /// An ISO of two whole pieces and a part of a third that is no whole sector.
    fn iso() -> Vec<u8> {
        (0..(9_u32 << 20) + 100)
            .map(|at| at.to_le_bytes()[1] | 1)
            .collect()
    }

    const SIZE: usize = (12 << 20) + 512;

    /// Writes the ISO to a stick that is full of old data.
    fn written(fault: Fault) -> (Vec<u8>, Result<()>) {
        let interrupt = Interrupt::default();
        let stick = Stick {
            bytes: RefCell::new(vec![7; SIZE]),
            fault,
            interrupt: interrupt.clone(),
        };
        let name = Path::new("/dev/sdx");
        let iso = iso();
        let transfer = Transfer {
            disk: &stick,
            name,
            size: SIZE as u64,
            sector: 512,
            iso: &iso,
            interrupt: &interrupt,
        };
        let result = transfer.run(Progress::new());
        (stick.bytes.into_inner(), result)
    }

    #[test]
    fn the_image_is_written_and_the_end_of_the_disk_is_cleared() {
        let (bytes, result) = written(Fault::None);
        result.unwrap();
        let iso = iso();
        assert!(bytes[..iso.len()] == iso);
        assert!(
            bytes[SIZE - (2 << 20)..].iter().all(|byte| *byte == 0),
            "an old table is left at the end"
        );
        assert_eq!(
            bytes[10 << 20],
            7,
            "what lies between is no business of ours"
        );
    }

    #[test]
    fn a_stick_that_lies_or_fails_is_named_as_broken() {
        for (fault, wanted) in [
            (Fault::Smaller(10 << 20), "less room than it says"),
            (Fault::Smaller(8 << 20), "gives back other bytes"),
            (
                Fault::Stuck(5 << 20),
                "gives back other bytes than were written, at byte 4194304",
            ),
            (Fault::Ends(11 << 20), "takes no data (no such sector)"),
        ] {
            let error = written(fault).1.unwrap_err();
            assert!(error.to_string().contains(wanted), "{fault:?}: {error}");
            assert!(
                error.to_string().contains("it is broken") && Class::of(&error) == Class::Failed
            );
        }
    }

    #[test]
    fn a_stick_that_is_half_written_looks_blank() {
        let (bytes, result) = written(Fault::Stopped(5 << 20));
        let error = result.unwrap_err();
        assert_eq!(Class::of(&error), Class::Interrupted);
        assert!(
            error.to_string().contains("/dev/sdx is half written"),
            "{error}"
        );
        assert!(bytes[..4 << 20].iter().all(|byte| *byte == 0));
    }
}
