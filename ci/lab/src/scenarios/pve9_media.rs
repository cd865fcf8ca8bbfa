//! The ISO of Proxmox VE 9 on each kind of install media and firmware, and Proxmox's own menu entries.

use anyhow::{Context, Result, ensure};
use toml_edit::value;

use super::media::MEDIA_CHECKED;
use super::pve9_install::{MENU_SHOWN, NO_SYSTEM_FOUND, wait_for_installer};
use crate::backends::qemu::guest::QemuGuest;
use crate::backends::qemu::hardware::BootMedia;
use crate::backends::qemu::modern_board::{Firmware, ModernBoard};
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::site::{FOUNDER_SERIAL, SYSTEM_DISK_SERIAL};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "pve9-media",
    description: "Proxmox VE 9: the ISO starts as DVD and USB drive, under BIOS and UEFI; Proxmox's own entries erase nothing",
    image: ImageVariant::Pve9,
    run: media,
};

/// What our installer says last before it writes to the system disk.
const COUNTDOWN_LINE: &str = "Press any key to stop. Erasing /dev/nvme";

/// The installer's countdown, long enough that the server is off before it ends.
const COUNTDOWN_SECS: i64 = 600;

/// Keys in GRUB's menu.
const DOWN: &str = "v";
const ENTER: &str = "\r";

/// Proxmox's entries by their position in the menu, each with what it ends in.
const STOCK_ENTRIES: [(usize, &str); 2] = [
    (2, "Auto-installation failed"),
    (3, "Starting the installer GUI"),
];

fn media(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, SCENARIO.name, FOUNDER_SERIAL, |site| {
        site["install"]["countdown"] = value(COUNTDOWN_SECS);
    })?;
    run.machine.has_video = false;
    run.machine
        .disks
        .retain(|disk| disk.serial == SYSTEM_DISK_SERIAL);
    run.write_to_disk(SYSTEM_DISK_SERIAL, 1 << 20, b"somebody's data")?;
    let before = asserts::fingerprint(run.disk_image(SYSTEM_DISK_SERIAL)?)?;

    let iso = run.iso.clone();
    let dvd = BootMedia::Cd(&iso);
    let usb_drive = BootMedia::UsbDrive(&iso);
    for (firmware, media, keys) in [
        (Firmware::Uefi, dvd, ENTER),
        (Firmware::Uefi, usb_drive, ENTER),
        (Firmware::Bios, usb_drive, ENTER),
        // Once, nobody is at the keyboard.
        (Firmware::Bios, dvd, ""),
    ] {
        run.machine.modern_board = Some(ModernBoard::new(firmware, 512, &run.directory)?);
        boot_and_type(&run, media, keys)
            .and_then(|mut guest| {
                wait_for_installer(&mut guest, COUNTDOWN_LINE)?;
                wait_for_installer(&mut guest, MEDIA_CHECKED)
            })
            .with_context(|| format!("starting from {media:?} under {firmware:?}"))?;
        eprintln!("lab: our installer started from {media:?} under {firmware:?}");
    }

    for (position, end) in STOCK_ENTRIES {
        let mut guest = boot_and_type(&run, dvd, &(DOWN.repeat(position) + ENTER))?;
        wait_for_installer(&mut guest, end)?;
        ensure!(
            !guest.console().contains("Erasing"),
            "our installer started from Proxmox's entry {position}"
        );
    }
    ensure!(
        asserts::fingerprint(run.disk_image(SYSTEM_DISK_SERIAL)?)? == before,
        "the disk was changed"
    );
    Ok(())
}

/// Boots the install media, and types `keys` in the menu.
fn boot_and_type<'r>(run: &'r InstallRun, media: BootMedia, keys: &str) -> Result<QemuGuest<'r>> {
    let mut guest = run.boot_media(media)?;
    guest.wait_for(MENU_SHOWN, BOOT_TIMEOUT)?;
    ensure!(
        guest.console().contains(NO_SYSTEM_FOUND),
        "{}",
        guest.console_tail()
    );
    guest.send(keys)?;
    Ok(guest)
}
