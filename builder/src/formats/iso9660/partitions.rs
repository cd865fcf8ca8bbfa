//! ISO images on USB drives and disks, and in copies of whole drives: other data may follow the
//! image, or a partition table may precede it.

use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use super::source::{BLOCK_BYTES, ByteSource, le32, read_range};
use super::volume::{self, VolumeInfo};
use crate::io::quote;

/// Bytes of a sector of a partition table.
const SECTOR_BYTES: u64 = 512;
const MAX_PARTITIONS: u64 = 128;
/// Up to this many bytes after the volume still belong to the image: ISOs are padded with some 300
/// KiB or to the next MiB.
pub(crate) const MAX_PADDING_BYTES: u64 = 64 << 20;

/// The end of the image that begins at the first byte. In a hybrid image the partition table has
/// it, with the padding.
pub(crate) fn image_end(source: &dyn ByteSource, volume: &VolumeInfo) -> u64 {
    let min_end = volume.bytes();
    let max_end = min_end.saturating_add(MAX_PADDING_BYTES).min(source.size());
    let partitions = read_partitions(source).unwrap_or_default();
    let ends = partitions
        .iter()
        .filter(|partition| partition.start == 0)
        .map(|partition| partition.sectors * SECTOR_BYTES);
    ends.filter(|end| (min_end..=max_end).contains(end))
        .max()
        .unwrap_or(min_end)
}

/// Whether a partition of the image begins at this block.
pub(crate) fn has_partition_at(source: &dyn ByteSource, block: u32) -> bool {
    let sector = u64::from(block) * BLOCK_BYTES / SECTOR_BYTES;
    let partitions = read_partitions(source).unwrap_or_default();
    partitions.iter().any(|partition| partition.start == sector)
}

/// Returns an error if `path` is a copy of a whole USB drive or disk. The error names the command
/// that cuts the ISO image out.
pub(crate) fn whole_drive_error(source: &dyn ByteSource, path: &Path) -> Option<anyhow::Error> {
    let what = "this is a copy of a whole USB drive or disk";
    let cut = |start: u64, bytes: u64| {
        ErrorClass::BadInput.error(format!(
            "{what}; cut the image out with `dd if={} of=proxmox.iso conv=excl bs={SECTOR_BYTES} \
             skip={start} count={}`",
            quote::path(path),
            bytes.div_ceil(SECTOR_BYTES)
        ))
    };

    if volume::has_volume(source) {
        let image_end = image_end(source, &volume::read(source).ok()?);
        if source.size() <= image_end.saturating_add(MAX_PADDING_BYTES) {
            return None;
        }
        return Some(cut(0, image_end));
    }

    // Without a readable partition table this is no copy of a drive, and the caller reports the
    // damage.
    let partitions = read_partitions(source).ok()?;
    if partitions.is_empty() {
        return None;
    }

    for Partition { start, .. } in partitions {
        let Some(offset) = start.checked_mul(SECTOR_BYTES) else {
            continue;
        };
        let partition = OffsetSource {
            source,
            start: offset,
        };
        if let Ok(volume) = volume::read(&partition) {
            return Some(cut(start, image_end(&partition, &volume)));
        }
    }

    Some(ErrorClass::BadInput.error(format!(
        "{what}, and no partition of it holds an ISO image; give the ISO file itself"
    )))
}

/// A partition, in sectors.
struct Partition {
    start: u64,
    sectors: u64,
}

