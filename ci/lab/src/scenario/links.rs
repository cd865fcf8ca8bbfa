//! Cables that are pulled and put back.

use anyhow::{Result, ensure};

use super::install_run::{ADDRESS, BOOT, InstallRun};
use super::{Lab, asserts};
use crate::guest::Guest;

/// Either NIC alone carries the address, and without both it is gone until they are back.
pub fn nic_loss(lab: &Lab) -> Result<()> {
    let run = InstallRun::installed(lab, "nic-loss")?;
    let mut guest = run.boot()?;
    asserts::settled(&run, &mut guest)?;

    for (nic, other) in [(0, 1), (1, 0)] {
        guest.link(nic, false)?;
        carried_by(&run, &mut guest, &format!("eth{other}"))?;
        guest.link(nic, true)?;
        // The next cable is only pulled once this one is known to be back.
        active(&run, &mut guest, &format!("eth{nic}"), "up")?;
    }

    for nic in [0, 1] {
        guest.link(nic, false)?;
    }
    ensure!(
        !run.net.answers(ADDRESS)?,
        "{ADDRESS} answers although no NIC has a link: the scenario shows nothing"
    );

    for nic in [0, 1] {
        guest.link(nic, true)?;
    }
    guest.wait("answer after all links were off", BOOT, |_| {
        Ok(run.net.answers(ADDRESS)?.then_some(()))
    })?;
    asserts::settled(&run, &mut guest)
}

fn carried_by(run: &InstallRun, guest: &mut Guest, nic: &str) -> Result<()> {
    guest.wait(&format!("answer over {nic}"), BOOT, |_| {
        Ok(run.net.answers(ADDRESS)?.then_some(()))
    })?;
    let node = run.node();
    node.equals("cat /sys/class/net/bond0/bonding/active_slave", nic)
}

fn active(run: &InstallRun, guest: &mut Guest, nic: &str, wanted: &str) -> Result<()> {
    let state = format!("grep -A1 '^Slave Interface: {nic}$' /proc/net/bonding/bond0");
    guest.wait(&format!("link of {nic} {wanted}"), BOOT, |_| {
        let node = run.node();
        Ok(node
            .ask(&state)?
            .contains(&format!("MII Status: {wanted}"))
            .then_some(()))
    })
}
