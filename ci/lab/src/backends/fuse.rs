//! Frees a container that hangs on its own FUSE mount after it was killed.
//!
//! One thread of `mfsmount` looks at its own mount point. If the thread that should answer is
//! killed at that moment, the first one waits for ever, and the container never ends.

use anyhow::{Context, Result};
use cias_host::runner::{Command, HostRunner, Runner};
use nix::unistd::Pid;

/// A container that hangs keeps all its mounts. If one is gone, the container is only slow to end.
const ABORT_SCRIPT: &str = "mount -t fusectl fusectl /sys/fs/fuse/connections
    for number; do [ -d /sys/fs/fuse/connections/$number ] || exit 0; done
    for number; do echo 1 >/sys/fs/fuse/connections/$number/abort; done";

/// The kernel's numbers of the FUSE mounts that a process sees.
pub(crate) struct FuseConnections(Vec<String>);

impl FuseConnections {
    /// `process` must see only its container's mounts. There are none if it has ended.
    pub(crate) fn of(process: Pid) -> Self {
        let mountinfo = std::fs::read_to_string(format!("/proc/{process}/mountinfo"));
        Self::parse(&mountinfo.unwrap_or_default())
    }

    /// A connection has the minor number of its mount's device, which is the third field.
    fn parse(mountinfo: &str) -> Self {
        let numbers = mountinfo
            .lines()
            .filter(|line| line.contains(" - fuse"))
            .filter_map(|line| line.split(' ').nth(2)?.strip_prefix("0:"));
        Self(numbers.map(str::to_owned).collect())
    }

    /// Fails all requests on these mounts. Call it only while the container still exists, because
    /// the kernel reuses the numbers afterwards.
    pub(crate) fn abort(&self) -> Result<()> {
        let command = Command::new("unshare")
            .args(["--mount", "sh", "-ec", ABORT_SCRIPT, "sh"])
            .args(self.0.iter().map(String::as_str));
        HostRunner::unrestricted()
            .run(&command)
            .context("aborting the FUSE mounts of a container")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fuse_mounts_have_a_connection() {
        let mountinfo = "175 90 7:3 / / rw,relatime - ext3 /dev/loop3 rw\n\
            52 175 0:41 / /run rw,relatime - tmpfs tmpfs rw,mode=755\n\
            53 175 0:44 / /etc/pve rw,nosuid,nodev - fuse /dev/fuse rw,user_id=0\n\
            88 175 0:82 / /mnt/mfs rw,nosuid - fuse mfs\\043cias-pve-master:9421 rw\n";

        assert_eq!(FuseConnections::parse(mountinfo).0, ["44", "82"]);
    }
}
