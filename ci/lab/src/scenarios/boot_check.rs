//! After the installation the install media stay in the server, first in the boot order.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::backends::qemu::guest::QemuGuest;
use crate::backends::qemu::hardware::BootMedia;
use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};

/// What the boot check prints when it starts the installed system instead of the installer.
pub(crate) const INSTALLED_SYSTEM_FOUND: &str = "carries the system that this build installed";

/// Boots with the CD, and twice with a USB drive, which the firmware makes its first disk. Then
/// tries the two boot labels that override the boot check.
pub(crate) fn medium_left_in(lab: &Lab) -> Result<()> {
    let run = InstallRun::installed(lab, "medium-left-in")?;
    let cd = BootMedia::Cd(&run.iso);
    let usb_drive = BootMedia::UsbDrive(&run.iso);
    let first = boot_until_done(&run, cd)?;
    drop(boot_to_login(&run, usb_drive)?);
    ensure!(
        boot_until_done(&run, usb_drive)? == first,
        "the stick started another system"
    );

    // `cias-direct` skips the boot check; then the installer's own check of the disks stops it.
    let mut guest = boot_label(&run, "cias-direct")?;
    guest.wait_for(
        "carries the finished installation of this very build",
        BOOT_TIMEOUT,
    )?;
    drop(guest);

    let mut guest = boot_label(&run, "cias-reinstall")?;
    guest.wait_for("Press any key to stop. Erasing /dev/vdb", BOOT_TIMEOUT)
}

/// Boots with the media in, up to the login prompt of the installed system.
fn boot_to_login<'r>(run: &'r InstallRun, media: BootMedia) -> Result<QemuGuest<'r>> {
    let mut guest = run.boot_media(media)?;
    guest.wait_for(INSTALLED_SYSTEM_FOUND, BOOT_TIMEOUT)?;
    guest.wait_for_login(BOOT_TIMEOUT)?;
    let console = guest.console();
    ensure!(
        !console.contains("unattended installation"),
        "the installer started:\n{console}"
    );
    Ok(guest)
}

/// Boots with the media in until the node is done; returns what identifies its system.
fn boot_until_done(run: &InstallRun, media: BootMedia) -> Result<String> {
    let mut guest = boot_to_login(run, media)?;
    asserts::wait_until_done(run, &mut guest)?;
    let node = run.node();
    node.run(
        "cat /etc/cias/build.json; dumpe2fs -h /dev/mapper/pve-root 2>/dev/null | grep -E 'UUID|created'",
    )
}

fn boot_label<'r>(run: &'r InstallRun, label: &str) -> Result<QemuGuest<'r>> {
    let mut guest = run.boot_image()?;
    guest.wait_for("boot: ", Duration::from_mins(2))?;
    guest.send(&format!("{label}\r"))?;
    Ok(guest)
}
