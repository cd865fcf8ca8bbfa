//! Volume descriptors (ECMA-119 section 8) and the El Torito boot catalog.

use anyhow::Result;

use super::source::{BLOCK_BYTES, ByteSource, damaged_image_error, le16, le32, read_block};

/// Block of the first volume descriptor; the 16 blocks before it are the system area (MBR and
/// such).
const FIRST_DESCRIPTOR: u64 = 16;
/// No image has more descriptors than this, so reading stops there.
const MAX_DESCRIPTORS: u64 = 64;

/// What the volume descriptors say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeInfo {
    /// Volume label.
    pub label: String,
    /// Blocks of 2048 bytes that the volume says it has. The file may be longer.
    pub blocks: u32,
    /// Creation date as 16 digits `YYYYMMDDhhmmsscc` (UTC offset left out).
    pub(crate) created: String,
    /// Modification date, as `created`.
    pub(crate) modified: String,
    /// First block and length in bytes of the root directory.
    pub root: (u32, u32),
    /// Whether a Joliet tree exists besides the Rock Ridge one.
    pub joliet: bool,
    /// The boot catalog, where there is one.
    pub boot: Option<BootCatalog>,
}

impl VolumeInfo {
    /// The length of the volume.
    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.blocks) * BLOCK_BYTES
    }
}

/// El Torito boot catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootCatalog {
    /// Block of the catalog.
    pub block: u32,
    /// Boot images in the order of the catalog.
    pub images: Vec<BootImage>,
}

/// One boot image of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootImage {
    /// 0 = BIOS, 0xEF = UEFI.
    pub platform: u8,
    /// Whether the entry is marked bootable.
    pub bootable: bool,
    /// 0 = no emulation.
    pub media: u8,
    /// Number of 512-byte sectors that the BIOS loads.
    pub sectors: u16,
    /// First block of the image.
    pub block: u32,
}

/// Whether a volume begins at the first byte of `source`.
pub(crate) fn has_volume(source: &dyn ByteSource) -> bool {
    read_block(source, FIRST_DESCRIPTOR, "a volume descriptor")
        .is_ok_and(|block| block[1..6] == *b"CD001")
}

/// Reads the descriptors.
pub fn read(source: &dyn ByteSource) -> Result<VolumeInfo> {
    let mut primary = None;
    let mut joliet = false;
    let mut catalog = None;
    for index in 0..MAX_DESCRIPTORS {
        let offset = (FIRST_DESCRIPTOR + index) * BLOCK_BYTES;
        let block = read_block(source, FIRST_DESCRIPTOR + index, "a volume descriptor")?;
        if block.get(1..6) != Some(b"CD001") {
            return Err(damaged_image_error(&format!(
                "found no ISO 9660 volume descriptor at byte {offset}"
            )));
        }
        // Descriptor types: 0 boot record, 1 primary, 2 supplementary, 255 terminator.
        match block.first() {
            Some(0) if block[7..].starts_with(b"EL TORITO SPECIFICATION") => {
                catalog = le32(&block, 71);
            }
            Some(1) if primary.is_none() => primary = Some(parse_primary_descriptor(&block)?),
            Some(2) if block[88..].starts_with(b"%/") => joliet = true,
            Some(255) => break,
            _ => {}
        }
    }

    let Some(mut volume) = primary else {
        return Err(damaged_image_error("it has no primary volume descriptor"));
    };
    volume.joliet = joliet;
    volume.boot = catalog
        .map(|block| read_catalog(source, block))
        .transpose()?;
    Ok(volume)
}

fn parse_primary_descriptor(block: &[u8]) -> Result<VolumeInfo> {
    let too_short = || damaged_image_error("its primary volume descriptor is short");
    let block_size = le16(block, 128).ok_or_else(too_short)?;
    if u64::from(block_size) != BLOCK_BYTES {
        return Err(damaged_image_error(&format!(
            "its block size is {block_size}, wanted {BLOCK_BYTES}"
        )));
    }

    Ok(VolumeInfo {
        label: padded_text(&block[40..72]),
        blocks: le32(block, 80).ok_or_else(too_short)?,
        created: padded_text(&block[813..829]),
        modified: padded_text(&block[830..846]),
        root: (
            le32(block, 158).ok_or_else(too_short)?,
            le32(block, 166).ok_or_else(too_short)?,
        ),
        joliet: false,
        boot: None,
    })
}

/// The catalog is a sequence of 32-byte records in one block: validation, initial entry, then
/// sections.
fn read_catalog(source: &dyn ByteSource, block: u32) -> Result<BootCatalog> {
    let bytes = read_block(source, block.into(), "the boot catalog")?;
    let mut records = bytes.as_chunks::<32>().0.iter();
    let validation = records.next().unwrap_or(&[0; 32]);
    if validation[0] != 1 || validation[30..] != [0x55, 0xAA] {
        return Err(damaged_image_error(
            "its boot catalog has no validation entry",
        ));
    }

    let mut platform = validation[1];
    let mut images = Vec::new();
    for record in records {
        match record[0] {
            // A section header.
            0x90 | 0x91 => platform = record[1],
            0x88 => images.extend(parse_boot_image(record, platform, true)),
            // An initial entry that is not bootable.
            0x00 if images.is_empty() && record[1..].iter().any(|&byte| byte != 0) => {
                images.extend(parse_boot_image(record, platform, false));
            }
            // An extension of the previous entry.
            0x44 => {}
            _ => break,
        }
    }

    Ok(BootCatalog { block, images })
}

fn parse_boot_image(record: &[u8], platform: u8, bootable: bool) -> Option<BootImage> {
    Some(BootImage {
        platform,
        bootable,
        media: record[1],
        sectors: le16(record, 6)?,
        block: le32(record, 8)?,
    })
}

fn padded_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes)
        .trim_end_matches([' ', '\0'])
        .to_owned()
}
