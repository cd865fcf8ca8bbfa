//! What must follow when the system clock has been set.

use cias_host::runner::Command;
use cias_host::system::System;

use crate::init::{self, ServiceAction};

/// Copies the time to the hardware clock and restarts ntp, which exits when the time has jumped.
pub fn persist_clock(system: &System) {
    let hwclock = Command::new("hwclock").args(["--systohc", "--utc"]);
    if let Err(error) = system.runner.run(&hwclock) {
        log::warn!("agent: {error:#}");
    }

    if init::is_installed(&system.root, "ntp") {
        match init::control(system, "ntp", ServiceAction::Restart) {
            Ok(None) => {}
            Ok(Some(stderr)) => log::warn!("agent: ntp was not restarted: {stderr}"),
            Err(error) => log::warn!("agent: {error:#}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::Fake;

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
}
