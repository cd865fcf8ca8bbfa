//! A disk whose flush takes a chosen time.
//!
//! The kernel may lack the device mapper. So a FUSE file is mounted over the disk's image, and a
//! loop device on that file turns each flush into an `fsync`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use fuser::{
    BackingId, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite,
    Request, Session, SessionACL, WriteFlags,
};

use super::detach_descriptors;
use crate::host::Host;

/// What a flush of a spinning disk takes, or of an SSD without power-loss protection.
pub const SLOW_FLUSH: Duration = Duration::from_millis(8);

/// The FUSE file is served until it is neither mounted nor open, even after this is dropped.
pub struct SlowDisk {
    flush_time: Arc<Mutex<Option<Duration>>>,
    server: JoinHandle<io::Result<()>>,
}

impl SlowDisk {
    /// Covers `image` in the mount namespace of `host`.
    pub fn mount(host: &impl Host, image: &Path) -> Result<Self> {
        let flush_time = Arc::default();
        let mount = host.command("mount");
        let (path, time) = (image.to_owned(), Arc::clone(&flush_time));

        let (sender, receiver) = mpsc::channel();
        let server = thread::spawn(move || match start_session(mount, path, time) {
            Ok(session) => {
                let _ = sender.send(Ok(()));
                session.run()
            }
            Err(error) => sender.send(Err(error)).map_err(io::Error::other),
        });
        receiver
            .recv()?
            .with_context(|| format!("making a slow disk of {}", image.display()))?;
        Ok(Self { flush_time, server })
    }

    /// With `None`, as at first, a flush goes to the real disk and takes what that takes.
    pub fn set_flush_time(&self, time: Option<Duration>) {
        *self
            .flush_time
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = time;
    }

    pub fn is_in_use(&self) -> bool {
        !self.server.is_finished()
    }
}

fn start_session(
    mut mount: Command,
    image: PathBuf,
    flush_time: Arc<Mutex<Option<Duration>>>,
) -> Result<Session<ImageFile>> {
    // A process that is killed closes its files in turn. One on this disk would wait for ever for
    // the server, unless the server's thread closes `/dev/fuse` by itself.
    detach_descriptors()?;
    let open = |path: &Path| File::options().read(true).write(true).open(path);
    let file = open(&image)?;
    let device = open(Path::new("/dev/fuse"))?;

    let status = mount
        .args(["--internal-only", "--no-canonicalize", "--types", "fuse"])
        .args(["-o", "fd=0,rootmode=100000,user_id=0,group_id=0", "slow"])
        .arg(image)
        .stdin(device.try_clone()?)
        .status()?;
    ensure!(status.success(), "mount ended with {status}");

    let served = ImageFile {
        size: file.metadata()?.len(),
        file,
        flush_time,
        backing: OnceLock::new(),
    };
    let config = fuser::Config::default();
    Session::from_fd(served, device.into(), SessionACL::All, config).context("starting FUSE")
}

/// A file system whose root is one file.
struct ImageFile {
    file: File,
    size: u64,
    flush_time: Arc<Mutex<Option<Duration>>>,
    /// Lets the kernel read and write `file` by itself. It is `None` before Linux 6.9.
    backing: OnceLock<Option<BackingId>>,
}

impl Filesystem for ImageFile {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        if config.add_capabilities(InitFlags::FUSE_PASSTHROUGH).is_ok() {
            // One level is always within the limit.
            let _ = config.set_max_stack_depth(1);
        }
        Ok(())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.size,
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_hours(24), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let register = || reply.open_backing(&self.file).ok();
        match self.backing.get_or_init(register) {
            Some(backing) => reply.opened_passthrough(FileHandle(0), FopenFlags::empty(), backing),
            None => reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut data = vec![0; size as usize];
        match self.file.read_at(&mut data, offset) {
            Ok(length) => reply.data(&data[..length]),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let written = self.file.write_at(data, offset);
        match written.and_then(|length| u32::try_from(length).map_err(io::Error::other)) {
            Ok(length) => reply.written(length),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let time = *self
            .flush_time
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(time) = time {
            // The real disk would add its own time. It never loses power in a test.
            thread::sleep(time);
            return reply.ok();
        }

        match self.file.sync_data() {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::super::sandbox::Sandbox;
    use super::*;
    use crate::host::wait_until;

    #[test]
    fn a_flush_of_the_loop_device_waits_and_the_data_reaches_the_image() -> Result<()> {
        const FLUSH_TIME: Duration = Duration::from_millis(500);
        cias_host::needs_root!(Ok(()));
        let sandbox = Sandbox::create(&std::env::temp_dir())?;
        let image = tempfile::NamedTempFile::new()?;
        image.as_file().set_len(1 << 20)?;
        let disk = SlowDisk::mount(&sandbox, image.path())?;
        disk.set_flush_time(Some(FLUSH_TIME));

        let start = Instant::now();
        sandbox.shell(&format!(
            "loop=$(losetup --show --find {}); exec 9<$loop; losetup --detach $loop
            echo data | dd of=$loop conv=fsync",
            image.path().display()
        ))?;
        assert!(start.elapsed() >= FLUSH_TIME);
        assert!(std::fs::read(image.path())?.starts_with(b"data\n\0"));

        assert!(disk.is_in_use());
        drop(sandbox);
        wait_until("the end of the slow disk", || !disk.is_in_use())
    }
}
