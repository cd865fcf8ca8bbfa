//! An image that `qemu-nbd` has open, and a client that sends it one request at a time.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;

use crate::host::{Host, PATIENCE, output_of, wait_until};

/// Proxmox VE's default cache mode.
const NO_CACHE: &str = "--cache=none";

const REQUEST_MAGIC: u32 = 0x2560_9513;

/// The client's flags (fixed newstyle, no zeros), and the option that asks for the nameless export.
const HANDSHAKE: &[u8] = b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0";
const GREETING_BYTES: usize = 18;
const EXPORT_BYTES: usize = 10;

/// The upper half has the flags of NBD, and the lower half its command.
#[derive(Clone, Copy)]
enum Request {
    Read = 0,
    Write = 1,
    ForcedWrite = 0x1_0001,
    Flush = 3,
    WriteZeros = 6,
}

/// A guest's disk. QEMU ends when this is dropped.
pub struct Drive {
    link: UnixStream,
    reaper: Arc<Reaper>,
}

/// The thread that waits for the end of QEMU.
type Reaper = JoinHandle<io::Result<ExitStatus>>;

/// Kills the QEMU of a [`Drive`] that another thread uses. That QEMU does not end by itself while
/// this exists.
pub struct KillSwitch(Drive);

impl KillSwitch {
    /// Sends SIGKILL, and fails the drive's requests: a killed QEMU keeps its socket open for as
    /// long as it waits for its storage.
    pub fn kill(&self) -> Result<()> {
        let qemu = getsockopt(&self.0.link, PeerCredentials)?.pid();
        kill(Pid::from_raw(qemu), Signal::SIGKILL)?;
        Ok(self.0.link.shutdown(Shutdown::Both)?)
    }

    pub fn wait_for_end(self) -> Result<()> {
        self.0.close()
    }
}

/// Whether a request has failed because QEMU is gone, and not with an I/O error or a hang.
pub(crate) fn is_end_of_qemu(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | BrokenPipe | ConnectionReset)
}

pub(super) fn format_of(image: &Path) -> &'static str {
    match image.extension() {
        Some(extension) if extension == "qcow2" => "qcow2",
        _ => "raw",
    }
}

/// The value for `--image-opts`. It takes no file locks, which would outlive a dead node.
pub(crate) fn image_options(image: &Path) -> String {
    format!(
        "driver={},file.locking=off,file.filename={}",
        format_of(image),
        image.display()
    )
}

impl Drive {
    /// Creates a sparse image in the format that its extension names, and opens it.
    pub fn create(host: &impl Host, image: &Path, bytes: u64) -> Result<Self> {
        let mut create = host.command("qemu-img");
        create.args(["create", "-q", "-f", format_of(image)]);
        output_of(create.arg(image).arg(bytes.to_string()))?;
        Self::open(host, image)
    }

    pub fn open(host: &impl Host, image: &Path) -> Result<Self> {
        Self::open_with(host, image, &[NO_CACHE])
    }

    pub fn open_read_only(host: &impl Host, image: &Path) -> Result<Self> {
        Self::open_with(host, image, &[NO_CACHE, "--read-only"])
    }

    /// `options` are those of `qemu-nbd`.
    pub fn open_with(host: &impl Host, image: &Path, options: &[&str]) -> Result<Self> {
        Ok(Self::serve(host, &image_options(image), 1, options)?.remove(0))
    }

    /// Waits for the end of QEMU, which still writes while it closes the image.
    pub(crate) fn close(self) -> Result<()> {
        drop(self.link);
        wait_until("the end of qemu-nbd", || self.reaper.is_finished())
    }

    pub fn kill_switch(&self) -> io::Result<KillSwitch> {
        Ok(KillSwitch(Self {
            link: self.link.try_clone()?,
            reaper: Arc::clone(&self.reaper),
        }))
    }

    /// Connects `depth` times to one QEMU, so that as many requests can be under way. `image` is a
    /// value for `--image-opts`.
    pub fn open_queue(host: &impl Host, image: &str, depth: usize) -> Result<Vec<Self>> {
        Self::serve(
            host,
            image,
            depth,
            &[NO_CACHE, &format!("--shared={depth}")],
        )
    }

    fn serve(host: &impl Host, image: &str, depth: usize, options: &[&str]) -> Result<Vec<Self>> {
        let directory = tempfile::tempdir()?;
        let socket = directory.path().join("nbd");
        let log = directory.path().join("log");
        let mut server = host
            .command("qemu-nbd")
            .args(options)
            .args(["--discard=unmap", "--socket"])
            .arg(&socket)
            .args(["--image-opts", image])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()
            .context("starting qemu-nbd")?;
        // QEMU cannot end while its storage hangs, so only this thread waits for it.
        let reaper = Arc::new(std::thread::spawn(move || server.wait()));

        let mut link = UnixStream::connect(&socket);
        wait_until("the socket of qemu-nbd", || {
            if link.is_err() {
                link = UnixStream::connect(&socket);
            }
            link.is_ok() || reaper.is_finished()
        })?;
        let links = std::iter::once(link).chain((1..depth).map(|_| UnixStream::connect(&socket)));
        let drives: io::Result<_> = links
            .map(|link| Self::shake_hands(link?, Arc::clone(&reaper)))
            .collect();
        drives.with_context(|| {
            let said = fs::read_to_string(&log).unwrap_or_default();
            format!("QEMU cannot open {image}: {}", said.trim())
        })
    }

    fn shake_hands(link: UnixStream, reaper: Arc<Reaper>) -> io::Result<Self> {
        let mut drive = Self { link, reaper };
        drive.set_patience(PATIENCE)?;
        drive.receive(GREETING_BYTES)?;
        drive.link.write_all(HANDSHAKE)?;
        drive.receive(EXPORT_BYTES)?;
        Ok(drive)
    }

    /// A request that takes longer fails with `TimedOut`, and leaves the drive unusable.
    pub fn set_patience(&mut self, patience: Duration) -> io::Result<()> {
        self.link.set_read_timeout(Some(patience))?;
        self.link.set_write_timeout(Some(patience))
    }

    pub fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.ask(Request::Read, offset, length, &[])?;
        self.receive(length)
    }

    pub fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.ask(Request::Write, offset, data.len(), data)
    }

    /// A write with the flag FUA, which needs no flush to be durable.
    pub fn write_forced(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.ask(Request::ForcedWrite, offset, data.len(), data)
    }

    /// Asks the storage to free these bytes, as a guest's TRIM does. Unlike after a TRIM, they are
    /// zeros even if the storage cannot do that.
    pub fn discard(&mut self, offset: u64, length: usize) -> io::Result<()> {
        self.ask(Request::WriteZeros, offset, length, &[])
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.ask(Request::Flush, 0, 0, &[])
    }

    fn ask(&mut self, request: Request, offset: u64, length: usize, data: &[u8]) -> io::Result<()> {
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let cookie = [0; 8];
        let packet: [&[u8]; 6] = [
            &REQUEST_MAGIC.to_be_bytes(),
            &(request as u32).to_be_bytes(),
            &cookie,
            &offset.to_be_bytes(),
            &length.to_be_bytes(),
            data,
        ];
        self.link.write_all(&packet.concat())?;

        let reply = self.receive(16)?;
        match i32::from_be_bytes([reply[4], reply[5], reply[6], reply[7]]) {
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    fn receive(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![0; length];
        match self.link.read_exact(&mut data) {
            Ok(()) => Ok(data),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the disk hangs"))
            }
            Err(error) => Err(error),
        }
    }
}
