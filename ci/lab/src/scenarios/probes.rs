//! Questions about an image that only a boot answers (docs/facts.md 7.2), each with its own
//! installation.

use anyhow::Result;

use crate::context::Lab;
use crate::harness::install_run::InstallRun;
use crate::site::FOUNDER_SERIAL;

/// No DHCP server, and no cable in any NIC.
pub(crate) fn no_network(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "no-network", FOUNDER_SERIAL, |_| ())?;
    run.machine.has_link = false;
    install_and_boot(&run)
}

/// No video card at all.
pub(crate) fn no_video(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "no-video", FOUNDER_SERIAL, |_| ())?;
    run.machine.has_video = false;
    install_and_boot(&run)
}

/// The chosen disk is not the first that the firmware knows.
pub(crate) fn two_disks(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "two-disks", FOUNDER_SERIAL, |_| ())?;
    run.machine.disks.truncate(2);
    install_and_boot(&run)
}

fn install_and_boot(run: &InstallRun) -> Result<()> {
    run.install()?;
    run.boot()?;
    Ok(())
}
