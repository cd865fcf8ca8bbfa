//! The boot records of an image that boots by GRUB, as DVD and USB drive, under BIOS and UEFI
//! (docs/dev/facts-pve-9.md 2.2). A build changes none of them.

use anyhow::{Context, Result, ensure};

use super::verify;
use crate::formats::grub_menu::MENU_PATH;
use crate::formats::iso9660::{BLOCK_BYTES, IsoEntry, IsoImage};
use crate::image::plan::BootFiles;

/// The numbers of the firmwares in the boot catalog.
const BIOS: u8 = 0;
const UEFI: u8 = 0xEF;
/// The MBR, the GPT and Apple's partition map lie before the first volume descriptor.
const SYSTEM_AREA_BYTES: u64 = 16 * BLOCK_BYTES;
/// Where GRUB's MBR has the sector of the boot image's second block. Source: xorriso,
/// `doc/boot_sectors.txt`, "GRUB2 grub-mkrescue MBR".
const MBR_POINTER_OFFSET: usize = 432;
const SECTORS_PER_BLOCK: u64 = 4;

/// Finds GRUB for BIOS and its menu.
pub(crate) fn find_boot_files(image: &IsoImage) -> Result<BootFiles> {
    let (loader, _) = boot_image(image, BIOS, "BIOS")?;
    ensure!(image.get(MENU_PATH).is_some(), "found no {MENU_PATH}");
    Ok(BootFiles {
        loader: loader.path.clone(),
        menu: MENU_PATH.to_owned(),
    })
}

/// The path of the file system that UEFI starts.
pub(crate) fn uefi_image_path(image: &IsoImage) -> Result<&str> {
    Ok(&boot_image(image, UEFI, "UEFI")?.0.path)
}

/// The file that a firmware starts from a DVD, and its first block.
fn boot_image<'a>(image: &'a IsoImage, firmware: u8, name: &str) -> Result<(&'a IsoEntry, u32)> {
    let catalog = image.volume().boot.as_ref();
    let catalog = catalog.context("the image has no boot catalog")?;
    catalog
        .images
        .iter()
        .filter(|boot| boot.platform == firmware && boot.bootable)
        .find_map(|boot| Some((image.file_at_block(boot.block)?, boot.block)))
        .with_context(|| format!("the boot catalog names no file of the image for {name}"))
}

/// Fails unless both firmwares also find their boot images on a USB drive.
pub(crate) fn require_usb_boot(image: &IsoImage) -> Result<()> {
    let (loader, block) = boot_image(image, BIOS, "BIOS")?;
    let mbr = image.read_raw(0, 512)?;
    let second_block = (u64::from(block) + 1) * SECTORS_PER_BLOCK;
    ensure!(
        mbr.ends_with(&[0x55, 0xAA])
            && mbr[MBR_POINTER_OFFSET..].starts_with(&second_block.to_le_bytes()),
        "found no MBR of GRUB's that points to {}",
        loader.path
    );

    let (file_system, block) = boot_image(image, UEFI, "UEFI")?;
    ensure!(
        image.has_partition_at(block),
        "found no partition for {}",
        file_system.path
    );
    Ok(())
}

/// Fails unless the firmware and GRUB find in `built` what they find in `stock`.
pub(crate) fn require_same_boot_records(stock: &IsoImage, built: &IsoImage) -> Result<()> {
    let system_area = |image: &IsoImage| image.read_raw(0, SYSTEM_AREA_BYTES);
    ensure!(
        system_area(stock)? == system_area(built)?,
        "the MBR or a partition table changed"
    );

    let images = |image: &IsoImage| image.volume().boot.clone().map(|catalog| catalog.images);
    ensure!(
        images(stock) == images(built) && verify::is_catalog_intact(stock, built)?,
        "the boot catalog names other boot images than the stock ISO"
    );

    let (before, after) = (&stock.volume().modified, &built.volume().modified);
    ensure!(
        before == after,
        "the volume's UUID, by which GRUB finds it, was {before:?} and became {after:?}"
    );
    verify::require_same_label(stock, built)
}
