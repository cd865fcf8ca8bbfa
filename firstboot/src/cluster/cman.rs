//! A cman that has ended under a running pmxcfs.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::liveness::{self, NotLive};
use super::members::Members;
use super::{daemons, database};
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;

/// While this file exists, only a person starts cman. A boot removes it.
pub const KEEP_STOPPED: &str = "/run/cias/keep-cman-stopped";

/// How long pmxcfs may take to connect to a new cman. It tries every few seconds.
const RECONNECT: Duration = Duration::from_secs(30);

/// Has cman ended since pmxcfs was started? Before cman's first start, `.members` shows no cluster.
pub fn has_ended(root: &Sysroot) -> bool {
    root.has("/etc/init.d/cman")
        && Members::read(root)
            .ok()
            .flatten()
            .is_some_and(|members| members.cluster.is_some())
        && database::running(root, &["corosync"]).is_empty()
}

/// Starts cman, and waits until pmxcfs has noticed. Quorum may need more nodes than this one.
pub fn start(system: &System) -> Result<()> {
    let root = &system.root;
    let complaint = daemons::service(system, &["cman", "start"])?;
    ensure!(
        !has_ended(root),
        "cman does not start ({complaint}): /var/log/cluster/corosync.log tells why"
    );

    let has_noticed =
        || matches!(liveness::poll(root), Ok(()) | Err(NotLive::ReadOnly)).then_some(());
    await_until(system.runner, RECONNECT, has_noticed)?.ok_or_else(|| {
        Class::TryLater
            .error("cman runs again, but /etc/pve takes no writes yet: `cias doctor` tells why")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::liveness::tests::{freeze, member};
    use crate::cluster::members;
    use crate::host::testing::assert_fails;
    use crate::host::runner::fake::Fake;
    use crate::tree::cluster::put;

    fn run_corosync(root: &Sysroot) {
        put(&root.path("/proc/7/cmdline"), "corosync\0-f\0");
    }

    #[test]
    fn cman_has_ended_only_if_pmxcfs_has_seen_it_before() {
        let tree = member();
        assert!(has_ended(&tree.root()));
        run_corosync(&tree.root());
        assert!(!has_ended(&tree.root()));

        let booting = member();
        put(
            &booting.root().path(members::FILE),
            r#"{"nodename": "a", "version": 0}"#,
        );
        assert!(!has_ended(&booting.root()));
    }

    #[test]
    fn a_start_counts_once_cman_runs_and_pmxcfs_takes_writes() {
        let tree = member();
        let root = tree.root();
        let fails = Fake::default().fails("service cman start", 1, "no such node");
        assert_fails(start(&fails.on(tree.root())), Class::Failed, "no such node");

        let works = Fake::default().does("service cman start", move || run_corosync(&root));
        start(&works.on(tree.root())).unwrap();
        assert_eq!(works.lines(), ["service cman start"]);

        freeze(&tree.root());
        assert_fails(
            start(&works.on(tree.root())),
            Class::TryLater,
            "takes no writes yet",
        );
    }
}
