//! Lists the root directory of an NTFS file system from the raw device.
//!
//! A directory is an index of names. The root of the index is in the directory's MFT record, and
//! the rest in blocks that the record lists. Anybody may have written the file system, so every
//! number in it is checked or bounded.

use std::io::{self, Read, Seek};

use super::bytes::{corrupt, join_u64, read_at, to_usize, u16_at, u32_at};

/// The number of the root directory's MFT record.
const ROOT_DIRECTORY_RECORD: u64 = 5;

/// Types of attributes: a list of those in other records, the root of an index, and its blocks.
const ATTRIBUTE_LIST: u32 = 0x20;
const INDEX_ROOT: u32 = 0x90;
const INDEX_ALLOCATION: u32 = 0xa0;

/// The most index blocks that are read. System disks have few names in the root directory.
const MAX_INDEX_BLOCKS: u64 = 4096;

/// Each sector of a record ends with an update sequence number. The bytes that belong there are
/// kept in the record's header.
const SECTOR_SIZE: usize = 512;

/// The names in the root directory.
pub fn list_root_directory<D: Read + Seek>(device: &mut D) -> io::Result<Vec<String>> {
    let boot = read_at(device, 0, SECTOR_SIZE as u64)?;
    if !boot[3..].starts_with(b"NTFS    ") {
        return Err(corrupt("it has no boot sector of NTFS"));
    }

    // From 0x81 on the byte is negative and stands for a power of two. Exponents above 31 are of no
    // use.
    let as_power_of_two = |byte: u8| (byte > 0xe0).then(|| 1_u64 << byte.wrapping_neg());
    let cluster_size = as_power_of_two(boot[0x0d]).unwrap_or(u64::from(boot[0x0d]))
        * u64::from(u16_at(&boot, 0x0b));
    let record_size = as_power_of_two(boot[0x40]).unwrap_or(u64::from(boot[0x40]) * cluster_size);
    if !(512..=1 << 21).contains(&cluster_size) || !(512..=1 << 16).contains(&record_size) {
        return Err(corrupt("its boot sector makes no sense"));
    }

    let byte_offset = |first: u64, extra: u64| {
        let at = first
            .checked_mul(cluster_size)
            .and_then(|at| at.checked_add(extra));
        at.ok_or_else(|| corrupt("a record lies nowhere"))
    };
    let mft_cluster = join_u64(u32_at(&boot, 0x34), u32_at(&boot, 0x30));
    let record_offset = byte_offset(mft_cluster, ROOT_DIRECTORY_RECORD * record_size)?;
    let directory = apply_fixups(read_at(device, record_offset, record_size)?, b"FILE")?;

    let mut found = Vec::new();
    let mut runs = Vec::new();
    let mut block_size = 0;
    let mut at = usize::from(u16_at(&directory, 0x14));
    while u32_at(&directory, at) != u32::MAX && u32_at(&directory, at) != 0 {
        let length = to_usize(u32_at(&directory, at + 4))?;
        let attribute = directory
            .get(at..at + length)
            .filter(|found| found.len() >= 24);
        let attribute = attribute.ok_or_else(|| corrupt("an attribute makes no sense"))?;
        match u32_at(attribute, 0) {
            ATTRIBUTE_LIST => return Err(corrupt("its root directory has more than one record")),
            INDEX_ROOT => {
                let value = attribute
                    .get(usize::from(u16_at(attribute, 0x14))..)
                    .unwrap_or_default();
                block_size = u64::from(u32_at(value, 8));
                collect_names(value.get(16..).unwrap_or_default(), &mut found)?;
            }
            INDEX_ALLOCATION => {
                let list = attribute.get(usize::from(u16_at(attribute, 0x20))..);
                runs = decode_runs(list.unwrap_or_default())?;
            }
            _ => {}
        }
        at += length;
    }

    if !(512..=1 << 16).contains(&block_size) {
        return Err(corrupt("its root directory has no index"));
    }

    let mut blocks_left = MAX_INDEX_BLOCKS;
    for (first, count) in runs {
        for number in 0..count.saturating_mul(cluster_size) / block_size {
            blocks_left = blocks_left
                .checked_sub(1)
                .ok_or_else(|| corrupt("its root directory is too large"))?;
            let bytes = read_at(device, byte_offset(first, number * block_size)?, block_size)?;
            // A block that was never used, or is no longer, is no part of the index.
            if bytes.starts_with(b"INDX") {
                let block = apply_fixups(bytes, b"INDX")?;
                collect_names(block.get(24..).unwrap_or_default(), &mut found)?;
            }
        }
    }
    Ok(found)
}

