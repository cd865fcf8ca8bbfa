//! What the firmware and the boot loader see of an image.

use super::{Change, changes};
use crate::copy;
use crate::iso9660::{BLOCK, Entry, Image, Kind};
use anyhow::Result;

/// Where in the first sector the boot code ends; places on the medium follow.
const CODE: usize = 432;
/// Where the partition table begins, and the length of its entries.
const TABLE: usize = 446;
const ENTRY: usize = 16;

/// What differs.
pub fn compare(before: &Image, after: &Image) -> Result<Vec<Change>> {
    Ok(changes(&facts(before)?, &facts(after)?))
}

/// The file that begins at `block`.
fn file_at(image: &Image, block: u32) -> Option<&Entry> {
    let is_there = |entry: &&Entry| {
        entry.kind == Kind::File
            && entry
                .extents
                .first()
                .is_some_and(|extent| extent.block == block)
    };
    image.entries().find(is_there)
}

fn facts(image: &Image) -> Result<Vec<(String, String)>> {
    let volume = image.volume();
    let mut facts = vec![
        (
            "length of the image".to_owned(),
            format!("{} bytes", image.size()),
        ),
        ("volume label".to_owned(), format!("{:?}", volume.label)),
    ];
    for (at, boot) in volume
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
        let file = file_at(image, boot.block).map_or("no file", |entry| &entry.path);
        let starts = if boot.bootable {
            "starts"
        } else {
            "does not start"
        };
        let value = format!(
            "{platform} {starts} {file}, {} sectors of 512 bytes first",
            boot.sectors
        );
        facts.push((format!("boot image {}", at + 1), value));
    }
    let sector = image.raw(0, BLOCK, BLOCK)?;
    if sector[..CODE].iter().any(|byte| *byte != 0) {
        let sum = &copy::hash_bytes(&sector[..CODE])[..16];
        facts.push((
            "boot code for sticks and disks".to_owned(),
            format!("one with the SHA-256 {sum}..."),
        ));
    }
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .rev()
            .fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte))
    };
    for (at, entry) in sector[TABLE..TABLE + 4 * ENTRY].chunks(ENTRY).enumerate() {
        if entry[4] != 0 {
            let start = number(&entry[8..12]);
            let length = number(&entry[12..16]);
            let value = format!("{length} sectors from {start} on, type {:02x}", entry[4]);
            facts.push((format!("partition {}", at + 1), value));
        }
    }
    Ok(facts)
}
