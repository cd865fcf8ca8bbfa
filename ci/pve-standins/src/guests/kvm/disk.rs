//! The disk of a stand-in for a guest: a file, or an image on Ceph behind QEMU's real RBD driver.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::pve9::rbd;

const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

pub enum Disk {
    File(File),
    Rbd(QemuIo),
}

impl Disk {
    /// The disk, and its content.
    pub fn open(path: &str) -> Result<(Self, Vec<u8>)> {
        if rbd::is_image(path.as_ref()) {
            let content = read_image(path)?;
            return Ok((Self::Rbd(QemuIo::start(path)?), content));
        }

        let mut file = File::options().read(true).write(true).open(path)?;
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok((Self::File(file), content))
    }

    /// Writes and flushes.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        match self {
            Self::File(file) => write_to_file(file, offset, bytes),
            Self::Rbd(qemu) => qemu.write(offset, bytes),
        }
    }
}

/// Like QEMU, waits while the host's disk is full, and passes any other error on to the guest.
fn write_to_file(file: &File, offset: u64, bytes: &[u8]) -> Result<()> {
    loop {
        let written = file.write_all_at(bytes, offset);
        match written.and_then(|()| file.sync_all()) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                std::thread::sleep(FULL_DISK_PAUSE);
            }
            result => return Ok(result?),
        }
    }
}

/// The file through which this process and QEMU's tools exchange data.
fn transfer_file() -> String {
    format!("/run/guest-data-{}", std::process::id())
}

fn read_image(path: &str) -> Result<Vec<u8>> {
    let output = Command::new("qemu-img")
        .args(["convert", "-f", "raw", path, &transfer_file()])
        .output()
        .context("starting qemu-img")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{errors:?}");
    Ok(fs::read(transfer_file())?)
}

/// A running `qemu-io`. It closes the image when this process ends.
pub struct QemuIo {
    commands: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl QemuIo {
    fn start(path: &str) -> Result<Self> {
        let child = Command::new("qemu-io")
            .args(["--format=raw", "--cache=writeback", path])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting qemu-io")?;
        Ok(Self {
            commands: child.stdin.context("finding its input")?,
            answers: BufReader::new(child.stdout.context("finding its output")?),
        })
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        let source = transfer_file();
        fs::write(&source, bytes)?;
        // With -f a flush follows. The command `flush` would not print its errors.
        let command = format!("write -f -s {source} {offset} {}\n", bytes.len());
        self.commands.write_all(command.as_bytes())?;

        let mut answer = String::new();
        self.answers.read_line(&mut answer)?;
        ensure!(answer.contains("wrote "), "qemu-io said {answer:?}");
        // The second line has the speed.
        self.answers.read_line(&mut answer)?;
        Ok(())
    }
}
