//! What is mounted, and whether it answers.

use std::time::Duration;

use super::runner::Command;
use super::system::{Sysroot, System};

/// A line of `/proc/mounts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The device or server.
    pub source: String,
    /// Where it is mounted.
    pub point: String,
    /// The type of its file system.
    pub kind: String,
    /// It takes no writes, as after errors on its disk.
    pub is_read_only: bool,
    /// Its options, as the kernel lists them.
    pub options: Vec<String>,
}

/// All mounts. Of two at one point the later one hides the other.
pub fn all(root: &Sysroot) -> Vec<Mount> {
    let mount = |line: &str| {
        let mut words = line.split(' ').map(str::to_owned);
        let source = words.next()?;
        let point = words.next()?;
        let kind = words.next()?;
        let options: Vec<String> = words
            .next()
            .unwrap_or_default()
            .split(',')
            .map(str::to_owned)
            .collect();
        let is_read_only = options.iter().any(|option| option == "ro");
        Some(Mount {
            source,
            point,
            kind,
            is_read_only,
            options,
        })
    };
    root.attribute("/proc/mounts")
        .unwrap_or_default()
        .lines()
        .filter_map(mount)
        .collect()
}

/// Does the file system at `point` answer within `limit`? Another process asks, as one that waits there cannot end.
pub fn answers(system: &System, point: &str, limit: Duration) -> bool {
    let stat = Command::new("stat")
        .arg("-f")
        .arg(system.root.path(point).display().to_string());
    system
        .runner
        .run(&stat.limit(limit).grace(Duration::from_millis(100)))
        .is_ok()
}
