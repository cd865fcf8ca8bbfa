//! An image as CD, as USB drive and as hard disk.

use anyhow::{Context, Result, ensure};

use super::Lab;
use super::install_run::{BOOT, InstallRun};
use crate::machine::Medium;
use crate::site::FOUNDER;

/// What the installer says last before it writes to the system's disk, the second one of the bus.
const CHOSEN: &str = "Press any key to stop. Erasing /dev/vdb";

/// Seconds; long enough that the server is off before they end.
const COUNTDOWN: i64 = 600;

/// Builds from an image that only a CD drive can start, and starts the result from each kind of
/// medium.
pub fn media(lab: &Lab) -> Result<()> {
    let run = InstallRun::prepare(lab, "media", FOUNDER, |site| {
        site["install"]["countdown"] = toml_edit::value(COUNTDOWN);
    })?;
    for medium in [
        Medium::Stick(&run.iso),
        Medium::Disk(&run.iso),
        Medium::Cd(&run.iso),
    ] {
        let mut guest = run.boot_medium(medium)?;
        guest
            .wait_for(CHOSEN, BOOT)
            .with_context(|| format!("starting from {medium:?}"))?;
        // The installer sees a USB drive or a hard disk among its disks, and must refuse it.
        let console = guest.console();
        let is_refused = console
            .lines()
            .any(|line| line.contains("/dev/sda, ") && line.contains("refused"));
        let is_disk = !matches!(medium, Medium::Cd(_));
        ensure!(is_refused == is_disk, "{medium:?}:\n{console}");
        eprintln!("lab: media: installer started from {medium:?}");
    }
    Ok(())
}
