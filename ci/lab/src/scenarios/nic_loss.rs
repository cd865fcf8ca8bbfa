//! Cables that are pulled and put back.

use anyhow::{Result, ensure};

use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, FOUNDER_ADDRESS, InstallRun};

/// Either NIC alone carries the address, and without both it is gone until they are back.
pub(crate) fn nic_loss(lab: &Lab) -> Result<()> {
    let run = InstallRun::installed(lab, "nic-loss")?;
    let mut guest = run.boot()?;
    asserts::wait_until_done(&run, &mut guest)?;

    for (nic, other) in [(0, 1), (1, 0)] {
        guest.set_link(nic, false)?;
        check_active_nic(&run, &mut guest, &format!("eth{other}"))?;
        guest.set_link(nic, true)?;
        // The next cable is only pulled once this one is known to be back.
        wait_for_link_state(&run, &mut guest, &format!("eth{nic}"), "up")?;
    }

    for nic in [0, 1] {
        guest.set_link(nic, false)?;
    }
    ensure!(
        !run.net.answers_ping(FOUNDER_ADDRESS)?,
        "{FOUNDER_ADDRESS} answers although no NIC has a link: the scenario shows nothing"
    );

    for nic in [0, 1] {
        guest.set_link(nic, true)?;
    }
    guest.wait_until("answer after all links were off", BOOT_TIMEOUT, |_| {
        Ok(run.net.answers_ping(FOUNDER_ADDRESS)?.then_some(()))
    })?;
    asserts::wait_until_done(&run, &mut guest)
}

fn check_active_nic(run: &InstallRun, guest: &mut QemuGuest, nic: &str) -> Result<()> {
    guest.wait_until(&format!("answer over {nic}"), BOOT_TIMEOUT, |_| {
        Ok(run.net.answers_ping(FOUNDER_ADDRESS)?.then_some(()))
    })?;
    let node = run.node();
    node.assert_output("cat /sys/class/net/bond0/bonding/active_slave", nic)
}

fn wait_for_link_state(
    run: &InstallRun,
    guest: &mut QemuGuest,
    nic: &str,
    wanted: &str,
) -> Result<()> {
    let state = format!("grep -A1 '^Slave Interface: {nic}$' /proc/net/bonding/bond0");
    guest.wait_until(&format!("link of {nic} {wanted}"), BOOT_TIMEOUT, |_| {
        let node = run.node();
        Ok(node
            .run(&state)?
            .contains(&format!("MII Status: {wanted}"))
            .then_some(()))
    })
}
