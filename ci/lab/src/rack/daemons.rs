//! The processes of CIAS and MooseFS on a server, as the host sees them.

use std::fs;

use anyhow::Result;
use cias_platform::Platform;
use nix::unistd::Pid;

use super::{Rack, RackServer};
use crate::backends::container::process_tree;
use crate::backends::wall_clock::WallClock;

/// Takes the slack out of the stand-in `coarse-timers`, and gives the running threads the kernel's
/// default again. A thread may end meanwhile.
const END_TIMER_SLACK: &str = "sed -i /timerslack_ns/d $(grep -lI timerslack_ns /usr/*bin/mfs*) && \
    for thread in $(pgrep -w ^mfs); do \
    echo 50000 >/proc/$thread/timerslack_ns || [ ! -e /proc/$thread ] || exit; done";

pub(crate) struct ProductProcess {
    pid: Pid,
    /// Such as `mfsmount` or `cias agent`.
    pub(crate) name: String,
}

impl ProductProcess {
    /// `None` for another program, and for a process that has ended.
    fn of(pid: Pid) -> Option<Self> {
        let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        let program = program.file_name()?.to_str()?;
        let name = if program == "cias-firstboot" {
            let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            format!("cias {}", line.split('\0').nth(1)?)
        } else if program.starts_with("mfs") {
            program.to_owned()
        } else {
            return None;
        };
        Some(Self { pid, name })
    }

    /// The peak of its resident memory so far, in KiB. `None` once it has ended.
    pub(crate) fn peak_memory_kib(&self) -> Option<u32> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let value = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))?;
        value.trim_end_matches("kB").trim().parse().ok()
    }
}

impl Rack<'_> {
    /// The image of 3.2 lets `MooseFS`'s timers fire late, for emulated nodes. That adds to each
    /// pause, and idle connections time out for lack of keepalives. A write that takes such a
    /// connection is repeated, and gives its chunk a new version.
    pub(crate) fn use_exact_timers(&self) -> Result<()> {
        if self.platform == Platform::Pve3 {
            for server in &self.servers {
                server.run(END_TIMER_SLACK)?;
            }
        }
        Ok(())
    }
}

impl RackServer<'_> {
    /// There are none while the server is off.
    pub(crate) fn product_processes(&self) -> Vec<ProductProcess> {
        let all = self.init_process().into_iter().flat_map(process_tree);
        all.filter_map(ProductProcess::of).collect()
    }

    /// Steps the wall clock of the running [`Self::product_processes`] to so many `hours` ahead of
    /// the host's. Other programs, later ones and the times of files keep the host's clock.
    pub(crate) fn set_clock_ahead(&self, hours: i8) -> Result<()> {
        let clock = WallClock::ahead_by(i32::from(hours) * 3600)?;
        for ProductProcess { pid, .. } in self.product_processes() {
            let result = clock.give_to(pid);
            // The process may have ended meanwhile, or become another program.
            if result.is_err() && ProductProcess::of(pid).is_some() {
                clock.give_to(pid)?;
            }
        }
        Ok(())
    }
}
