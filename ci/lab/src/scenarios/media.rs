//! An image as CD, as USB drive and as hard disk.

use anyhow::{Context, Result, ensure};

use crate::backends::qemu::hardware::BootMedia;
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::site::FOUNDER_SERIAL;

/// What the installer says last before it writes to the system's disk, the second one of the bus.
const COUNTDOWN_LINE: &str = "Press any key to stop. Erasing /dev/vdb";

/// What the installer says once it has read all of the install media, during its countdown.
pub(super) const MEDIA_CHECKED: &str = "cias: the install media are intact";

/// The installer's countdown, long enough that the server is off before it ends.
const COUNTDOWN_SECS: i64 = 600;

/// Builds from an image that only a CD drive can start, and starts the result from each kind of
/// medium.
pub(crate) fn media(lab: &Lab) -> Result<()> {
    let run = InstallRun::prepare(lab, "media", FOUNDER_SERIAL, |site| {
        site["install"]["countdown"] = toml_edit::value(COUNTDOWN_SECS);
    })?;
    for boot_media in [
        BootMedia::UsbDrive(&run.iso),
        BootMedia::Disk(&run.iso),
        BootMedia::Cd(&run.iso),
    ] {
        let mut guest = run.boot_media(boot_media)?;
        for line in [COUNTDOWN_LINE, MEDIA_CHECKED] {
            guest
                .wait_for(line, BOOT_TIMEOUT)
                .with_context(|| format!("starting from {boot_media:?}"))?;
        }
        // The installer sees a USB drive or a hard disk among its disks, and must refuse it.
        let console = guest.console();
        let is_refused = console
            .lines()
            .any(|line| line.contains("/dev/sda, ") && line.contains("refused"));
        let is_disk = !matches!(boot_media, BootMedia::Cd(_));
        ensure!(is_refused == is_disk, "{boot_media:?}:\n{console}");
        eprintln!("lab: media: installer started from {boot_media:?}");
    }
    Ok(())
}
