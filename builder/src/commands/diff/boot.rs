//! What the firmware and the boot loader see of an image.

use anyhow::Result;

use super::{ValueChange, changed_values};
use crate::formats::iso9660::{BLOCK_BYTES, IsoImage};
use crate::formats::little_endian;
use crate::io::copy;

/// The length of the boot code in the first sector. Block numbers follow it.
const BOOT_CODE_BYTES: usize = 432;
/// The offset of the partition table, and the length of each entry.
const PARTITION_TABLE_OFFSET: usize = 446;
const PARTITION_ENTRY_BYTES: usize = 16;

/// With `has_drive`, one image is on a drive, whose capacity says nothing about the image's length.
pub(crate) fn compare(
    before: &IsoImage,
    after: &IsoImage,
    has_drive: bool,
) -> Result<Vec<ValueChange>> {
    Ok(changed_values(
        &boot_properties(before, has_drive)?,
        &boot_properties(after, has_drive)?,
    ))
}

fn boot_properties(image: &IsoImage, has_drive: bool) -> Result<Vec<(String, String)>> {
    let length = if has_drive {
        image.declared_size()
    } else {
        image.size()
    };
    let volume = image.volume();
    let mut properties = vec![
        ("length of the image".to_owned(), format!("{length} bytes")),
        ("volume label".to_owned(), format!("{:?}", volume.label)),
    ];
    for (index, boot) in image.boot_images().iter().enumerate() {
        let platform = if boot.platform == 0 {
            "BIOS"
        } else {
            "another firmware than a BIOS"
        };
        let file = image
            .file_at_block(boot.block)
            .map_or("no file", |entry| &entry.path);
        let starts = if boot.bootable {
            "starts"
        } else {
            "does not start"
        };
        let value = format!(
            "{platform} {starts} {file}, {} sectors of 512 bytes first",
            boot.sectors
        );
        properties.push((format!("boot image {}", index + 1), value));
    }

    let sector = image.read_raw(0, BLOCK_BYTES)?;
    if sector[..BOOT_CODE_BYTES].iter().any(|byte| *byte != 0) {
        let checksum = &copy::hash_bytes(&sector[..BOOT_CODE_BYTES])[..16];
        properties.push((
            "boot code for USB drives and disks".to_owned(),
            format!("one with the SHA-256 {checksum}..."),
        ));
    }

    let entries = sector[PARTITION_TABLE_OFFSET..].chunks(PARTITION_ENTRY_BYTES);
    for (index, entry) in entries.take(4).enumerate() {
        if entry[4] != 0 {
            let start = little_endian(&entry[8..12]);
            let length = little_endian(&entry[12..16]);
            let value = format!("{length} sectors from {start} on, type {:02x}", entry[4]);
            properties.push((format!("partition {}", index + 1), value));
        }
    }
    Ok(properties)
}
