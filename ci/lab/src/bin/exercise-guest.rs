//! The only program in the guests of `lab exercise`. It writes numbered blocks when it is asked to.
//!
//! | started as | it |
//! |---|---|
//! | `exercise-guest vm` | is a VM's init, and serves the first SCSI disk on the console |
//! | `exercise-guest serve FILE` | serves `FILE` on standard input and output |
//! | `exercise-guest` | is a container's init, and waits for the shutdown |
//!
//! A request is a line, and its answer is `answer TAG NUMBER end` or `error TAG TEXT`. The guest has
//! no state of its own, so it can never write a lost block again unasked.
//!
//! | request | does | answers |
//! |---|---|---|
//! | `TAG flush GUEST NUMBER` | writes that block, and flushes the disk | `NUMBER` |
//! | `TAG force GUEST NUMBER` | writes it with FUA in a VM, and otherwise with `O_DSYNC` | `NUMBER` |
//! | `TAG count GUEST 0` | reads the disk | the number of the first block that is wrong |
//! | `TAG process GUEST 0` | nothing | a random number that lasts as long as this process, so in a VM for one boot |

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::OFlag;
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{SigSet, Signal};

const BLOCK_BYTES: usize = 4096;

const READ_BYTES: usize = 256 * BLOCK_BYTES;

const SECTOR_BYTES: usize = 512;

const VM_DISK: &str = "/dev/sda";

/// Takes SCSI commands for [`VM_DISK`].
const VM_SCSI_DEVICE: &str = "/dev/sg0";

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["vm"] => run_vm(),
        ["serve", file] => serve(&Disk::of_file(file)?),
        [] => wait_for_shutdown(),
        _ => bail!("usage: exercise-guest [vm | serve FILE]"),
    }
}

fn run_vm() -> Result<()> {
    let devices = Some("devtmpfs");
    mount(devices, "/dev", devices, MsFlags::empty(), None::<&str>).context("mounting /dev")?;

    for module in fs::read_to_string("/modules.list")?.lines() {
        let status = Command::new("/insmod").arg(module).status()?;
        ensure!(status.success(), "insmod {module}: {status}");
    }

    // The kernel scans the controller in the background, and there is no udev to announce the disk.
    while File::open(VM_DISK).is_err() || File::open(VM_SCSI_DEVICE).is_err() {
        std::thread::sleep(Duration::from_millis(100));
    }
    serve(&Disk::of_vm()?)
}

/// LXC asks an init that is not systemd to shut down with `SIGPWR`.
fn wait_for_shutdown() -> Result<()> {
    let signals = Signal::SIGPWR | Signal::SIGTERM;
    SigSet::thread_block(&signals)?;
    signals.wait()?;
    Ok(())
}

fn serve(disk: &Disk) -> Result<()> {
    let process = usize::try_from(RandomState::new().hash_one(()))?;
    for line in io::stdin().lock().split(b'\n') {
        // A serial port drops input during a boot. The asker repeats a request that gets no answer.
        let line = String::from_utf8_lossy(&line?).into_owned();
        let [tag, verb, guest, number] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            continue;
        };
        let (Ok(guest), Ok(number)) = (guest.parse(), number.parse()) else {
            continue;
        };

        let result = match verb {
            "flush" => disk.write_and_flush(guest, number).map(|()| number),
            "force" => disk.force(guest, number).map(|()| number),
            "count" => disk.count_intact_blocks(guest),
            "process" => Ok(process),
            _ => continue,
        };
        match result {
            Ok(number) => println!("answer {tag} {number} end"),
            Err(error) => println!("error {tag} {error}"),
        }
    }
    Ok(())
}

struct Disk {
    /// Bypasses the guest's cache, so that a read shows what the storage has.
    plain: File,
    forced: ForcedWrites,
}

enum ForcedWrites {
    /// A file that is open with `O_DSYNC`.
    Synchronous(File),
    /// Linux follows each `O_DSYNC` write to a whole disk with a flush, which would hide a storage that
    /// ignores FUA. A file system on that disk sends FUA alone, and so does a command to this device.
    Scsi(File),
}

