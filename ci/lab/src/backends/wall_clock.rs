//! Steps the wall clock of single processes, and never that of the host.
//!
//! Time namespaces leave the wall clock alone, and a static program loads no `libfaketime`. But
//! every program reads the time through `clock_gettime` in its private copy of the vDSO. As a
//! debugger would, the lab redirects that function to a few instructions that add an offset.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use storage_lab::output_of;

/// `clock_gettime` for x86-64, up to its operand.
const CODE_BEFORE_OFFSET: [u8; 23] = [
    0xb8, 0xe4, 0, 0, 0, // mov eax, SYS_clock_gettime
    0x0f, 0x05, // syscall
    0x85, 0xc0, 0x75, 0x10, // return if it has failed
    0x85, 0xff, 0x74, 0x05, // go on with CLOCK_REALTIME
    0x83, 0xff, 0x05, 0x75, 0x07, // return unless it is CLOCK_REALTIME_COARSE
    0x48, 0x81, 0x06, // add the offset to the seconds
];
const RETURN: u8 = 0xc3;
const JUMP: u8 = 0xe9;
const JUMP_BYTES: usize = 5;
const ELF_HEADER_BYTES: usize = 64;

/// A clock that differs from the host's by whole seconds.
pub(crate) struct WallClock {
    /// The unchanged vDSO, which is the same in all processes.
    vdso: Vec<u8>,
    /// What to write where in it, in this order.
    changes: Vec<(usize, Vec<u8>)>,
}

impl WallClock {
    pub(crate) fn ahead_by(seconds: i32) -> Result<Self> {
        let addresses = vdso_addresses("self")?;
        let mut vdso = vec![0; usize::try_from(addresses.end - addresses.start)?];
        File::open("/proc/self/mem")?.read_exact_at(&mut vdso, addresses.start)?;
        let entry = find_clock_gettime(&vdso)?;
        if seconds == 0 {
            let changes = vec![(entry, vdso[entry..entry + JUMP_BYTES].to_vec())];
            return Ok(Self { vdso, changes });
        }

        let code = [&CODE_BEFORE_OFFSET[..], &seconds.to_le_bytes(), &[RETURN]].concat();
        let padding = vdso.len() - code.len();
        ensure!(
            vdso[padding..].iter().all(|byte| *byte == 0),
            "this kernel's vDSO has no free space at its end"
        );
        let distance = i32::try_from(padding - entry - JUMP_BYTES)?;
        let jump = [&[JUMP][..], &distance.to_le_bytes()].concat();
        let changes = vec![(padding, code), (entry, jump)];
        Ok(Self { vdso, changes })
    }

    /// The process keeps this clock, and hands it to its children, until it starts another program.
    pub(crate) fn give_to(&self, process: Pid) -> Result<()> {
        let path = format!("/proc/{process}/mem");
        let memory = File::options().read(true).write(true).open(path)?;
        let start = vdso_addresses(&process.to_string())?.start;

        let mut header = [0; ELF_HEADER_BYTES];
        memory.read_exact_at(&mut header, start)?;
        ensure!(
            self.vdso.starts_with(&header),
            "process {process} has another vDSO"
        );

        for (offset, bytes) in &self.changes {
            memory
                .write_all_at(bytes, start + *offset as u64)
                .with_context(|| format!("stepping the clock of process {process}"))?;
        }
        Ok(())
    }
}

fn vdso_addresses(process: &str) -> Result<Range<u64>> {
    let maps = fs::read_to_string(format!("/proc/{process}/maps"))?;
    let line = maps.lines().find(|line| line.ends_with("[vdso]"));
    let (start, end) = line
        .and_then(|line| line.split(' ').next()?.split_once('-'))
        .with_context(|| format!("process {process} has no vDSO"))?;
    Ok(u64::from_str_radix(start, 16)?..u64::from_str_radix(end, 16)?)
}

/// Where the function begins in `vdso`.
fn find_clock_gettime(vdso: &[u8]) -> Result<usize> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(file.path(), vdso)?;
    let symbols = output_of(Command::new("nm").arg("--dynamic").arg(file.path()))?;
    let (address, _) = symbols
        .lines()
        .find_map(|line| line.split_once(" T __vdso_clock_gettime@"))
        .context("the vDSO has no clock_gettime")?;
    Ok(usize::from_str_radix(address, 16)?)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::Stdio;

    use cias_host::clock::{monotonic, unix_now};

    use super::*;

    const PRINT_CLOCKS: &str =
        "$| = 1; printf qq(%d %d\\n), clock_gettime(0), clock_gettime(1) while <>";

    #[test]
    fn only_the_wall_clock_of_the_one_process_steps() {
        let mut child = Command::new("perl")
            .args(["-MTime::HiRes=clock_gettime", "-e", PRINT_CLOCKS])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let mut input = child.stdin.take().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut assert_ahead_by = |seconds: i32| {
            let shifted = || unix_now().saturating_add_signed(seconds.into());
            let (wall_before, monotonic_before) = (shifted(), monotonic().as_secs());
            writeln!(input).unwrap();
            let line = lines.next().unwrap().unwrap();

            let (wall, steady) = line.split_once(' ').unwrap();
            assert!((wall_before..=shifted()).contains(&wall.parse().unwrap()));
            assert!((monotonic_before..=monotonic().as_secs()).contains(&steady.parse().unwrap()));
        };

        assert_ahead_by(0);
        for seconds in [-7200, 7200, 0] {
            WallClock::ahead_by(seconds).unwrap().give_to(pid).unwrap();
            assert_ahead_by(seconds);
        }
        drop(input);
        assert!(child.wait().unwrap().success());
    }
}
