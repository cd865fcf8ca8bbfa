//! Questions about an image that only a boot answers (docs/facts.md 7.2), each with its own
//! installation.

use anyhow::Result;

use super::Lab;
use super::install_run::InstallRun;
use crate::site::FOUNDER;

/// No DHCP server, and no cable in any NIC.
pub fn no_network(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "no-network", FOUNDER, |_| ())?;
    run.machine.link = false;
    there_and_back(&run)
}

/// No video card at all.
pub fn no_video(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "no-video", FOUNDER, |_| ())?;
    run.machine.video = false;
    there_and_back(&run)
}

/// The chosen disk is not the first that the firmware knows.
pub fn two_disks(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "two-disks", FOUNDER, |_| ())?;
    run.machine.disks.truncate(2);
    there_and_back(&run)
}

fn there_and_back(run: &InstallRun) -> Result<()> {
    run.install()?;
    run.boot()?;
    Ok(())
}
