//! The file systems of a server, which lose their unsynced writes when it ends.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::sys::stat::major;
use nix::unistd::{Pid, syncfs};

const LOOP_MAJOR: u64 = 7;

/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`, on the standard input.
const SHUT_DOWN_SCRIPT: &str = r#"ioctl(STDIN, 0x8004587D, $flags = pack "I", 2) or die "$!\n""#;

/// Keeps the file systems of one boot mounted, even after the server's last process has ended.
/// Otherwise the kernel would unmount them, and so write everything to the disks.
pub(super) struct FileSystems {
    root: File,
    _mount_namespace: File,
    /// The device numbers of the server's disks.
    disks: BTreeSet<u64>,
}

impl FileSystems {
    pub(super) fn of(init: Pid) -> Result<Self> {
        let mut disks = BTreeSet::new();
        for name in ["xvda", "xvdb"] {
            let device = fs::metadata(format!("/proc/{init}/root/dev/{name}"))?.rdev();
            ensure!(major(device) == LOOP_MAJOR, "{name} is no loop device");
            disks.insert(device);
        }

        Ok(Self {
            root: File::open(format!("/proc/{init}/root"))?,
            _mount_namespace: File::open(format!("/proc/{init}/ns/mnt"))?,
            disks,
        })
    }

    /// The host's path of a file on the server.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        let lab = std::process::id();
        format!("/proc/{lab}/fd/{}{path}", self.root.as_raw_fd()).into()
    }

    /// A directory on each of the server's mounted disks, and never one on any other device.
    fn open_each(&self) -> Result<Vec<File>> {
        let mut paths = vec![self.path("/")];
        if let Ok(entries) = fs::read_dir(self.path("/data")) {
            let directories = entries
                .flatten()
                .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            paths.extend(directories.map(|entry| entry.path()));
        }

        let mut remaining = self.disks.clone();
        let mut opened = Vec::new();
        for path in paths {
            let directory = File::open(path)?;
            let is_new_disk = remaining.remove(&directory.metadata()?.dev());
            if is_new_disk {
                opened.push(directory);
            }
        }
        Ok(opened)
    }

    pub(super) fn sync(&self) -> Result<()> {
        for directory in self.open_each()? {
            syncfs(directory).context("syncing a server's disk")?;
        }
        Ok(())
    }

    /// Discards all that has not reached the disks. Every later access gets an I/O error.
    pub(super) fn drop_unsynced(self) -> Result<()> {
        for directory in self.open_each()? {
            let status = Command::new("perl")
                .args(["-e", SHUT_DOWN_SCRIPT])
                .stdin(directory)
                .status()
                .context("starting perl")?;
            ensure!(status.success(), "a file system did not shut down");
        }
        Ok(())
    }
}
