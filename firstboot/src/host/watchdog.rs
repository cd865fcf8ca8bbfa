//! The kernel's watchdog, which restarts the machine unless it is fed. This is the one module with `unsafe`: only
//! an ioctl sets its term.
#![expect(unsafe_code, reason = "no library wraps WDIOC_SETTIMEOUT")]
#![expect(clippy::disallowed_methods, reason = "a device, of which a power cut leaves nothing")]

use std::ffi::c_int;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::files;
use super::runner::{Command, Runner};
use super::system::Sysroot;

const DEVICE: &str = "/dev/watchdog";

/// What kernels since 4.5 say of it.
const SYSFS: &str = "/sys/class/watchdog/watchdog0";

/// After how many seconds a kernel that has panicked restarts the machine; with 0 it hangs.
const PANIC: &str = "/proc/sys/kernel/panic";

mod ioctl {
    nix::ioctl_readwrite!(set_timeout, b'W', 6, std::ffi::c_int);
}

/// What the machine has, found without opening the device, which would arm it.
pub fn name(root: &Sysroot) -> Option<String> {
    let driver = || {
        ["softdog", "iTCO_wdt", "hpwdt", "ipmi_watchdog"]
            .into_iter()
            .find(|name| root.has(&format!("/sys/module/{name}")))
    };
    root.has(DEVICE).then(|| {
        root.attribute(&format!("{SYSFS}/identity")).unwrap_or_else(|| driver().unwrap_or(DEVICE).to_owned())
    })
}

/// Loads the kernel's own watchdog on a machine that has none in its hardware.
pub fn provide(root: &Sysroot, runner: &dyn Runner) {
    if root.is_machine() && !root.has(DEVICE) {
        // Without it `Watchdog::arm` fails, and says so.
        let _ = runner.output(&Command::new("modprobe").args(["-q", "softdog"]));
    }
}

/// An armed watchdog. It stays armed when this is dropped, or the process dies.
pub struct Watchdog(File);

impl Watchdog {
    /// Arms it with this term. One that keeps a longer term is disarmed again.
    pub fn arm(root: &Sysroot, term: Duration) -> Result<Self> {
        let wanted = c_int::try_from(term.as_secs())?;
        if root.attribute(PANIC).is_some_and(|seconds| seconds == "0") {
            files::tell_kernel(&root.path(PANIC), "10\n")?;
        }
        let file = File::options()
            .write(true)
            .open(root.path(DEVICE))
            .with_context(|| format!("opening {DEVICE}"))?;
        let mut seconds = wanted;
        // SAFETY: the file is open, and the kernel reads and writes one int, which outlives the call.
        let is_set = unsafe { ioctl::set_timeout(file.as_raw_fd(), &raw mut seconds) }.is_ok();
        let fixed = || root.attribute(&format!("{SYSFS}/timeout"))?.parse().ok();
        if is_set.then_some(seconds).or_else(fixed) != Some(wanted) {
            Self(file).disarm()?;
            bail!("{DEVICE} does not take a term of {wanted} s");
        }
        Ok(Self(file))
    }

    /// Has its term begin anew.
    pub fn feed(&mut self) -> Result<()> {
        self.0.write_all(b".").context("feeding the watchdog")
    }

    /// Switches it off.
    pub fn disarm(mut self) -> Result<()> {
        self.0.write_all(b"V").context("disarming the watchdog")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn one_with_another_term_is_switched_off_again() {
        for (term, is_armed, written) in [(10, true, "."), (60, false, "V")] {
            let tree = Tree::from_text(&format!("{DEVICE} = x\n{SYSFS}/timeout = {term}\n{PANIC} = 0\n"));
            let fed = Watchdog::arm(&tree.root(), Duration::from_secs(10)).and_then(|mut armed| armed.feed());
            assert_eq!(fed.is_ok(), is_armed, "{fed:?}");
            assert_eq!([DEVICE, PANIC].map(|file| tree.root().attribute(file).unwrap()), [written, "10"]);
        }
    }
}
