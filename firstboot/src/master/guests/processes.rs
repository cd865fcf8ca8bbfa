//! The virtual machines that run on this node, found without `qm` and `/etc/pve`, which may hang.

use std::collections::BTreeMap;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::files;
use crate::host::system::Sysroot;

const FOLDER: &str = "/var/run/qemu-server";

/// The process of each one. QEMU holds a lock on its file; the number in it may be another process's by now.
pub fn running(root: &Sysroot) -> BTreeMap<u32, Pid> {
    let process = |name: &String| {
        Some((
            name.strip_suffix(".pid")?.parse().ok()?,
            files::holder(&root.path(&format!("{FOLDER}/{name}")))?,
        ))
    };
    root.names(FOLDER).iter().filter_map(process).collect()
}

/// Sends a signal to a guest's process, which may have ended just now.
pub fn signal(process: Pid, signal: Signal) {
    let _ = kill(process, signal);
}
