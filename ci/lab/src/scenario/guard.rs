//! After the installation the install media stay in the server, first in the boot order.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::install_run::{BOOT, InstallRun};
use super::{Lab, asserts};
use crate::guest::Guest;
use crate::machine::Medium;

/// What the boot check prints when it starts the installed system instead of the installer.
pub const FOUND: &str = "carries the system that this build installed";

/// Boots with the CD and twice with a USB drive, which the firmware makes its first disk; then both
/// overrides.
pub fn medium_left_in(lab: &Lab) -> Result<()> {
    let run = InstallRun::installed(lab, "medium-left-in")?;
    let cd = Medium::Cd(&run.iso);
    let usb_drive = Medium::Stick(&run.iso);
    let first = settle(&run, cd)?;
    drop(boots(&run, usb_drive)?);
    ensure!(
        settle(&run, usb_drive)? == first,
        "the stick started another system"
    );

    // `cias-direct` skips the boot check; then the installer's own check of the disks stops it.
    let mut guest = choose(&run, "cias-direct")?;
    guest.wait_for("carries the finished installation of this very build", BOOT)?;
    drop(guest);

    let mut guest = choose(&run, "cias-reinstall")?;
    guest.wait_for("Press any key to stop. Erasing /dev/vdb", BOOT)
}

/// Boots with the media in, up to the login prompt of the installed system.
fn boots<'r>(run: &'r InstallRun, medium: Medium) -> Result<Guest<'r>> {
    let mut guest = run.boot_medium(medium)?;
    guest.wait_for(FOUND, BOOT)?;
    guest.wait_for_login(BOOT)?;
    let console = guest.console();
    ensure!(
        !console.contains("unattended installation"),
        "the installer started:\n{console}"
    );
    Ok(guest)
}

/// Boots with the media in until the node is done; returns what identifies its system.
fn settle(run: &InstallRun, medium: Medium) -> Result<String> {
    let mut guest = boots(run, medium)?;
    asserts::settled(run, &mut guest)?;
    let node = run.node();
    node.ask(
        "cat /etc/cias/build.json; dumpe2fs -h /dev/mapper/pve-root 2>/dev/null | grep -E 'UUID|created'",
    )
}

fn choose<'r>(run: &'r InstallRun, label: &str) -> Result<Guest<'r>> {
    let mut guest = run.boot_image()?;
    guest.wait_for("boot: ", Duration::from_mins(2))?;
    guest.send(&format!("{label}\r"))?;
    Ok(guest)
}
