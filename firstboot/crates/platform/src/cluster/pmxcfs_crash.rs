//! Tells a pmxcfs that has died from one that was stopped, and starts it again.
//!
//! pmxcfs removes its pid file when it exits cleanly, so a file without a process is the sign of a
//! crash. On Proxmox VE 9, systemd removes that file too, and does the restart itself.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::{files, mounts};

use super::liveness::{self, NotLive};
use super::{daemon, processes, stack};

pub(super) const PID_FILE: &str = "/var/run/pve-cluster.pid";

/// Exists if the last pmxcfs that was seen ran as `pmxcfs -l`. Its database may have a history of
/// its own, which must not meet the cluster's.
pub(super) const LOCAL_MODE_MARKER: &str = "/run/cias/pmxcfs-ran-alone";

/// Records whether the running pmxcfs, if there is one, is in local mode. Call this regularly.
pub fn record_mode(root: &Sysroot) -> Result<()> {
    let pid = root.read_trimmed(PID_FILE).unwrap_or_default();
    let command_line = root
        .read_trimmed(&format!("/proc/{pid}/cmdline"))
        .unwrap_or_default();
    let mut words = command_line.split('\0');
    if !words.next().unwrap_or_default().ends_with("pmxcfs") {
        return Ok(());
    }

    let is_local = words.any(|option| option.starts_with('-') && option.contains('l'));
    files::set_marker(&root.path(LOCAL_MODE_MARKER), is_local)
}

/// Whether pmxcfs has died while it served the cluster. This does not touch `/etc/pve`.
pub fn has_died(root: &Sysroot) -> bool {
    !root.exists(LOCAL_MODE_MARKER) && has_left_pid_file(root)
}

/// Whether pmxcfs refuses writes although corosync runs. After one failed write to its database, as
/// on a full disk, it does that until it is restarted (docs/dev/facts-pve-9.md 6.2). On a read-only
/// disk it would not start again, so that does not count.
pub fn is_stuck(root: &Sysroot) -> bool {
    let is_disk_read_only = || {
        let mounts = mounts::all(root);
        mounts.iter().any(|it| it.point == "/" && it.is_read_only)
    };
    matches!(liveness::poll(root), Err(NotLive::Frozen(_)))
        && !daemon::has_exited(root)
        && !is_disk_read_only()
}

fn has_left_pid_file(root: &Sysroot) -> bool {
    root.exists(PID_FILE) && !processes::is_running(root, "pmxcfs")
}

/// Starts a pmxcfs that has died, with its present database. Does nothing if somebody else has
/// started it meanwhile.
pub fn restart(system: &System) -> Result<()> {
    if !has_left_pid_file(&system.root) {
        return Ok(());
    }

    // The init script would kill whichever process has the old number by now. The file itself
    // stays, so that a start that fails is tried again.
    files::write(&system.root.path(PID_FILE), "", 0o644)?;
    stack::unmount_dead_pmxcfs(system)?;
    // Unlike `start`, `restart` does not run `pvecm updatecerts`, which could write this node's
    // old list of root's keys over the cluster's.
    stack::restart_pmxcfs(system)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;

    use super::*;
    use crate::programs::Fake;

    #[test]
    fn only_a_pmxcfs_of_the_cluster_that_has_left_its_pid_file_has_died() {
        for (command_line, exits_cleanly, wanted) in [
            ("/usr/bin/pmxcfs\0", false, true),
            ("/usr/bin/pmxcfs\0", true, false),
            ("pmxcfs\0-l\0", false, false),
        ] {
            let tree = Tree::from_text(&format!("{PID_FILE} = 7\n/run/cias/\n"));
            let root = tree.root();
            put(&root.path("/proc/7/cmdline"), command_line);
            record_mode(&root).unwrap();
            assert!(!has_died(&root));

            files::remove_dir_all(&root.path("/proc/7")).unwrap();
            if exits_cleanly {
                files::remove(&root.path(PID_FILE)).unwrap();
            }
            record_mode(&root).unwrap();
            assert_eq!(has_died(&root), wanted, "{command_line}");
        }
    }

    #[test]
    fn a_pmxcfs_that_refuses_writes_is_stuck_if_corosync_runs_and_the_disk_is_writable() {
        let tree = liveness::testing::quorate_member();
        let root = tree.root();
        let corosync = root.path("/proc/9/cmdline");
        put(&corosync, "corosync\0");
        assert!(!is_stuck(&root));

        liveness::testing::freeze(&root);
        assert!(is_stuck(&root));

        put(&root.path("/proc/mounts"), "/dev/a / ext4 ro 0 0\n");
        assert!(!is_stuck(&root));

        put(&root.path("/proc/mounts"), "/dev/a / ext4 rw 0 0\n");
        files::remove(&corosync).unwrap();
        assert!(!is_stuck(&root));
    }

    #[test]
    fn a_failed_start_is_tried_again_until_an_operation_stops_pmxcfs() {
        let tree = Tree::from_text(&format!(
            "{PID_FILE} = 7\n/proc/mounts = /dev/fuse /etc/pve fuse rw 0 0\n"
        ));
        let root = tree.root();
        let fake = Fake::default();
        restart(&fake.on(tree.root())).unwrap_err();
        assert_eq!(
            fake.lines(),
            [
                "umount --no-canonicalize -l /etc/pve",
                "service pve-cluster restart"
            ]
        );
        assert_eq!(root.read_text(PID_FILE).unwrap(), "");
        assert!(has_died(&root));

        stack::kill_pmxcfs(&fake.on(tree.root())).unwrap();
        assert!(!has_died(&root));
    }
}