/// All partitions. Sources: UEFI specification 2.10, sections 5.2.1 (MBR), 5.3.2 and 5.3.3 (GPT).
fn read_partitions(source: &dyn ByteSource) -> Result<Vec<Partition>> {
    let read = |offset, bytes| read_range(source, offset, bytes, bytes, "the partition table");
    let head = read(0, 2 * SECTOR_BYTES)?;
    let mut found = Vec::new();
    let field = |record: &[u8], at: usize| le32(record, at).map_or(0, u64::from);
    if head[510..512] == [0x55, 0xaa] {
        let records = head[446..510].chunks(16).filter(|record| record[4] != 0);
        found.extend(records.map(|record| Partition {
            start: field(record, 8),
            sectors: field(record, 12),
        }));
    }
    if head[512..].starts_with(b"EFI PART") {
        let head = &head[512..];
        let table = field(head, 72);
        let count = field(head, 80).min(MAX_PARTITIONS);
        let size = field(head, 84).clamp(128, 4096);
        let bytes = read(table * SECTOR_BYTES, count * size)?;
        let records = bytes
            .chunks(usize::try_from(size)?)
            .filter(|record| record[..16] != [0; 16]);
        found.extend(records.map(|record| {
            let start = field(record, 32);
            let last = field(record, 40);
            Partition {
                start,
                sectors: (last + 1).saturating_sub(start),
            }
        }));
    }
    Ok(found)
}

/// The part of `source` that begins at `start`.
struct OffsetSource<'a> {
    source: &'a dyn ByteSource,
    start: u64,
}

impl ByteSource for OffsetSource<'_> {
    fn size(&self) -> u64 {
        self.source.size().saturating_sub(self.start)
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        self.source.read_exact_at(buffer, self.start + offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume of one block of directory: all that makes an ISO image be recognised.
    fn volume() -> Vec<u8> {
        let mut bytes = vec![0; 20 * 2048];
        for (block, kind) in [(16, 1), (17, 255)] {
            bytes[block * 2048] = kind;
            bytes[block * 2048 + 1..block * 2048 + 6].copy_from_slice(b"CD001");
        }
        bytes[16 * 2048 + 80] = 20;
        bytes[16 * 2048 + 129] = 8;
        bytes
    }

    /// Writes a partition into an MBR.
    fn partition(bytes: &mut [u8], start: u8, sectors: u8) {
        bytes[510..512].copy_from_slice(&[0x55, 0xaa]);
        (bytes[450], bytes[454], bytes[458]) = (0x17, start, sectors);
    }

    fn explained(bytes: &Vec<u8>) -> Option<String> {
        whole_drive_error(bytes, Path::new("my drive.img")).map(|error| error.to_string())
    }

    #[test]
    fn the_iso_in_a_partition_is_found_and_what_cuts_it_out_is_told() {
        let mut mbr = vec![0; 64 * 512];
        partition(&mut mbr, 64, 80);
        let mut gpt = vec![0; 64 * 512];
        gpt[512..520].copy_from_slice(b"EFI PART");
        (gpt[512 + 72], gpt[512 + 80], gpt[512 + 84]) = (2, 4, 128);
        (gpt[1024], gpt[1024 + 32], gpt[1024 + 40]) = (1, 64, 143);
        for table in [mbr, gpt] {
            let text = explained(&[table.clone(), volume()].concat()).unwrap();
            assert!(
                text.contains(
                    "`dd if='my drive.img' of=proxmox.iso conv=excl bs=512 skip=64 count=80`"
                ),
                "{text}"
            );
            let text = explained(&[table, vec![0; 40960]].concat()).unwrap();
            assert!(text.contains("no partition of it holds an ISO"), "{text}");
        }
        assert!(explained(&vec![0; 4096]).is_none() && explained(&Vec::new()).is_none());
    }

    #[test]
    fn an_image_ends_with_its_partition() {
        let padding = vec![0; 8 * 512];
        let mut image = [volume(), padding].concat();
        let length = |bytes: &Vec<u8>| image_end(bytes, &super::volume::read(bytes).unwrap());
        assert_eq!(length(&image), 80 * 512);
        partition(&mut image, 0, 88);
        assert_eq!(length(&image), 88 * 512);
        assert_eq!(explained(&image), None);
        image.resize(image.len() + (65 << 20), 1);
        let text = explained(&image).unwrap();
        assert!(text.contains("skip=0 count=88`"), "{text}");
    }
}
