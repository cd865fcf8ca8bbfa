//! Boot code in the first sector, by which an image also starts from a stick or a hard disk.
//!
//! An El Torito image starts from a CD alone. Boot code in front of it, which loads isolinux as a CD's
//! firmware would, makes it a hybrid. Where the vendor's image has none, a build adds that of SYSLINUX
//! 6.04: it fits every isolinux since 3.72, the first that can be loaded so. It is embedded, because the
//! package that has it is needed for nothing else, and so that the same inputs give the same bytes
//! everywhere.

use crate::iso9660::{BLOCK, Image};
use anyhow::{Result, ensure};

/// The boot code. Its licence is in `isohdpfx.txt` beside it.
const CODE: &[u8; 432] = include_bytes!("isohdpfx.bin");
/// Bytes of the first sector that are code. The loader's position follows, a u32 in units of 512 bytes.
/// Source: syslinux, utils/isohybrid.c.
const LOADER: u64 = CODE.len() as u64;
/// What isolinux has at byte 64 if such code can load it. Source: syslinux, core/isolinux.asm.
const MAGIC: [u8; 4] = 0x7078_c0fb_u32.to_le_bytes();
const MAGIC_AT: u64 = 64;

/// How an image starts from a stick or a hard disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// By boot code that it has.
    Own,
    /// By the boot code that a build adds.
    Added,
    /// Not at all: its isolinux starts from a CD alone.
    Never,
}

impl Start {
    /// What holds for servers that start from what is built from `image`.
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

/// Whether the first sector is one that loads the image's loader.
pub fn is_hybrid(image: &Image) -> Result<bool> {
    let sector = image.raw(0, 512, 512)?;
    let place = u32::from_le_bytes([sector[432], sector[433], sector[434], sector[435]]);
    let expected = loader(image).map(|block| u64::from(block) * BLOCK / 512);
    Ok(sector[510..] == [0x55, 0xAA] && expected == Some(u64::from(place)))
}

/// Fails unless `made`, which was built from `source` a moment ago, starts from a stick wherever it can.
pub fn is_there(source: &Image, made: &Image) -> Result<()> {
    let is_right = Start::of(source)? == Start::Never || is_hybrid(made)?;
    ensure!(is_right, "the MBR does not point to the boot loader");
    Ok(())
}

/// Fails unless the first sector of `made` has the boot code that a build from `source` gives it. None is
/// right, too, where the vendor's has none: earlier builds added none.
pub fn is_unchanged(source: &Image, made: &Image) -> Result<()> {
    let code = |image: &Image| image.raw(0, LOADER, LOADER);
    let before = code(source)?;
    let after = code(made)?;
    let start = Start::of(source)?;
    if start != Start::Own && before == after {
        return Ok(());
    }
    ensure!(
        after == start.code().unwrap_or(&before),
        "the boot code of the MBR changed"
    );
    ensure!(
        is_hybrid(made)?,
        "the MBR does not point to the boot loader"
    );
    Ok(())
}
