//! Pseudo-terminals that no other test's program inherits.

use nix::fcntl::{self, OFlag};
use nix::pty::{OpenptyResult, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::stat::Mode;

/// Like `openpty`, whose descriptors would stay open in every daemon that another test starts, so
/// that the terminal never hangs up.
pub fn open_pty() -> OpenptyResult {
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    let master = posix_openpt(flags).unwrap();
    grantpt(&master).unwrap();
    unlockpt(&master).unwrap();
    let name = ptsname_r(&master).unwrap();
    OpenptyResult {
        master: master.into(),
        slave: fcntl::open(name.as_str(), flags, Mode::empty()).unwrap(),
    }
}
