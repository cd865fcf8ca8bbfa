//! Finds and ends the daemons of the cluster stack by name, since their init scripts give up on one
//! that hangs.

use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long a daemon may take to exit after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

fn find_by_program(root: &Sysroot, programs: &[&str]) -> Vec<Pid> {
    root.find_processes(|args| {
        args[0]
            .rsplit('/')
            .next()
            .is_some_and(|program| programs.contains(&program))
    })
}

pub(super) fn is_running(root: &Sysroot, program: &str) -> bool {
    !find_by_program(root, &[program]).is_empty()
}

/// Ends all processes of these programs, even those that hang.
pub(super) fn terminate(system: &System, programs: &[&str]) -> Result<()> {
    let running = || find_by_program(&system.root, programs);
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        for process in running() {
            // The process may have exited just now.
            let _ = kill(process, signal);
        }
        Wait::fast(system.runner, EXIT_TIMEOUT).until(|| Ok(running().is_empty()))?;
    }

    ensure!(
        running().is_empty(),
        "{} does not end: restart this machine",
        programs[0]
    );
    Ok(())
}
