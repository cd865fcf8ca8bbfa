//! Directory records (ECMA-119 section 9) and the walk over all directories.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;

use anyhow::Result;

use super::content::Extent;
use super::entry::{EntryKind, IsoEntry};
use super::rockridge::{self, PosixAttributes, RockRidgeAttributes};
use super::source::{
    BLOCK_BYTES, ByteSource, WalkBudget, check_range, damaged_image_error, le32, read_block,
    read_range,
};

/// Longest directory, in bytes: some 200 000 records.
const MAX_DIRECTORY_BYTES: u64 = 32 << 20;
/// Longest path.
const MAX_PATH: usize = 4096;
/// Shortest record: 33 bytes and a name of one.
const MIN_RECORD_BYTES: usize = 34;

const FLAG_DIRECTORY: u8 = 0x02;
const FLAG_ASSOCIATED: u8 = 0x04;
const FLAG_MORE_EXTENTS: u8 = 0x80;

/// The entries of the tree below `root`, by path, and whether the image has Rock Ridge. Directories
/// that `should_enter` rejects are listed, but their content is not.
pub(crate) fn walk(
    source: &dyn ByteSource,
    root: (u32, u32),
    should_enter: &dyn Fn(&str) -> bool,
) -> Result<(BTreeMap<String, IsoEntry>, bool)> {
    let mut budget = WalkBudget::new();
    let skip = system_use_skip(source, root.0, &mut budget)?;
    let has_rock_ridge = skip.is_some();
    let skip = skip.unwrap_or(0);
    let mut entries = BTreeMap::new();
    let mut seen = HashSet::new();
    let mut pending = vec![(String::new(), root.0, root.1)];
    entries.insert("/".to_owned(), IsoEntry::root(root));

    while let Some((path, block, bytes)) = pending.pop() {
        let is_new = seen.insert(block);
        if !is_new {
            return Err(damaged_image_error(&format!(
                "directory {path}/ contains itself"
            )));
        }
        for entry in read_directory(source, &path, (block, bytes), skip, &mut budget)? {
            if entry.kind == EntryKind::Directory && should_enter(&entry.path) {
                let extent = entry.extents.first().copied().unwrap_or_default();
                let bytes = u32::try_from(extent.bytes).unwrap_or(u32::MAX);
                pending.push((entry.path.clone(), extent.block, bytes));
            }
            if let Some(duplicate) = entries.insert(entry.path.clone(), entry) {
                return Err(damaged_image_error(&format!(
                    "it has two entries named {}",
                    duplicate.path
                )));
            }
        }
    }
    Ok((entries, has_rock_ridge))
}

/// How many bytes to skip in each System Use area, from the `SP` entry in the root's first record.
/// `None` without Rock Ridge.
fn system_use_skip(
    source: &dyn ByteSource,
    block: u32,
    budget: &mut WalkBudget,
) -> Result<Option<u8>> {
    let bytes = read_block(source, block.into(), "the root directory")?;
    let length = usize::from(bytes[0]);
    let Some(record) = bytes
        .get(..length)
        .filter(|record| record.len() >= MIN_RECORD_BYTES)
    else {
        return Err(damaged_image_error(
            "its root directory starts with a broken record",
        ));
    };
    Ok(rockridge::parse(source, &record[MIN_RECORD_BYTES..], budget)?.skip)
}

/// The entries of one directory, without `.`, `..` and relocated copies.
fn read_directory(
    source: &dyn ByteSource,
    parent: &str,
    (block, length): (u32, u32),
    skip: u8,
    budget: &mut WalkBudget,
) -> Result<Vec<IsoEntry>> {
    budget.spend(length.into())?;
    let what = format!("directory {parent}/");
    let offset = u64::from(block) * BLOCK_BYTES;
    let bytes = read_range(source, offset, length.into(), MAX_DIRECTORY_BYTES, &what)?;

    let mut entries = Vec::new();
    let mut pending_extents: Vec<Extent> = Vec::new();
    for record in split_records(&bytes, &what)? {
        let extent = Extent {
            block: le32(record, 2).unwrap_or_default(),
            bytes: le32(record, 10).unwrap_or_default().into(),
        };
        let flags = record[25];
        let name_length = usize::from(record[32]);
        let Some(name) = record.get(33..33 + name_length) else {
            return Err(damaged_image_error(&format!(
                "{what} has a record whose name is cut off"
            )));
        };
        if matches!(name, [] | [0 | 1]) || flags & FLAG_ASSOCIATED != 0 {
            continue;
        }

        pending_extents.push(extent);
        if flags & FLAG_MORE_EXTENTS != 0 {
            continue;
        }

        let extents = std::mem::take(&mut pending_extents);
        budget.count_entry()?;
        let area = record
            .get(33 + name_length + (1 - name_length % 2) + usize::from(skip)..)
            .unwrap_or_default();
        let attributes = rockridge::parse(source, area, budget)?;
        if !attributes.relocated {
            entries.push(make_entry(
                source, parent, name, flags, extents, attributes,
            )?);
        }
    }
    Ok(entries)
}

