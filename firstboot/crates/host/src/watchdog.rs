//! The kernel's watchdog, which resets the machine unless it is fed.
#![expect(
    clippy::disallowed_methods,
    reason = "a device, not a file that must survive a power cut"
)]

mod driver;

use std::ffi::c_int;
use std::fs::File;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};

pub use self::driver::load_driver;
use super::system::Sysroot;
use super::{files, syscalls};

const WATCHDOG_DEVICE: &str = "/dev/watchdog";

/// The watchdog's attributes, on kernels since 4.5.
const WATCHDOG_SYSFS_DIR: &str = "/sys/class/watchdog/watchdog0";

/// How many seconds after a panic the kernel reboots; with 0 it hangs.
const PANIC_TIMEOUT_SYSCTL: &str = "/proc/sys/kernel/panic";

/// How many seconds before its timeout an HP server's watchdog raises an NMI, on which `hpwdt`
/// panics. The driver in kernel 2.6.32 neither reports this nor lets it be switched off.
const ILO_PRETIMEOUT: c_int = 9;

/// The longest pretimeout that is added to the timeout. The Master's wait for an unreachable node
/// has no room for more.
const MAX_PRETIMEOUT: c_int = ILO_PRETIMEOUT;

/// The name of the machine's watchdog, found without opening the device, which would arm it.
pub fn device_name(root: &Sysroot) -> Option<String> {
    if !root.exists(WATCHDOG_DEVICE) {
        return None;
    }

    let driver = || {
        ["softdog", "iTCO_wdt", "hpwdt", "ipmi_watchdog"]
            .into_iter()
            .find(|name| root.exists(&format!("/sys/module/{name}")))
    };
    let identity = root.read_trimmed(&format!("{WATCHDOG_SYSFS_DIR}/identity"));
    Some(identity.unwrap_or_else(|| driver().unwrap_or(WATCHDOG_DEVICE).to_owned()))
}

/// An armed watchdog. It stays armed when this is dropped, or the process dies.
pub struct Watchdog(File);

impl Watchdog {
    /// Arms the watchdog to stop the machine `deadline` after it was last fed. A watchdog that
    /// cannot do that is disarmed again.
    pub fn arm(root: &Sysroot, deadline: Duration) -> Result<Self> {
        let deadline = c_int::try_from(deadline.as_secs())?;
        if root
            .read_trimmed(PANIC_TIMEOUT_SYSCTL)
            .is_some_and(|seconds| seconds == "0")
        {
            files::write_kernel_file(&root.path(PANIC_TIMEOUT_SYSCTL), "10\n")?;
        }

        let file = File::options()
            .write(true)
            .open(root.path(WATCHDOG_DEVICE))
            .with_context(|| format!("opening {WATCHDOG_DEVICE}"))?;
        let watchdog = Self(file);

        let pretimeout = watchdog.pretimeout(root);
        if pretimeout > MAX_PRETIMEOUT {
            watchdog.disarm()?;
            bail!(
                "{WATCHDOG_DEVICE} has a pretimeout of {pretimeout} s, wanted at most {MAX_PRETIMEOUT} s: shorten it, or set guests.watchdog = \"softdog\""
            );
        }

        let timeout = deadline + pretimeout;
        if watchdog.set_timeout(root, timeout) != Some(timeout) {
            watchdog.disarm()?;
            bail!("{WATCHDOG_DEVICE} does not take a timeout of {timeout} s");
        }
        Ok(watchdog)
    }

    /// Asks for this timeout, and returns the one that the driver accepted.
    fn set_timeout(&self, root: &Sysroot, seconds: c_int) -> Option<c_int> {
        syscalls::set_watchdog_timeout(&self.0, seconds)
            .ok()
            .or_else(|| sysfs_seconds(root, "timeout"))
    }

    /// How many seconds before its timeout the watchdog panics the kernel.
    fn pretimeout(&self, root: &Sysroot) -> c_int {
        if let Ok(seconds) = syscalls::watchdog_pretimeout(&self.0) {
            return seconds;
        }
        let unreported = if self.identity(root).contains("iLO") {
            ILO_PRETIMEOUT
        } else {
            0
        };
        sysfs_seconds(root, "pretimeout").unwrap_or(unreported)
    }

    fn identity(&self, root: &Sysroot) -> String {
        let identity = syscalls::watchdog_identity(&self.0).ok();
        identity
            .or_else(|| root.read_trimmed(&format!("{WATCHDOG_SYSFS_DIR}/identity")))
            .unwrap_or_default()
    }

    /// Restarts the timeout.
    pub fn feed(&mut self) -> Result<()> {
        self.0.write_all(b".").context("feeding the watchdog")
    }

    pub fn disarm(mut self) -> Result<()> {
        self.0.write_all(b"V").context("disarming the watchdog")
    }
}

fn sysfs_seconds(root: &Sysroot, attribute: &str) -> Option<c_int> {
    root.read_trimmed(&format!("{WATCHDOG_SYSFS_DIR}/{attribute}"))?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    #[test]
    fn a_watchdog_with_another_timeout_is_disarmed_again() {
        for (timeout, is_armed, written) in [(10, true, "."), (60, false, "V")] {
            let tree = Tree::from_text(&format!(
                "{WATCHDOG_DEVICE} = x\n{WATCHDOG_SYSFS_DIR}/timeout = {timeout}\n{PANIC_TIMEOUT_SYSCTL} = 0\n"
            ));
            let fed = Watchdog::arm(&tree.root(), Duration::from_secs(10))
                .and_then(|mut armed| armed.feed());
            assert_eq!(fed.is_ok(), is_armed, "{fed:?}");
            assert_eq!(
                [WATCHDOG_DEVICE, PANIC_TIMEOUT_SYSCTL]
                    .map(|file| tree.root().read_trimmed(file).unwrap()),
                [written, "10"]
            );
        }
    }

    #[test]
    fn a_watchdog_that_panics_before_its_timeout_gets_a_longer_one() {
        for (attribute, timeout, is_armed) in [
            ("identity = HP iLO2+ HW Watchdog Timer", 10, false),
            ("identity = HP iLO2+ HW Watchdog Timer", 19, true),
            ("identity = Software Watchdog", 19, false),
            ("pretimeout = 4", 14, true),
            ("pretimeout = 30", 40, false),
        ] {
            let tree = Tree::from_text(&format!(
                "{WATCHDOG_DEVICE} = x\n{WATCHDOG_SYSFS_DIR}/timeout = {timeout}\n{WATCHDOG_SYSFS_DIR}/{attribute}\n"
            ));
            let armed = Watchdog::arm(&tree.root(), Duration::from_secs(10));
            assert_eq!(armed.is_ok(), is_armed, "{attribute}, {timeout} s");
            assert_eq!(
                tree.root().read_trimmed(WATCHDOG_DEVICE).unwrap() == "V",
                !is_armed
            );
        }
    }
}
