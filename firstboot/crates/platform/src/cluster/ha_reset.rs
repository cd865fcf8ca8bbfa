//! Whether the watchdog of ha-manager has ended this node's previous boot. `watchdog-mux` syncs the
//! journal before it lets that happen (docs/dev/facts-pve-9.md 7).

use anyhow::{Result, bail};
use cias_host::runner::Command;
use cias_host::system::System;

/// For messages: the command that shows what has led to a reset.
pub const LOG_ADVICE: &str = "`journalctl -b -1 -u corosync -u pve-cluster -u pve-ha-lrm`";

/// After one of these messages, nothing prevents the reset.
const FINAL_MESSAGES: [&str; 2] = ["disable watchdog updates", "with active connections"];

/// This may be the last message to reach the disk. Another one follows if the node recovers.
const WARNING_MESSAGE: &str = "watchdog is about to expire";

/// What `journalctl` says if the journal has no previous boot.
const NO_PREVIOUS_BOOT: [&str; 3] = [
    "No journal boot entry",
    "No such boot ID",
    "no persistent journal",
];

/// The line of the journal that announces the reset, if there was one.
pub fn find_in_previous_boot(system: &System) -> Result<Option<String>> {
    let command = Command::new("journalctl")
        .args(["--boot=-1", "--identifier", "watchdog-mux"])
        .args(["--no-pager", "--output", "short-iso", "--lines", "10"]);
    let output = system.runner.output(&command)?;
    if output.code != 0
        && !NO_PREVIOUS_BOOT
            .iter()
            .any(|text| output.stderr.contains(text))
    {
        bail!(
            "reading the journal of the previous boot: {}",
            command.failure(&output)
        );
    }
    Ok(announcement(&output.stdout).map(str::to_owned))
}

fn announcement(log: &str) -> Option<&str> {
    let is_final = |line: &&str| FINAL_MESSAGES.iter().any(|message| line.ends_with(message));
    let last_warning = log
        .lines()
        .next_back()
        .filter(|line| line.ends_with(WARNING_MESSAGE));
    log.lines().find(is_final).or(last_warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_cut_a_shutdown_and_a_recovery_are_no_reset() {
        for (log, is_reset) in [
            ("-- No entries --", false),
            ("added new client (PID 7) to watch", false),
            ("got terminate request\nclean exit", false),
            (
                "client watchdog is about to expire\nclient watchdog was updated before expiring",
                false,
            ),
            ("client (PID 7) watchdog is about to expire\n", true),
            ("client watchdog expired - disable watchdog updates", true),
            (
                "client did not stop watchdog - disable watchdog updates\ngot terminate request",
                true,
            ),
            ("exit watchdog-mux with active connections", true),
        ] {
            assert_eq!(announcement(log).is_some(), is_reset, "{log}");
        }
    }
}
