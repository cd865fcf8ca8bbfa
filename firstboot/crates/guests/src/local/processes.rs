//! The virtual machines that run on this node, found without `qm` and `/etc/pve`, which may hang.

use cias_host::system::Sysroot;
use cias_host::{proc_link, syscalls};
pub use cias_platform::guests::local::vm_processes as running;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Sends a signal to a guest's process. Errors are ignored, because the process may have exited
/// just now.
pub fn signal(process: Pid, signal: Signal) {
    let _ = kill(process, signal);

    // The kernel delivers SIGSTOP to one thread, and stops the others only once that thread has
    // taken it. A thread that waits for unreachable storage never does, and the guest's processors
    // would keep running.
    if signal == Signal::SIGSTOP {
        for thread in threads(process) {
            let _ = syscalls::signal_thread(process, thread, signal);
        }
    }
}

fn threads(process: Pid) -> Vec<Pid> {
    let entries = std::fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten()
        .flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .map(Pid::from_raw)
        .collect()
}

/// Was this QEMU started with its processors stopped? vzdump does that to back up a guest that is
/// off. So does the target of a migration, whose guest runs later.
pub(crate) fn was_started_paused(root: &Sysroot, process: Pid) -> bool {
    let command_line = root
        .read_trimmed(&format!("/proc/{process}/cmdline"))
        .unwrap_or_default();
    let has = |option: &str| command_line.split('\0').any(|argument| argument == option);
    has("-S") && !has("-incoming")
}

/// The files that a process has open below `/mnt`, where `MooseFS` and each NAS are mounted.
pub(crate) fn mounted_files(root: &Sysroot, process: Pid) -> Vec<String> {
    let directory = format!("/proc/{process}/fd");
    let target = |name: &String| proc_link::target(&root.path(&format!("{directory}/{name}")));

    let names = root.list_dir(&directory);
    let files = names
        .iter()
        .filter_map(target)
        .filter(|file| file.starts_with("/mnt"));
    files.map(|file| file.display().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cias_host::wait::Wait;

    use super::*;

    /// The main thread waits for a child that cannot open a FIFO. Only SIGKILL ends that wait, as
    /// with FUSE.
    const STUCK_PROCESS_SCRIPT: &str = "import os, sys, threading, time
threading.Thread(target=time.sleep, args=[600]).start()
os.mkfifo(sys.argv[1])
os.posix_spawn('/bin/true', ['true'], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, sys.argv[1], os.O_RDONLY, 0)])";

    fn state(process: Pid, thread: Pid) -> Option<char> {
        let status =
            std::fs::read_to_string(format!("/proc/{process}/task/{thread}/status")).ok()?;
        status.split_once("State:")?.1.trim_start().chars().next()
    }

    fn comes_true(condition: impl Fn() -> bool) -> bool {
        Wait::fast(
            &cias_platform::programs::quiet_runner(),
            Duration::from_secs(30),
        )
        .until(|| Ok(condition()))
        .unwrap()
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "the process must run beside the test"
    )]
    fn a_process_freezes_although_its_main_thread_waits_for_storage() {
        let directory = tempfile::tempdir().unwrap();
        let fifo = directory.path().join("fifo");
        let mut python = std::process::Command::new("setsid");
        python
            .args(["python3", "-c", STUCK_PROCESS_SCRIPT])
            .arg(&fifo);
        let mut child = python.spawn().unwrap();
        let process = Pid::from_raw(child.id().try_into().unwrap());

        let is_stuck = comes_true(|| fifo.exists() && state(process, process) == Some('D'));
        let is_stopped = |thread: &Pid| state(process, *thread) == Some('T');

        signal(process, Signal::SIGSTOP);
        let has_frozen = comes_true(|| threads(process).iter().any(is_stopped));
        signal(process, Signal::SIGCONT);
        let has_thawed = comes_true(|| !threads(process).iter().any(is_stopped));

        nix::sys::signal::killpg(process, Signal::SIGKILL).unwrap();
        child.wait().unwrap();
        assert_eq!((is_stuck, has_frozen, has_thawed), (true, true, true));
    }
}
