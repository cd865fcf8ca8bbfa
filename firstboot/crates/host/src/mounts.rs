//! What is mounted, and whether it responds.

use std::time::Duration;

use super::runner::Command;
use super::system::{Sysroot, System};

/// A line of `/proc/mounts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The device or server.
    pub source: String,
    pub point: String,
    /// The file system type.
    pub fs_type: String,
    /// Also true after the kernel has remounted it because of disk errors.
    pub is_read_only: bool,
    pub options: Vec<String>,
}

/// All mounts. Of two at the same mount point, the later one hides the other.
pub fn all(root: &Sysroot) -> Vec<Mount> {
    let parse = |line: &str| {
        let mut fields = line.split(' ').map(str::to_owned);
        let source = fields.next()?;
        let point = fields.next()?;
        let fs_type = fields.next()?;
        let options: Vec<String> = fields
            .next()
            .unwrap_or_default()
            .split(',')
            .map(str::to_owned)
            .collect();
        // After errors, current kernels keep `rw` and add one of the other two.
        let is_read_only = options
            .iter()
            .any(|option| ["ro", "emergency_ro", "shutdown"].contains(&option.as_str()));
        Some(Mount {
            source,
            point,
            fs_type,
            is_read_only,
            options,
        })
    };

    root.read_trimmed("/proc/mounts")
        .unwrap_or_default()
        .lines()
        .filter_map(parse)
        .collect()
}

/// Whether the file system at `point` responds within `timeout`. A child process asks, because a
/// process that hangs there cannot exit.
pub fn is_responsive(system: &System, point: &str, timeout: Duration) -> bool {
    let stat = Command::new("stat")
        .arg("-f")
        .arg(system.root.path(point).display().to_string());
    system
        .runner
        .run(&stat.timeout(timeout).kill_grace(Duration::from_millis(100)))
        .is_ok()
}