/// Splits a directory into its records. They never cross a block boundary; the rest of a block is
/// zero.
fn split_records<'a>(bytes: &'a [u8], what: &str) -> Result<Vec<&'a [u8]>> {
    let mut found = Vec::new();
    for block in bytes.chunks(usize::try_from(BLOCK_BYTES)?) {
        let mut rest = block;
        while let Some(&length) = rest.first().filter(|&&length| length != 0) {
            let length = usize::from(length);
            if length < MIN_RECORD_BYTES || length > rest.len() {
                return Err(damaged_image_error(&format!(
                    "{what} has a record of {length} bytes"
                )));
            }
            let (record, tail) = rest.split_at(length);
            found.push(record);
            rest = tail;
        }
    }
    Ok(found)
}

fn make_entry(
    source: &dyn ByteSource,
    parent: &str,
    iso_name: &[u8],
    flags: u8,
    mut extents: Vec<Extent>,
    attributes: RockRidgeAttributes,
) -> Result<IsoEntry> {
    let name = attributes
        .name
        .unwrap_or_else(|| plain_name(iso_name).to_vec());
    if matches!(name.as_slice(), b"" | b"." | b"..")
        || name.iter().any(|byte| matches!(byte, b'/' | 0))
    {
        return Err(damaged_image_error(&format!(
            "directory {parent}/ has an entry with the name {:?}",
            printable_name(&name)
        )));
    }

    let name = printable_name(&name);
    let path = format!("{parent}/{name}");
    if path.len() > MAX_PATH {
        return Err(damaged_image_error(&format!(
            "a path is longer than {MAX_PATH} bytes"
        )));
    }

    let is_directory = flags & FLAG_DIRECTORY != 0 || attributes.child_link.is_some();
    let default_mode = if is_directory { 0o040_555 } else { 0o100_444 };
    let PosixAttributes { mode, uid, gid } = attributes.posix.unwrap_or(PosixAttributes {
        mode: default_mode,
        uid: 0,
        gid: 0,
    });
    if let Some(block) = attributes.child_link {
        extents = vec![Extent {
            block,
            bytes: relocated_length(source, block)?,
        }];
    }

    let kind = if is_directory {
        EntryKind::Directory
    } else if let Some(target) = attributes.target {
        EntryKind::Link(printable_name(&target))
    } else if mode & 0o170_000 == 0o100_000 {
        EntryKind::File
    } else {
        EntryKind::Special
    };
    if kind == EntryKind::File {
        extents.retain(|extent| extent.bytes > 0);
        for extent in &extents {
            check_range(source, extent.offset(), extent.bytes, &path)?;
        }
    }

    Ok(IsoEntry {
        path,
        zisofs: if kind == EntryKind::File {
            attributes.zisofs
        } else {
            None
        },
        kind,
        mode: mode & 0o7777,
        uid,
        gid,
        extents,
    })
}

/// Text that is safe to print and differs for different bytes. Control characters, invalid UTF-8
/// and U+FFFD itself become U+FFFD and two hexadecimal digits for each byte.
fn printable_name(bytes: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing into a String cannot fail.
            let _ = write!(text, "\u{fffd}{byte:02x}");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == char::REPLACEMENT_CHARACTER || character.is_control() {
                escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(character);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

/// Length of a relocated directory, from its own first record.
fn relocated_length(source: &dyn ByteSource, block: u32) -> Result<u64> {
    let bytes = read_block(source, block.into(), "a relocated directory")?;
    Ok(le32(&bytes, 10).unwrap_or_default().into())
}

/// The ISO name without version and without the dot of an empty extension.
fn plain_name(name: &[u8]) -> &[u8] {
    let name = name.split(|&byte| byte == b';').next().unwrap_or_default();
    name.strip_suffix(b".").unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_names_stay_different_whatever_their_bytes() {
        let names: [&[u8]; 8] = [
            b"caf\xe9",
            b"caf\xe8",
            "caf\u{e9}".as_bytes(),
            b"cafe9",
            "caf\u{fffd}e9".as_bytes(),
            b"caf\xef\xbf",
            b"caf\n",
            b"caf\x1b",
        ];
        let readable: HashSet<String> = names.iter().map(|name| printable_name(name)).collect();
        assert_eq!(readable.len(), names.len(), "{readable:?}");
        assert!(
            readable.contains("caf\u{e9}") && readable.contains("caf\u{fffd}e9"),
            "{readable:?}"
        );
        assert!(
            !readable.iter().any(|name| name.contains(char::is_control)),
            "{readable:?}"
        );
    }
}
