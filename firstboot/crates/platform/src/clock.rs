//! The time daemon, and what must follow when the system clock has been set.

use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

use crate::Platform;
use crate::init::{self, ServiceAction};

/// The daemon that takes the time from time servers. Both know the lines `server` and `pool`.
pub struct TimeDaemon {
    /// The name of its service and of its package.
    pub service: &'static str,
    pub program: &'static str,
    pub conf: &'static str,
    /// Whether a comment may follow a setting on the same line.
    pub allows_trailing_comments: bool,
}

/// The time daemon of the machine at `root`.
pub fn time_daemon(root: &Sysroot) -> TimeDaemon {
    match Platform::of(root) {
        Platform::Pve3 => TimeDaemon {
            service: "ntp",
            program: "ntpd",
            conf: "/etc/ntp.conf",
            allows_trailing_comments: true,
        },
        Platform::Pve9 => TimeDaemon {
            service: "chrony",
            program: "chronyd",
            conf: "/etc/chrony/chrony.conf",
            allows_trailing_comments: false,
        },
    }
}

/// Whether the machine at `root` has `hwclock`, which Debian 13 has moved to an optional package.
pub fn has_hwclock(root: &Sysroot) -> bool {
    match Platform::of(root) {
        Platform::Pve3 => true,
        Platform::Pve9 => root.exists("/usr/sbin/hwclock"),
    }
}

/// Copies the time to the hardware clock, and restarts the time daemon. After a jump of the time,
/// ntpd exits, and chronyd corrects what remains only slowly.
pub fn persist_clock(system: &System) {
    let hwclock = Command::new("hwclock").args(["--systohc", "--utc"]);
    if !has_hwclock(&system.root) {
        log::warn!(
            "agent: the hardware clock keeps its old time until chrony reaches a time server: \
             `hwclock --systohc --utc` of the package util-linux-extra sets it at once"
        );
    } else if let Err(error) = system.runner.run(&hwclock) {
        log::warn!("agent: {error:#}");
    }

    let service = time_daemon(&system.root).service;
    if init::is_installed(&system.root, service) {
        match init::control(system, service, ServiceAction::Restart) {
            Ok(None) => {}
            Ok(Some(stderr)) => log::warn!("agent: {service} was not restarted: {stderr}"),
            Err(error) => log::warn!("agent: {error:#}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::{Fake, Pve9Fake};
    use crate::testing::mark_as_pve9;

    #[test]
    fn the_hardware_clock_and_ntp_follow() {
        for (text, wanted) in [
            ("", vec!["hwclock --systohc --utc"]),
            (
                "/etc/init.d/ntp = x\n",
                vec!["hwclock --systohc --utc", "invoke-rc.d ntp restart"],
            ),
        ] {
            let tree = Tree::from_text(text);
            let fake = Fake::default();
            persist_clock(&fake.on(tree.root()));
            assert_eq!(fake.lines(), wanted);
        }
    }

    #[test]
    fn pve9_may_lack_hwclock() {
        for (text, wanted) in [
            ("", vec![]),
            ("/usr/sbin/hwclock = x\n", vec!["hwclock --systohc --utc"]),
        ] {
            let tree = Tree::from_text(text);
            mark_as_pve9(&tree.root());
            let fake = Pve9Fake::default();
            persist_clock(&fake.on(tree.root()));
            assert_eq!(fake.lines(), wanted);
        }
    }
}
