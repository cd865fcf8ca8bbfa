//! cman: its multicast group, and its restart after it has exited while pmxcfs kept running.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};

use super::liveness::{self, NotLive};
use super::members::Members;
use super::{COROSYNC_LOG, is_cman_installed, processes, start_cman};

/// While this file exists, only an administrator starts cman. A reboot removes it.
pub const KEEP_CMAN_STOPPED_MARKER: &str = "/run/cias/keep-cman-stopped";

/// How long pmxcfs may take to connect to a new cman. It tries every few seconds.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Has cman exited since pmxcfs was started? Before cman's first start, `.members` shows no
/// cluster.
pub fn has_exited(root: &Sysroot) -> bool {
    is_cman_installed(root)
        && matches!(Members::read(root), Ok(Some(members)) if members.cluster.is_some())
        && !processes::is_running(root, "corosync")
}

/// Starts cman, and waits until pmxcfs has noticed. Quorum may need more nodes than this one.
pub fn start_and_wait(system: &System) -> Result<()> {
    let root = &system.root;
    let failure = start_cman(system)?;
    ensure!(
        !has_exited(root),
        "cman does not start ({failure}): {COROSYNC_LOG} shows why"
    );

    let has_reconnected = liveness::wait_until(system.runner, RECONNECT_TIMEOUT, || {
        matches!(liveness::poll(root), Ok(()) | Err(NotLive::ReadOnly))
    })?;
    if !has_reconnected {
        return Err(ErrorClass::TryLater
            .error("cman runs again, but /etc/pve takes no writes yet: `cias doctor` shows why"));
    }
    Ok(())
}

/// The group that cman uses for the cluster `name`, if its configuration names none:
/// `generate_cluster_id` and the default address in cman/daemon/cman-preconfig.c (docs/facts.md
/// 16).
pub fn multicast_group(name: &str) -> Ipv4Addr {
    let id = name.bytes().fold(0_u16, |id, byte| {
        id.wrapping_shl(1).wrapping_add(u16::from(byte))
    });
    let [high, _] = id.to_be_bytes();
    // cman's code has 255 here, not 256.
    let low = u8::try_from(id % 0xFF).unwrap_or_default();
    Ipv4Addr::new(239, 192, high, low)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::assert_fails;
    use cias_host::testing::cluster::put;

    use super::*;
    use crate::cluster::liveness::testing::{freeze, quorate_member};
    use crate::pmxcfs;
    use crate::programs::Fake;

    fn run_corosync(root: &Sysroot) {
        put(&root.path("/proc/7/cmdline"), "corosync\0-f\0");
    }

    #[test]
    fn cman_has_ended_only_if_pmxcfs_has_seen_it_before() {
        let tree = quorate_member();
        assert!(has_exited(&tree.root()));
        run_corosync(&tree.root());
        assert!(!has_exited(&tree.root()));

        let booting = quorate_member();
        put(
            &booting.root().path(pmxcfs::MEMBERS_FILE),
            r#"{"nodename": "a", "version": 0}"#,
        );
        assert!(!has_exited(&booting.root()));
    }

    #[test]
    fn a_start_counts_once_cman_runs_and_pmxcfs_takes_writes() {
        let tree = quorate_member();
        let root = tree.root();
        let fails = Fake::default().fails("service cman start", 1, "no such node");
        assert_fails(
            start_and_wait(&fails.on(tree.root())),
            ErrorClass::Failed,
            "no such node",
        );

        let works = Fake::default().does("service cman start", move || run_corosync(&root));
        start_and_wait(&works.on(tree.root())).unwrap();
        assert_eq!(works.lines(), ["service cman start"]);

        freeze(&tree.root());
        assert_fails(
            start_and_wait(&works.on(tree.root())),
            ErrorClass::TryLater,
            "takes no writes yet",
        );
    }

    #[test]
    fn the_multicast_group_follows_from_the_clusters_name() {
        assert_eq!(
            multicast_group("DLLL-CIAS"),
            Ipv4Addr::new(239, 192, 141, 238)
        );
    }
}
