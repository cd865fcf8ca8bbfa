//! Boot code in the first sector, with which an image also boots from a USB drive or a hard disk.
//!
//! An El Torito image boots only from a CD. Boot code that loads isolinux as a CD's firmware would
//! makes it a hybrid. If the stock image has none, a build adds that of SYSLINUX 6.04, which fits
//! every isolinux since 3.72, the first that can be loaded this way. The code is embedded, because
//! its package is needed for nothing else, and so that the same inputs give the same bytes on every
//! host.

use crate::iso9660::{BLOCK, Image};
use anyhow::{Result, ensure};

/// The licence is in `isohdpfx.txt`.
const CODE: &[u8; 432] = include_bytes!("isohdpfx.bin");
/// The loader's position follows the code, as a u32 in units of 512 bytes.
/// Source: syslinux, utils/isohybrid.c.
const LOADER: u64 = CODE.len() as u64;
/// What isolinux has at byte 64 if such code can load it. Source: syslinux, core/isolinux.asm.
const MAGIC: [u8; 4] = 0x7078_c0fb_u32.to_le_bytes();
const MAGIC_AT: u64 = 64;

/// How an image boots from a USB drive or a hard disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With boot code that the stock image has.
    Own,
    /// With the boot code that a build adds.
    Added,
    /// Not at all: its isolinux boots only from a CD.
    Never,
}

impl Start {
    /// How an ISO that is built from the stock `image` will boot.
    pub fn of(image: &Image) -> Result<Self> {
        if is_hybrid(image)? {
            return Ok(Self::Own);
        }
        let Some(block) = loader(image) else {
            return Ok(Self::Never);
        };
        let magic = image.raw(u64::from(block) * BLOCK + MAGIC_AT, 4, 4)?;
        Ok(if magic == MAGIC {
            Self::Added
        } else {
            Self::Never
        })
    }

    /// The boot code that has to be added.
    pub fn code(self) -> Option<&'static [u8]> {
        (self == Self::Added).then_some(CODE)
    }
}

/// The block of the loader that the BIOS starts from a CD.
fn loader(image: &Image) -> Option<u32> {
    Some(image.volume().boot.as_ref()?.images.first()?.block)
}

/// Whether the first sector has boot code that points to the image's boot loader.
pub fn is_hybrid(image: &Image) -> Result<bool> {
    let sector = image.raw(0, 512, 512)?;
    let loader_sector = u32::from_le_bytes([sector[432], sector[433], sector[434], sector[435]]);
    let expected = loader(image).map(|block| u64::from(block) * BLOCK / 512);
    Ok(sector[510..] == [0x55, 0xAA] && expected == Some(u64::from(loader_sector)))
}

/// Fails unless `built`, which was just built from `source`, is a hybrid wherever that is possible.
pub fn is_there(source: &Image, built: &Image) -> Result<()> {
    let is_right = Start::of(source)? == Start::Never || is_hybrid(built)?;
    ensure!(is_right, "the MBR does not point to the boot loader");
    Ok(())
}

/// Fails unless the first sector of `built` has the boot code that a build from `source` gives it.
/// If the stock image has no boot code, none is accepted, too: earlier releases added none.
pub fn is_unchanged(source: &Image, built: &Image) -> Result<()> {
    let code = |image: &Image| image.raw(0, LOADER, LOADER);
    let before = code(source)?;
    let after = code(built)?;
    let start = Start::of(source)?;
    if start != Start::Own && before == after {
        return Ok(());
    }

    ensure!(
        after == start.code().unwrap_or(&before),
        "the boot code of the MBR changed"
    );
    ensure!(
        is_hybrid(built)?,
        "the MBR does not point to the boot loader"
    );
    Ok(())
}
