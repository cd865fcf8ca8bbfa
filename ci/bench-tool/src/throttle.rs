//! Limits the write speed of a block device with the kernel's I/O controller.
//!
//! In cgroup v1, limits at the root apply to all writers, including the kernel's own threads.
//! Version 2 charges cached writes to the cgroup that made them, so this process moves into a
//! cgroup of its own for as long as the limit holds.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;

use crate::loops::LoopDevice;

/// A write limit, which is lifted on drop.
#[derive(Debug)]
pub struct WriteThrottle {
    control_file: PathBuf,
    /// The line to write to `control_file` to lift the limit.
    reset_line: Option<String>,
    /// Version 2: our own cgroup and the one that this process came from.
    cgroups: Option<(PathBuf, PathBuf)>,
}

/// The I/O controller of this machine, with its mount point.
#[derive(Debug, PartialEq)]
enum IoController {
    /// cgroup v1.
    Blkio(PathBuf),
    /// cgroup v2.
    Unified(PathBuf),
}

impl WriteThrottle {
    /// Limits `disk` to `rate` bytes per second.
    pub fn new(disk: &LoopDevice, rate: u64) -> Result<Self> {
        let mounts = fs::read_to_string("/proc/mounts").context("reading /proc/mounts")?;
        let missing_controller = || {
            ErrorClass::MissingTool.error(
                "the kernel has no I/O controller that limits writes (cgroup v1 `blkio.throttle` or v2 `io`); use a \
                 kernel with CONFIG_BLK_DEV_THROTTLING",
            )
        };

        let number = disk.device_number()?;
        let controller = find_controller(&mounts, |mount_point| {
            fs::read_to_string(mount_point.join("cgroup.controllers")).unwrap_or_default()
        });
        let mut throttle = match controller.ok_or_else(missing_controller)? {
            IoController::Blkio(mount_point) => Self {
                control_file: mount_point.join("blkio.throttle.write_bps_device"),
                reset_line: None,
                cgroups: None,
            },
            IoController::Unified(mount_point) => Self::enter_own_cgroup(&mount_point)?,
        };
        if !throttle.control_file.exists() {
            return Err(missing_controller());
        }

        let (set, reset) = match throttle.cgroups {
            None => (format!("{number} {rate}"), format!("{number} 0")),
            Some(_) => (
                format!("{number} wbps={rate}"),
                format!("{number} wbps=max"),
            ),
        };
        // Recorded before the limit is set, so that the limit is lifted in the end.
        throttle.reset_line = Some(reset);
        write_control_file(&throttle.control_file, &set)?;
        Ok(throttle)
    }

    fn enter_own_cgroup(mount_point: &Path) -> Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").context("reading /proc/self/cgroup")?;
        let own = own
            .lines()
            .find_map(|line| line.strip_prefix("0::/"))
            .context("finding our own cgroup")?;

        // Directly below the root: any other cgroup that delegates a controller must not have
        // processes.
        write_control_file(&mount_point.join("cgroup.subtree_control"), "+io")?;
        let cgroup = mount_point.join(format!("cias-bench-{}", std::process::id()));
        fs::create_dir(&cgroup).with_context(|| format!("making {}", cgroup.display()))?;
        let throttle = Self {
            control_file: cgroup.join("io.max"),
            reset_line: None,
            cgroups: Some((cgroup.clone(), mount_point.join(own))),
        };
        write_control_file(
            &cgroup.join("cgroup.procs"),
            &std::process::id().to_string(),
        )?;
        Ok(throttle)
    }
}

impl Drop for WriteThrottle {
    fn drop(&mut self) {
        // Errors are ignored: the limit ends with its device at the latest.
        if let Some(line) = &self.reset_line {
            let _ = write_control_file(&self.control_file, line);
        }
        if let Some((cgroup, previous)) = &self.cgroups {
            let _ = write_control_file(
                &previous.join("cgroup.procs"),
                &std::process::id().to_string(),
            );
            let _ = fs::remove_dir(cgroup);
        }
    }
}

/// Control files take one line per write, and cannot be replaced by a rename.
fn write_control_file(path: &Path, line: &str) -> Result<()> {
    fs::write(path, line).with_context(|| format!("writing {line:?} to {}", path.display()))
}

/// Finds the controller in the text of `/proc/mounts`. `controllers_of` lists those of a v2 mount.
fn find_controller(mounts: &str, controllers_of: impl Fn(&Path) -> String) -> Option<IoController> {
    mounts.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let mount_point = Path::new(fields.next()?);
        let kind = fields.next()?;
        let options = fields.next()?;
        match kind {
            "cgroup" if options.split(',').any(|option| option == "blkio") => {
                Some(IoController::Blkio(mount_point.to_owned()))
            }
            "cgroup2"
                if controllers_of(mount_point)
                    .split_ascii_whitespace()
                    .any(|offered| offered == "io") =>
            {
                Some(IoController::Unified(mount_point.to_owned()))
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_io_controller_is_found_in_either_version() {
        let old = "tmpfs /sys/fs/cgroup tmpfs rw 0 0\n\
                   cgroup /sys/fs/cgroup/cpu cgroup rw,relatime,cpu 0 0\n\
                   cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        let blkio = format!("{old}cgroup /sys/fs/cgroup/blkio cgroup rw,relatime,blkio 0 0\n");
        let new = "cgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n";
        let found = |mounts: &str, offered: &str| find_controller(mounts, |_| offered.to_owned());
        assert_eq!(found(old, "hugetlb"), None);
        assert_eq!(
            found(&blkio, "hugetlb"),
            Some(IoController::Blkio("/sys/fs/cgroup/blkio".into()))
        );
        assert_eq!(found(new, "cpu memory"), None);
        assert_eq!(
            found(new, "cpu io memory\n"),
            Some(IoController::Unified("/sys/fs/cgroup".into()))
        );
    }
}
