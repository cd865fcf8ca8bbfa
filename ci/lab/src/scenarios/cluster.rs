//! The cluster's stand-ins on an installed node, with real corosync.

use anyhow::Result;

use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};

/// From a standalone node to a cluster of one, as `pvecm create` leaves it.
pub(crate) fn cluster_of_one(lab: &Lab) -> Result<()> {
    let run = InstallRun::installed(lab, "cluster-of-one")?;
    let mut guest = run.boot()?;
    asserts::wait_until_done(&run, &mut guest)?;

    let node = run.node();
    node.assert_output_contains("cat /etc/pve/user.cfg", "user:root@pam:1:")?;
    node.run("pvecm create DLLL-CIAS </dev/null")?;
    guest.wait_until("quorum of a cluster of one", BOOT_TIMEOUT, |_| {
        let node = run.node();
        Ok(node
            .run(&format!(
                "mkdir -p /run/cias && {}",
                crate::node_shell::PRINT_MEMBERS
            ))?
            .contains("\"quorate\": 1")
            .then_some(()))
    })?;

    let node = run.node();
    node.assert_output_contains("cman_tool status", "Quorum: 1")?;
    node.assert_output_contains("corosync-cmapctl runtime.members.", "joined")?;
    node.assert_output("mkdir /etc/pve/priv/lock/x && ls /etc/pve/priv/lock", "x")
}
