//! Writes an ISO to a disk, reads it back and compares.
//!
//! Both bypass the page cache, so that the progress is real and the compared bytes come from the
//! disk. The first chunk is written last: until then the disk looks blank, and no server boots from
//! half an image.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Error, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::SCANNED_END_SIZE;

use crate::formats::iso9660::ByteSource;
use crate::io::progress::ProgressPhase;

/// Large enough for a USB drive to be fast, and small enough to notice Ctrl-C soon.
const CHUNK_SIZE: usize = 4 << 20;
const CHUNK_BYTES: u64 = CHUNK_SIZE as u64;
/// Buffers for direct I/O must be aligned to a page.
const PAGE_SIZE: usize = 4096;

/// A disk that reads and writes whole sectors.
trait BlockDevice {
    fn write_sectors(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    fn read_sectors(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
    /// Returns when everything written is stored durably.
    fn sync(&self) -> io::Result<()>;
}

impl BlockDevice for File {
    fn write_sectors(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }
    fn read_sectors(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }
    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}

/// Writes `iso` to `disk`, which is open as `file`, and compares.
pub(crate) fn transfer(
    file: &File,
    disk: &Disk,
    iso: &dyn ByteSource,
    interrupt: &Interrupt,
) -> Result<()> {
    let sector =
        rustix::fs::ioctl_blksszget(file).context("asking for the size of the disk's sectors")?;
    IsoTransfer {
        disk: file,
        name: &disk.path,
        size: disk.size,
        sector: sector.into(),
        iso,
        interrupt,
    }
    .run()
}

/// What is written where. All numbers are bytes.
struct IsoTransfer<'a, M> {
    disk: &'a M,
    name: &'a Path,
    size: u64,
    sector: u64,
    iso: &'a dyn ByteSource,
    interrupt: &'a Interrupt,
}

impl<M: BlockDevice> IsoTransfer<'_, M> {
    fn run(&self) -> Result<()> {
        self.interrupt.check()?;
        let mut phase = ProgressPhase::start("write", self.iso.size());
        let crcs = self.write(&mut phase).map_err(|error| {
            self.explain_interruption(
                error,
                "is half written, so that no server starts from it, and its old data is lost",
            )
        })?;
        phase.finish();

        let mut phase = ProgressPhase::start("compare", self.iso.size());
        self.compare(&crcs, &mut phase).map_err(|error| {
            self.explain_interruption(error, "was written, but not compared to its end")
        })?;
        phase.finish();
        Ok(())
    }

    /// Turns an interruption into an error that says in what `state` the disk is left.
    fn explain_interruption(&self, error: Error, state: &str) -> Error {
        if ErrorClass::of(&error) != ErrorClass::Interrupted {
            return error;
        }
        ErrorClass::Interrupted.error(format!(
            "interrupted: {} {state}; write it again",
            self.name.display()
        ))
    }

    /// Writes everything, and returns the CRC-32 of each chunk.
    fn write(&self, phase: &mut ProgressPhase) -> Result<Vec<u32>> {
        let mut buffer = AlignedBuffer::new();

        // An old GPT, RAID or file system that is found from the end would hide the image.
        let (tail_offset, tail_length) = self.tail_range();
        self.write_at(buffer.zeroed(tail_length)?, tail_offset)?;
        self.write_at(buffer.zeroed(self.chunk_length(0))?, 0)?;
        self.sync()?;

        let starts: Vec<u64> = (0..self.iso.size()).step_by(CHUNK_SIZE).collect();
        let mut crcs = vec![0; starts.len()];
        for (index, offset) in starts.into_iter().enumerate().skip(1).chain([(0, 0)]) {
            self.interrupt.check()?;
            if offset == 0 {
                self.sync()?;
            }
            let bytes = buffer.zeroed(self.chunk_length(offset))?;
            let length = CHUNK_BYTES.min(self.iso.size() - offset);
            self.iso
                .read_exact_at(&mut bytes[..usize::try_from(length)?], offset)
                .with_context(|| {
                    format!(
                        "reading the ISO, and {} is half written",
                        self.name.display()
                    )
                })?;
            crcs[index] = crc32fast::hash(bytes);
            self.write_at(bytes, offset)?;
            phase.add(length);
        }
        self.sync()?;
        Ok(crcs)
    }

    /// Reads everything back.
    fn compare(&self, crcs: &[u32], phase: &mut ProgressPhase) -> Result<()> {
        let mut buffer = AlignedBuffer::new();
        let mut offset = 0;
        for wanted in crcs {
            self.interrupt.check()?;
            let bytes = self.read_at(&mut buffer, offset, self.chunk_length(offset))?;
            if crc32fast::hash(bytes) != *wanted {
                return Err(
                    self.broken_disk_error(offset, "gives back other bytes than were written")
                );
            }
            phase.add(CHUNK_BYTES.min(self.iso.size() - offset));
            offset += CHUNK_BYTES;
        }

        let (tail_offset, tail_length) = self.tail_range();
        if self
            .read_at(&mut buffer, tail_offset, tail_length)?
            .iter()
            .any(|byte| *byte != 0)
        {
            return Err(self.broken_disk_error(
                tail_offset,
                "gives back other bytes than were written, as if it had less capacity than it says",
            ));
        }
        Ok(())
    }

    /// The length of the chunk at `offset`, in whole sectors.
    fn chunk_length(&self, offset: u64) -> u64 {
        CHUNK_BYTES
            .min(self.iso.size() - offset)
            .next_multiple_of(self.sector)
    }

