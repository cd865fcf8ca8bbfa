//! Reads the names in the top folder of an NTFS file system from the raw device.
//!
//! The folder is an index of names: its root stands in the folder's record, the rest in blocks that the
//! record lists. Anybody may have written the file system: every number in it is checked or bounded.

use std::io::{self, Read, Seek, SeekFrom};

use super::bytes::{broken, u16_at, u32_at, wide};

/// The number of the top folder's record.
const TOP: u64 = 5;

/// Types of attributes: a list of those that stand in other records, the root of an index and its blocks.
const LIST: u32 = 0x20;
const ROOT: u32 = 0x90;
const BLOCKS: u32 = 0xa0;

/// The most blocks of an index that are read; system disks have few names at the top.
const MOST: u64 = 4096;

/// Each sector of a record ends with a check number. The bytes that belong there are kept in the record's
/// header.
const SECTOR: usize = 512;

/// The names in the top folder.
pub fn top<D: Read + Seek>(device: &mut D) -> io::Result<Vec<String>> {
    let boot = read(device, 0, SECTOR)?;
    if !boot[3..].starts_with(b"NTFS    ") {
        return Err(broken("it has no boot sector of NTFS"));
    }
    // From 0x81 on the byte is negative and stands for a power of two. Exponents above 31 are of no use.
    let power = |byte: u8| (byte > 0xe0).then(|| 1_u64 << byte.wrapping_neg());
    let cluster =
        power(boot[0x0d]).unwrap_or(u64::from(boot[0x0d])) * u64::from(u16_at(&boot, 0x0b));
    let record = power(boot[0x40]).unwrap_or(u64::from(boot[0x40]) * cluster);
    if !(512..=1 << 21).contains(&cluster) || !(512..=1 << 16).contains(&record) {
        return Err(broken("its boot sector makes no sense"));
    }
    let place = |first: u64, more: u64| {
        let at = first
            .checked_mul(cluster)
            .and_then(|at| at.checked_add(more));
        at.ok_or_else(|| broken("a record lies nowhere"))
    };
    let table = wide(u32_at(&boot, 0x34), u32_at(&boot, 0x30));
    let size = usize::try_from(record).map_err(io::Error::other)?;
    let folder = whole(read(device, place(table, TOP * record)?, size)?, b"FILE")?;
    let mut found = Vec::new();
    let mut runs = Vec::new();
    let mut block = 0;
    let mut at = usize::from(u16_at(&folder, 0x14));
    while u32_at(&folder, at) != u32::MAX && u32_at(&folder, at) != 0 {
        let length = usize::try_from(u32_at(&folder, at + 4)).map_err(io::Error::other)?;
        let attribute = folder
            .get(at..at + length)
            .filter(|found| found.len() >= 24);
        let attribute = attribute.ok_or_else(|| broken("an attribute makes no sense"))?;
        match u32_at(attribute, 0) {
            LIST => return Err(broken("its top folder has more than one record")),
            ROOT => {
                let value = attribute
                    .get(usize::from(u16_at(attribute, 0x14))..)
                    .unwrap_or_default();
                block = u64::from(u32_at(value, 8));
                names(value.get(16..).unwrap_or_default(), &mut found)?;
            }
            BLOCKS => {
                let list = attribute.get(usize::from(u16_at(attribute, 0x20))..);
                runs = runs_of(list.unwrap_or_default())?;
            }
            _ => {}
        }
        at += length;
    }
    if !(512..=1 << 16).contains(&block) {
        return Err(broken("its top folder has no index"));
    }
    let size = usize::try_from(block).map_err(io::Error::other)?;
    let mut left = MOST;
    for (first, count) in runs {
        for number in 0..count.saturating_mul(cluster) / block {
            left = left
                .checked_sub(1)
                .ok_or_else(|| broken("its top folder is too large"))?;
            let bytes = read(device, place(first, number * block)?, size)?;
            // A block that was never used, or is no longer, is no part of the index.
            if bytes.starts_with(b"INDX") {
                names(
                    whole(bytes, b"INDX")?.get(24..).unwrap_or_default(),
                    &mut found,
                )?;
            }
        }
    }
    Ok(found)
}