fn open(path: &str, flags: OFlag) -> Result<File> {
    let mut options = File::options();
    options.read(true).write(true).custom_flags(flags.bits());
    options
        .open(path)
        .with_context(|| format!("opening {path}"))
}

impl Disk {
    fn of_file(path: &str) -> Result<Self> {
        Ok(Self {
            plain: open(path, OFlag::O_DIRECT)?,
            forced: ForcedWrites::Synchronous(open(path, OFlag::O_DIRECT | OFlag::O_DSYNC)?),
        })
    }

    fn of_vm() -> Result<Self> {
        Ok(Self {
            plain: open(VM_DISK, OFlag::O_DIRECT)?,
            forced: ForcedWrites::Scsi(open(VM_SCSI_DEVICE, OFlag::empty())?),
        })
    }

    fn force(&self, guest: u32, number: usize) -> io::Result<()> {
        match &self.forced {
            ForcedWrites::Synchronous(file) => write_block(file, guest, number),
            ForcedWrites::Scsi(device) => write_block_with_fua(device, guest, number),
        }
    }

    fn write_and_flush(&self, guest: u32, number: usize) -> io::Result<()> {
        write_block(&self.plain, guest, number)?;
        self.plain.sync_data()
    }

    fn count_intact_blocks(&self, guest: u32) -> io::Result<usize> {
        let mut memory = Vec::new();
        let buffer = aligned_buffer(&mut memory, READ_BYTES);

        let mut count = 0;
        loop {
            let length = self.plain.read_at(buffer, offset_of(count))?;
            if length < BLOCK_BYTES {
                return Ok(count);
            }
            for block in buffer[..length].as_chunks::<BLOCK_BYTES>().0 {
                if block != block_text(guest, count).as_bytes() {
                    return Ok(count);
                }
                count += 1;
            }
        }
    }
}

fn write_block(file: &File, guest: u32, number: usize) -> io::Result<()> {
    let mut memory = Vec::new();
    let buffer = aligned_buffer(&mut memory, BLOCK_BYTES);
    buffer.copy_from_slice(block_text(guest, number).as_bytes());
    file.write_all_at(buffer, offset_of(number))
}

/// Uses `struct sg_header` of Linux's `scsi/sg.h`, which has the data behind it and needs no pointers.
fn write_block_with_fua(mut device: &File, guest: u32, number: usize) -> io::Result<()> {
    const HEADER_BYTES: u8 = 36;
    const REPLY_LENGTH_AT: usize = 4;
    /// The fields from `result` to `driver_status`, which are zero after a success.
    const STATUS_FIELDS: std::ops::Range<usize> = 12..19;
    const WRITE_10: u8 = 0x2a;
    const FORCE_UNIT_ACCESS: u8 = 0x08;

    let sectors = BLOCK_BYTES / SECTOR_BYTES;
    let first_sector = u32::try_from(number * sectors).map_err(io::Error::other)?;
    let sector_count = u16::try_from(sectors).map_err(io::Error::other)?;

    let mut header = [0; HEADER_BYTES as usize];
    header[REPLY_LENGTH_AT] = HEADER_BYTES;
    let request = [
        &header[..],
        &[WRITE_10, FORCE_UNIT_ACCESS],
        &first_sector.to_be_bytes(),
        &[0],
        &sector_count.to_be_bytes(),
        &[0],
        block_text(guest, number).as_bytes(),
    ]
    .concat();
    device.write_all(&request)?;

    device.read_exact(&mut header)?;
    if header[STATUS_FIELDS].iter().any(|byte| *byte != 0) {
        return Err(io::Error::other(format!(
            "the disk has answered {header:02x?}"
        )));
    }
    Ok(())
}

/// Lines of text, so that `strings` shows what an image holds.
fn block_text(guest: u32, number: usize) -> String {
    let line = format!("guest {guest:010} block {number:08}\n");
    line.repeat(BLOCK_BYTES / line.len())
}

fn offset_of(number: usize) -> u64 {
    (number * BLOCK_BYTES) as u64
}

/// `O_DIRECT` needs memory that begins at a block's boundary.
fn aligned_buffer(memory: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    *memory = vec![0; bytes + BLOCK_BYTES];
    let start = memory.as_ptr().align_offset(BLOCK_BYTES);
    &mut memory[start..start + bytes]
}
