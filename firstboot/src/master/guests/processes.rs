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

/// Was this QEMU started with its processors stopped? vzdump does that to back up a guest that is off. So does the
/// target of a migration, whose guest runs later.
pub fn was_started_paused(root: &Sysroot, process: Pid) -> bool {
    let line = root.attribute(&format!("/proc/{process}/cmdline")).unwrap_or_default();
    let has = |option: &str| line.split('\0').any(|word| word == option);
    has("-S") && !has("-incoming")
}

/// The files that a process has open below `/mnt`, where `MooseFS` and each NAS are mounted.
pub fn mounted_files(root: &Sysroot, process: Pid) -> Vec<String> {
    let directory = format!("/proc/{process}/fd");
    let target = |name: &String| std::fs::read_link(root.path(&format!("{directory}/{name}"))).ok();

    let names = root.names(&directory);
    let files = names.iter().filter_map(target).filter(|file| file.starts_with("/mnt"));
    files.map(|file| file.display().to_string()).collect()
}
