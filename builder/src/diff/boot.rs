//! What the firmware and the boot loader see of an image.

use super::{Change, changes};
use crate::copy;
use crate::iso9660::{BLOCK, Image};
use anyhow::Result;

/// The length of the boot code in the first sector. Block numbers follow it.
const CODE: usize = 432;
/// The offset of the partition table, and the length of each entry.
const TABLE: usize = 446;
const ENTRY: usize = 16;

pub fn compare(before: &Image, after: &Image) -> Result<Vec<Change>> {
    Ok(changes(&facts(before)?, &facts(after)?))
}

fn facts(image: &Image) -> Result<Vec<(String, String)>> {
    let volume = image.volume();
    let mut properties = vec![
        (
            "length of the image".to_owned(),
            format!("{} bytes", image.size()),
        ),
        ("volume label".to_owned(), format!("{:?}", volume.label)),
    ];
    for (index, boot) in volume
        .boot
        .iter()
        .flat_map(|catalog| &catalog.images)
        .enumerate()
    {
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

    let sector = image.raw(0, BLOCK, BLOCK)?;
    if sector[..CODE].iter().any(|byte| *byte != 0) {
        let checksum = &copy::hash_bytes(&sector[..CODE])[..16];
        properties.push((
            "boot code for sticks and disks".to_owned(),
            format!("one with the SHA-256 {checksum}..."),
        ));
    }

    let read_le = |bytes: &[u8]| {
        bytes
            .iter()
            .rev()
            .fold(0_u64, |checksum, byte| checksum << 8 | u64::from(*byte))
    };
    for (index, entry) in sector[TABLE..TABLE + 4 * ENTRY].chunks(ENTRY).enumerate() {
        if entry[4] != 0 {
            let start = read_le(&entry[8..12]);
            let length = read_le(&entry[12..16]);
            let value = format!("{length} sectors from {start} on, type {:02x}", entry[4]);
            properties.push((format!("partition {}", index + 1), value));
        }
    }
    Ok(properties)
}
