//! What the boot menu offers beside the unattended installation, and what happens when that is
//! refused.

use std::time::Duration;

use anyhow::{Result, ensure};
use toml_edit::value;

use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::site::FOUNDER_SERIAL;

/// What the stock X starter prints before the installer's pages.
const XINIT_STARTED: &str = "LAB vendor xinit started with: -- -dpi 96";

/// A person types the stock label and gets the stock installer.
pub(crate) fn vendor_label(lab: &Lab) -> Result<()> {
    let run = InstallRun::prepare(lab, "vendor-label", FOUNDER_SERIAL, |_| ())?;
    let mut guest = run.boot_image()?;
    guest.wait_for("boot: ", Duration::from_mins(2))?;
    // The first key stops the menu's clock.
    guest.send("linux")?;
    // isolinux shows message files on the screen only.
    wait_for_screen_text(&mut guest, "INSTALLS ITSELF WITHOUT A QUESTION")?;
    guest.send("\r")?;
    guest.wait_for(XINIT_STARTED, BOOT_TIMEOUT)?;
    ensure!(
        !guest.console().contains("cias: "),
        "the unattended installation started too"
    );
    Ok(())
}

/// No disk passes the filter: nothing is written, the console shows the reason, and the server
/// stays up.
pub(crate) fn refused(lab: &Lab) -> Result<()> {
    let run = InstallRun::prepare(lab, "refused", FOUNDER_SERIAL, |site| {
        site["install"]["disk"]["serial"] = value("NO-SUCH-DISK");
    })?;

    let before: Vec<String> = fingerprints(&run)?;
    let mut guest = run.boot_image()?;
    guest.wait_for("NO-SUCH-DISK", BOOT_TIMEOUT)?;
    guest.wait_for("DATA1", BOOT_TIMEOUT)?;
    wait_for_screen_text(&mut guest, "The installation stopped")?;

    // A shell is offered on the console.
    guest.send("\necho LAB-$((6 * 7))\n")?;
    guest.wait_for("LAB-42", BOOT_TIMEOUT)?;
    drop(guest);
    ensure!(
        fingerprints(&run)? == before,
        "a disk was changed although the installation was refused"
    );
    Ok(())
}

/// Waits until the video card shows a text.
fn wait_for_screen_text(guest: &mut QemuGuest, text: &str) -> Result<()> {
    guest.wait_until(&format!("{text:?} on the screen"), BOOT_TIMEOUT, |guest| {
        Ok(guest.screen()?.contains(text).then_some(()))
    })
}

fn fingerprints(run: &InstallRun) -> Result<Vec<String>> {
    run.machine
        .disks
        .iter()
        .map(|disk| asserts::fingerprint(&disk.image))
        .collect()
}