fn read<D: Read + Seek>(device: &mut D, at: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    device.seek(SeekFrom::Start(at))?;
    device.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Checks a record and restores the last two bytes of each sector.
fn whole(mut bytes: Vec<u8>, magic: &[u8]) -> io::Result<Vec<u8>> {
    let list = usize::from(u16_at(&bytes, 4));
    let count = usize::from(u16_at(&bytes, 6));
    let kept = bytes
        .get(list..list + 2 * count)
        .unwrap_or_default()
        .to_vec();
    if !bytes.starts_with(magic) || kept.len() / 2 != bytes.len() / SECTOR + 1 {
        return Err(broken("a record of it is damaged"));
    }
    for (sector, end) in bytes
        .chunks_exact_mut(SECTOR)
        .zip(kept.chunks_exact(2).skip(1))
    {
        if sector[SECTOR - 2..] != kept[..2] {
            return Err(broken("a record of it was written in part"));
        }
        sector[SECTOR - 2..].copy_from_slice(end);
    }
    Ok(bytes)
}

/// Adds the names in a part of the index, which begins with the place and the length of its entries.
fn names(index: &[u8], found: &mut Vec<String>) -> io::Result<()> {
    let mut at = usize::try_from(u32_at(index, 0)).map_err(io::Error::other)?;
    let end = usize::try_from(u32_at(index, 4))
        .map_err(io::Error::other)?
        .min(index.len());
    while at + 16 <= end {
        let length = usize::from(u16_at(index, at + 8));
        let flags = u16_at(index, at + 12);
        if flags & 2 != 0 {
            return Ok(());
        }
        let name = index.get(at + 16 + 0x42..).unwrap_or_default();
        let name = name.get(..2 * usize::from(*index.get(at + 16 + 0x40).unwrap_or(&0)));
        let name = name.ok_or_else(|| broken("a name in a folder makes no sense"))?;
        if length < 16 {
            return Err(broken("an entry of a folder makes no sense"));
        }
        let letters: Vec<u16> = name
            .chunks_exact(2)
            .map(|two| u16::from_le_bytes([two[0], two[1]]))
            .collect();
        found.push(String::from_utf16_lossy(&letters));
        at += length;
    }
    Ok(())
}

/// Where an attribute lies: first cluster and number of clusters of each part. A part is stored as the sizes
/// of two numbers, then these: its length, and its distance from the part before.
fn runs_of(mut list: &[u8]) -> io::Result<Vec<(u64, u64)>> {
    let mut runs = Vec::new();
    let mut place = 0_i64;
    while let Some((sizes, rest)) = list.split_first().filter(|(sizes, _)| **sizes != 0) {
        let length = usize::from(sizes & 15);
        let distance = usize::from(sizes >> 4);
        let numbers = rest
            .get(..length + distance)
            .filter(|_| (1..=8).contains(&length) && distance <= 8);
        let numbers = numbers.ok_or_else(|| broken("a list of clusters makes no sense"))?;
        let number = |bytes: &[u8]| {
            bytes
                .iter()
                .rev()
                .fold(0_i64, |all, byte| all << 8 | i64::from(*byte))
        };
        let negative = numbers[length..]
            .last()
            .is_some_and(|byte| byte & 0x80 != 0);
        let far = number(&numbers[length..])
            - if negative && distance < 8 {
                1_i64 << (8 * distance)
            } else {
                0
            };
        place = place
            .checked_add(far)
            .ok_or_else(|| broken("a cluster lies nowhere"))?;
        // A part without a distance is a hole.
        if distance > 0 {
            let numbers = (
                u64::try_from(place),
                u64::try_from(number(&numbers[..length])),
            );
            let (Ok(first), Ok(count)) = numbers else {
                return Err(broken("a cluster lies nowhere"));
            };
            runs.push((first, count));
        }
        list = &rest[length + distance..];
    }
    Ok(runs)
}

#[cfg(test)]
mod tests;
