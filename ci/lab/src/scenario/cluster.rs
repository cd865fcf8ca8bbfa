//! The cluster's stand-ins on an installed node, with real corosync.

use anyhow::Result;

use super::install_run::{BOOT, InstallRun};
use super::{Lab, asserts};

/// From a standalone node to a cluster of one, as `pvecm create` leaves it.
pub fn of_one(lab: &Lab) -> Result<()> {
    let run = InstallRun::installed(lab, "cluster-of-one")?;
    let mut guest = run.boot()?;
    asserts::settled(&run, &mut guest)?;

    let node = run.node();
    node.contains("cat /etc/pve/user.cfg", "user:root@pam:1:")?;
    node.ask("pvecm create DLLL-CIAS </dev/null")?;
    guest.wait("quorum of a cluster of one", BOOT, |_| {
        let node = run.node();
        Ok(node
            .ask("cat /etc/pve/.members")?
            .contains("\"quorate\": 1")
            .then_some(()))
    })?;

    let node = run.node();
    node.contains("cman_tool status", "Quorum: 1")?;
    node.contains("corosync-cmapctl runtime.members.", "joined")?;
    node.equals("mkdir /etc/pve/priv/lock/x && ls /etc/pve/priv/lock", "x")
}
