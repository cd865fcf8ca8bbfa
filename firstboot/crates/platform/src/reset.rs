//! Resets a node whose mounts may hold stale writes.

use anyhow::Result;
use cias_host::logging;
use cias_host::runner::Command;
use cias_host::system::System;

use crate::cluster;

/// Reboots without a shutdown, and flushes nothing but the log.
pub fn without_sync(system: &System) -> Result<()> {
    cluster::of(&system.root).leave_before_reset(&system.root);
    logging::sync();
    system
        .runner
        .run(&Command::new("reboot").args(["-f", "-n"]))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{self, Stdio};

    use cias_host::testing::cluster::put;

    use super::*;
    use crate::cluster::liveness::testing::quorate_member;
    use crate::programs::Fake;

    #[test]
    fn a_reset_waits_for_corosync_to_leave_but_not_for_ever() {
        let leaves_slowly = "sub { sleep 1; unlink qq($ARGV[0]/$$/cmdline) }";
        // Perl defers a signal that arrives just before a system call until that call returns.
        let wait_for_eof = "1 until select(my $stdin = chr 1, undef, undef, 0.1) > 0";
        for (on_quit, has_left) in [(leaves_slowly, true), ("'IGNORE'", false)] {
            let tree = quorate_member();
            let root = tree.root();
            let script = format!("$SIG{{QUIT}} = {on_quit}; $| = 1; print 1; {wait_for_eof}");
            let mut corosync = process::Command::new("perl")
                .args(["-e", &script])
                .arg(root.path("/proc"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut ready = corosync.stdout.take().unwrap();
            ready.read_exact(&mut [0]).unwrap();
            let cmdline = root.path(&format!("/proc/{}/cmdline", corosync.id()));
            put(&cmdline, "corosync\0-f\0");

            let fake = Fake::default().does("reboot", move || {
                assert_eq!(!cmdline.exists(), has_left);
            });
            without_sync(&fake.on(tree.root())).unwrap();

            assert_eq!(fake.lines(), ["reboot -f -n"]);
            corosync.wait().unwrap();
        }
    }
}