/// Checks a record and restores the last two bytes of each sector.
fn apply_fixups(mut bytes: Vec<u8>, magic: &[u8]) -> io::Result<Vec<u8>> {
    let fixups_offset = usize::from(u16_at(&bytes, 4));
    let count = usize::from(u16_at(&bytes, 6));
    let fixups = bytes
        .get(fixups_offset..fixups_offset + 2 * count)
        .unwrap_or_default()
        .to_vec();
    if !bytes.starts_with(magic) || fixups.len() / 2 != bytes.len() / SECTOR_SIZE + 1 {
        return Err(corrupt("a record of it is damaged"));
    }

    let (sectors, _) = bytes.as_chunks_mut::<SECTOR_SIZE>();
    let (pairs, _) = fixups.as_chunks::<2>();
    for (sector, original) in sectors.iter_mut().zip(&pairs[1..]) {
        if sector[SECTOR_SIZE - 2..] != fixups[..2] {
            return Err(corrupt("a record of it was written in part"));
        }
        sector[SECTOR_SIZE - 2..].copy_from_slice(original);
    }
    Ok(bytes)
}

/// Appends the names in one node of the index, which begins with the offset and end of its entries.
fn collect_names(index: &[u8], found: &mut Vec<String>) -> io::Result<()> {
    let mut at = to_usize(u32_at(index, 0))?;
    let end = to_usize(u32_at(index, 4))?.min(index.len());

    while at + 16 <= end {
        let length = usize::from(u16_at(index, at + 8));
        let flags = u16_at(index, at + 12);
        // The last entry of a node has no name.
        if flags & 2 != 0 {
            return Ok(());
        }

        let name = index.get(at + 16 + 0x42..).unwrap_or_default();
        let name = name.get(..2 * usize::from(*index.get(at + 16 + 0x40).unwrap_or(&0)));
        let name = name.ok_or_else(|| corrupt("a name in a directory makes no sense"))?;
        if length < 16 {
            return Err(corrupt("an entry of a directory makes no sense"));
        }

        found.push(String::from_utf16le_lossy(name));
        at += length;
    }
    Ok(())
}

/// Decodes a run list into the first cluster and the number of clusters of each run. A run is
/// stored as the sizes of two numbers, and then the numbers: its length, and its distance from the
/// previous run.
fn decode_runs(mut list: &[u8]) -> io::Result<Vec<(u64, u64)>> {
    let mut runs = Vec::new();
    let mut cluster = 0_i64;
    while let Some((sizes, rest)) = list.split_first().filter(|(sizes, _)| **sizes != 0) {
        let length = usize::from(sizes & 15);
        let distance = usize::from(sizes >> 4);
        let numbers = match rest.get(..length + distance) {
            Some(numbers) if (1..=8).contains(&length) && distance <= 8 => numbers,
            _ => return Err(corrupt("a list of clusters makes no sense")),
        };

        let number = |bytes: &[u8]| {
            bytes
                .iter()
                .rev()
                .fold(0_i64, |all, byte| all << 8 | i64::from(*byte))
        };
        let negative = numbers[length..]
            .last()
            .is_some_and(|byte| byte & 0x80 != 0);
        let delta = number(&numbers[length..])
            - if negative && distance < 8 {
                1_i64 << (8 * distance)
            } else {
                0
            };
        cluster = cluster
            .checked_add(delta)
            .ok_or_else(|| corrupt("a cluster lies nowhere"))?;

        // A run without a distance is a hole.
        if distance > 0 {
            let first = u64::try_from(cluster).map_err(|_| corrupt("a cluster lies nowhere"))?;
            let count = u64::try_from(number(&numbers[..length]))
                .map_err(|_| corrupt("a cluster lies nowhere"))?;
            runs.push((first, count));
        }
        list = &rest[length + distance..];
    }
    Ok(runs)
}

#[cfg(test)]
mod tests;
