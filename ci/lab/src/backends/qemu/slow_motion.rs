//! Servers whose clocks run slower than real time.
//!
//! Under emulation the timers of one idle node take more than half a processor, and the election
//! daemon's timeouts are a few seconds. Three nodes on two processors then starve, and rightly lose
//! their votes. With slow clocks the nodes keep their timeouts, and get more work done within each.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use crate::wait;

/// The library that slows the clocks of QEMU, and with them those of its guest.
const FAKETIME_LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// How long a node's second is on a quick machine. With 1.5 s, three nodes and their guests take
/// nearly all of two processors, and a takeover has none to spare.
const BASE_SECOND: Duration = Duration::from_secs(2);

/// How much slower than real time a server's clocks run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlowMotion {
    /// The real length of one second on the server.
    second: Duration,
}

impl SlowMotion {
    /// The rate that this host needs, so that every host seems equally quick to its nodes.
    pub(crate) fn for_this_host() -> Self {
        Self {
            second: wait::scaled(BASE_SECOND),
        }
    }

    /// The rate for a node with `MooseFS` above a ZFS root, whose timers take even more.
    pub(crate) fn for_zfs_root() -> Self {
        Self {
            second: wait::scaled(BASE_SECOND * 2),
        }
    }

    /// The prefix of QEMU's command line.
    pub(crate) fn command_prefix(self) -> Result<[String; 3]> {
        if !Path::new(FAKETIME_LIBRARY).exists() {
            return Err(ErrorClass::MissingTool.error(format!(
                "found no {FAKETIME_LIBRARY}: `ci/setup` installs it"
            )));
        }
        let rate = self.second.as_secs_f64().recip();
        Ok([
            "env".to_owned(),
            format!("LD_PRELOAD={FAKETIME_LIBRARY}"),
            format!("FAKETIME=+0 x{rate:.4}"),
        ])
    }
}

/// Removes the shared memory that the library leaves when the QEMU with this process id is killed.
pub(crate) fn clean_up(qemu: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        // A server that ran at normal speed has no such files.
        let _ = std::fs::remove_file(format!("/dev/shm/{name}_{qemu}"));
    }
}
