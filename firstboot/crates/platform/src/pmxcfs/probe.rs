//! Finds out whether pmxcfs answers, without touching a synthetic file.

use std::time::Duration;

use cias_host::runner::Command;
use cias_host::system::System;

use super::{LOCAL_NODE_LINK, MOUNT_POINT, is_mounted};

/// Whether pmxcfs is mounted, and answers within `timeout`.
pub fn is_responsive(system: &System, timeout: Duration) -> bool {
    // A child process asks, because one that hangs there cannot exit. `statfs` is never cached, and
    // the link needs a lookup, which can hang by itself. Its target may be missing, so any exit code will do.
    let paths =
        [MOUNT_POINT, LOCAL_NODE_LINK].map(|path| system.root.path(path).display().to_string());
    let stat = Command::new("stat")
        .arg("-f")
        .args(paths)
        .timeout(timeout)
        .kill_grace(Duration::from_millis(100));
    system.runner.output(&stat).is_ok() && is_mounted(&system.root)
}