    /// Offset and length of the range at the end of the disk that is zeroed.
    fn tail_range(&self) -> (u64, u64) {
        let image = self.iso.size().next_multiple_of(self.sector);
        let from = self
            .size
            .saturating_sub(SCANNED_END_SIZE)
            .max(image)
            .min(self.size);
        (from, self.size - from)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.disk
            .write_sectors(bytes, offset)
            .map_err(|error| self.broken_disk_error(offset, &format!("takes no data ({error})")))
    }

    fn read_at<'p>(
        &self,
        buffer: &'p mut AlignedBuffer,
        offset: u64,
        length: u64,
    ) -> Result<&'p [u8]> {
        let bytes = buffer.zeroed(length)?;
        match self.disk.read_sectors(bytes, offset) {
            Ok(()) => Ok(bytes),
            Err(error) => Err(self.broken_disk_error(offset, &format!("can't be read ({error})"))),
        }
    }

    fn sync(&self) -> Result<()> {
        self.disk.sync().map_err(|error| {
            self.broken_disk_error(0, &format!("does not keep its data ({error})"))
        })
    }

    fn broken_disk_error(&self, offset: u64, what: &str) -> Error {
        ErrorClass::Failed.error(format!(
            "{} {what}, at byte {offset}: it is broken, or was pulled out; install nothing from \
             it, take another one",
            self.name.display()
        ))
    }
}

/// A page-aligned buffer for one chunk.
struct AlignedBuffer {
    bytes: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    fn new() -> Self {
        let bytes = vec![0; CHUNK_SIZE + PAGE_SIZE];
        let start = bytes.as_ptr().align_offset(PAGE_SIZE);
        Self { bytes, start }
    }

    /// The first `length` bytes, zeroed.
    fn zeroed(&mut self, length: u64) -> Result<&mut [u8]> {
        let found = &mut self.bytes[self.start..self.start + usize::try_from(length)?];
        found.fill(0);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// A USB drive in memory, with a fault.
    struct FakeDrive {
        bytes: RefCell<Vec<u8>>,
        fault: Fault,
        interrupt: Interrupt,
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Fault {
        None,
        /// The drive has only this many bytes, and higher offsets wrap around.
        Smaller(usize),
        /// This byte always reads as 0xff.
        Stuck(usize),
        /// Access fails from this byte on.
        Ends(u64),
        /// The user presses Ctrl-C when this byte is written.
        Stopped(u64),
    }

    impl FakeDrive {
        fn wrapped_offset(&self, at: usize) -> usize {
            if let Fault::Smaller(room) = self.fault {
                at % room
            } else {
                at
            }
        }
        fn trigger_fault(&self, at: u64, length: usize) -> io::Result<()> {
            let range = at..at + length as u64;
            match self.fault {
                Fault::Ends(end) if range.end > end => Err(io::Error::other("no such sector")),
                Fault::Stopped(place) if range.contains(&place) => {
                    self.interrupt.cancel_token().cancel();
                    Ok(())
                }
                _ => Ok(()),
            }
        }
    }

    impl BlockDevice for FakeDrive {
        fn write_sectors(&self, bytes: &[u8], at: u64) -> io::Result<()> {
            assert!(
                at.is_multiple_of(512)
                    && bytes.len().is_multiple_of(512)
                    && bytes.as_ptr().addr().is_multiple_of(PAGE_SIZE)
            );
            self.trigger_fault(at, bytes.len())?;
            for (index, byte) in bytes.iter().enumerate() {
                let place = self.wrapped_offset(usize::try_from(at).unwrap() + index);
                self.bytes.borrow_mut()[place] = *byte;
            }
            Ok(())
        }
        fn read_sectors(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
            self.trigger_fault(at, bytes.len())?;
            for (index, byte) in bytes.iter_mut().enumerate() {
                let place = self.wrapped_offset(usize::try_from(at).unwrap() + index);
                *byte = if self.fault == Fault::Stuck(place) {
                    0xff
                } else {
                    self.bytes.borrow()[place]
                };
            }
            Ok(())
        }
        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    /// An ISO of two whole chunks and a part of a third that is no whole sector.
    fn iso() -> Vec<u8> {
        (0..(9_u32 << 20) + 100)
            .map(|at| at.to_le_bytes()[1] | 1)
            .collect()
    }

    const SIZE: usize = (12 << 20) + 512;

    /// Writes the ISO to a USB drive that is full of old data.
    fn written(fault: Fault) -> (Vec<u8>, Result<()>) {
        let interrupt = Interrupt::default();
        let drive = FakeDrive {
            bytes: RefCell::new(vec![7; SIZE]),
            fault,
            interrupt: interrupt.clone(),
        };
        let name = Path::new("/dev/sdx");
        let iso = iso();
        let transfer = IsoTransfer {
            disk: &drive,
            name,
            size: SIZE as u64,
            sector: 512,
            iso: &iso,
            interrupt: &interrupt,
        };
        let result = transfer.run();
        (drive.bytes.into_inner(), result)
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
            (Fault::Smaller(10 << 20), "less capacity than it says"),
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
                error.to_string().contains("it is broken")
                    && ErrorClass::of(&error) == ErrorClass::Failed
            );
        }
    }

    #[test]
    fn a_stick_that_is_half_written_looks_blank() {
        let (bytes, result) = written(Fault::Stopped(5 << 20));
        let error = result.unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::Interrupted);
        assert!(
            error.to_string().contains("/dev/sdx is half written"),
            "{error}"
        );
        assert!(bytes[..4 << 20].iter().all(|byte| *byte == 0));
    }
}
