//! Boot code in the first sector, with which an image also boots from a USB drive or a hard disk.
//!
//! An El Torito image boots only from a CD. Boot code that loads isolinux as a CD's firmware would
//! makes it a hybrid. If the stock image has none, a build adds that of SYSLINUX 6.04, which fits
//! every isolinux since 3.72, the first that can be loaded this way. The code is embedded, because
//! its package is needed for nothing else, and so that the same inputs give the same bytes on every
//! host.

use anyhow::{Result, ensure};

use crate::formats::iso9660::{BLOCK_BYTES, IsoImage};
use crate::formats::little_endian;

/// The licence is in `isohdpfx.txt`.
const HYBRID_BOOT_CODE: &[u8; 432] = include_bytes!("isohdpfx.bin");
/// The loader's position follows the code, as a u32 in units of 512 bytes.
/// Source: syslinux, utils/isohybrid.c.
const BOOT_CODE_BYTES: u64 = HYBRID_BOOT_CODE.len() as u64;
/// What isolinux has at byte 64 if such code can load it. Source: syslinux, core/isolinux.asm.
const HYBRID_MAGIC: [u8; 4] = 0x7078_c0fb_u32.to_le_bytes();
const HYBRID_MAGIC_OFFSET: u64 = 64;

/// How an image boots from a USB drive or a hard disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UsbBoot {
    /// With boot code that the stock image has.
    StockCode,
    /// With the boot code that a build adds.
    AddedCode,
    /// Not at all: its isolinux boots only from a CD.
    Impossible,
}

impl UsbBoot {
    /// How an ISO that is built from the stock `image` will boot.
    pub(crate) fn of(image: &IsoImage) -> Result<Self> {
        if is_hybrid(image)? {
            return Ok(Self::StockCode);
        }
        let Some(block) = loader_block(image) else {
            return Ok(Self::Impossible);
        };
        let magic = image.read_raw(u64::from(block) * BLOCK_BYTES + HYBRID_MAGIC_OFFSET, 4)?;
        Ok(if magic == HYBRID_MAGIC {
            Self::AddedCode
        } else {
            Self::Impossible
        })
    }

    /// The boot code that has to be added.
    pub(crate) fn code_to_add(self) -> Option<&'static [u8]> {
        (self == Self::AddedCode).then_some(HYBRID_BOOT_CODE)
    }
}

/// The block of the loader that the BIOS starts from a CD.
fn loader_block(image: &IsoImage) -> Option<u32> {
    Some(image.boot_images().first()?.block)
}

/// Whether the first sector has boot code that points to the image's boot loader.
pub fn is_hybrid(image: &IsoImage) -> Result<bool> {
    let sector = image.read_raw(0, 512)?;
    let loader_sector = little_endian(&sector[432..436]);
    let expected = loader_block(image).map(|block| u64::from(block) * BLOCK_BYTES / 512);
    Ok(sector[510..] == [0x55, 0xAA] && expected == Some(loader_sector))
}

/// Fails unless `built`, which was just built from `source`, is a hybrid wherever that is possible.
pub(crate) fn require_hybrid(source: &IsoImage, built: &IsoImage) -> Result<()> {
    let is_right = UsbBoot::of(source)? == UsbBoot::Impossible || is_hybrid(built)?;
    ensure!(is_right, "the MBR does not point to the boot loader");
    Ok(())
}

/// Fails unless the first sector of `built` has the boot code that a build from `source` gives it.
/// If the stock image has no boot code, none is accepted, too: earlier releases added none.
pub(crate) fn require_boot_code_unchanged(source: &IsoImage, built: &IsoImage) -> Result<()> {
    let code = |image: &IsoImage| image.read_raw(0, BOOT_CODE_BYTES);
    let before = code(source)?;
    let after = code(built)?;
    let start = UsbBoot::of(source)?;
    if start != UsbBoot::StockCode && before == after {
        return Ok(());
    }

    ensure!(
        after == start.code_to_add().unwrap_or(&before),
        "the boot code of the MBR changed"
    );
    ensure!(
        is_hybrid(built)?,
        "the MBR does not point to the boot loader"
    );
    Ok(())
}
