//! System Use entries (SUSP) and the Rock Ridge ones among them, plus zisofs' `ZF`.

use anyhow::Result;

use super::source::{BLOCK_BYTES, ByteSource, WalkBudget, damaged_image_error, le32, read_range};
use super::zisofs::ZisofsParams;

/// Continuation areas that one record may chain.
const MAX_CONTINUATIONS: usize = 32;
/// Longest file name: the kernel's own limit is 255.
const MAX_NAME: usize = 255;
/// Longest target of a symbolic link.
const MAX_TARGET: usize = 4096;

/// What the System Use area of one directory record says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RockRidgeAttributes {
    /// Rock Ridge name, if any.
    pub(crate) name: Option<Vec<u8>>,
    pub(crate) posix: Option<PosixAttributes>,
    /// Target of a symbolic link.
    pub(crate) target: Option<Vec<u8>>,
    /// Whether the last component of `target` continues in the next one.
    component_continues: bool,
    /// The block of the directory that belongs here (`CL`), if it was relocated.
    pub(crate) child_link: Option<u32>,
    /// Whether this is the relocated copy (`RE`), to be left out of listings.
    pub(crate) relocated: bool,
    /// zisofs parameters.
    pub(crate) zisofs: Option<ZisofsParams>,
    /// Bytes to skip at the start of each System Use area (`SP`, only in the root's first record).
    pub(crate) skip: Option<u8>,
}

/// The content of a `PX` entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PosixAttributes {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// The content of a `CE` entry: where the System Use area continues.
struct Continuation {
    block: u32,
    offset: u32,
    bytes: u32,
}

/// Reads the entries in `area`, following continuations.
pub(crate) fn parse(
    source: &dyn ByteSource,
    area: &[u8],
    budget: &mut WalkBudget,
) -> Result<RockRidgeAttributes> {
    let mut attributes = RockRidgeAttributes::default();
    let mut next = parse_area(area, &mut attributes)?;
    for _ in 0..MAX_CONTINUATIONS {
        let Some(at) = next else { break };
        let bytes = u64::from(at.bytes);
        budget.spend(bytes)?;
        let start = u64::from(at.block) * BLOCK_BYTES + u64::from(at.offset);
        let what = "a continuation area";
        let area = read_range(source, start, bytes, 16 * BLOCK_BYTES, what)?;
        next = parse_area(&area, &mut attributes)?;
    }

    if next.is_some() {
        return Err(damaged_image_error(
            "a chain of continuation areas has no end",
        ));
    }
    Ok(attributes)
}

/// Reads one area, and returns its continuation.
fn parse_area(
    mut area: &[u8],
    attributes: &mut RockRidgeAttributes,
) -> Result<Option<Continuation>> {
    let mut next = None;
    while area.len() >= 4 {
        let length = usize::from(area[2]);
        if length < 4 || length > area.len() {
            break;
        }
        let (entry, rest) = area.split_at(length);
        area = rest;
        match &entry[..2] {
            b"ST" => break,
            b"CE" => next = parse_continuation(entry),
            b"SP" => attributes.skip = entry.get(6).copied(),
            b"PX" => attributes.posix = parse_posix(entry),
            b"NM" => add_name(entry, attributes)?,
            b"SL" => add_link_components(entry, attributes)?,
            b"CL" => attributes.child_link = le32(entry, 4),
            b"RE" => attributes.relocated = true,
            b"ZF" => attributes.zisofs = ZisofsParams::from_entry(entry),
            _ => {}
        }
    }
    Ok(next)
}

fn parse_continuation(entry: &[u8]) -> Option<Continuation> {
    Some(Continuation {
        block: le32(entry, 4)?,
        offset: le32(entry, 12)?,
        bytes: le32(entry, 20)?,
    })
}

fn parse_posix(entry: &[u8]) -> Option<PosixAttributes> {
    Some(PosixAttributes {
        mode: le32(entry, 4)?,
        uid: le32(entry, 20)?,
        gid: le32(entry, 28)?,
    })
}

fn add_name(entry: &[u8], attributes: &mut RockRidgeAttributes) -> Result<()> {
    let flags = entry.get(4).copied().unwrap_or_default();
    // Bits 1 and 2 mean "." and "..": those records are known by their ISO name.
    if flags & 0b110 != 0 {
        return Ok(());
    }

    let name = attributes.name.get_or_insert_default();
    name.extend_from_slice(entry.get(5..).unwrap_or_default());
    if name.len() > MAX_NAME {
        return Err(damaged_image_error(&format!(
            "a file name is longer than {MAX_NAME} bytes"
        )));
    }
    Ok(())
}

/// Appends the components of an `SL` entry to the target of a symbolic link.
fn add_link_components(entry: &[u8], attributes: &mut RockRidgeAttributes) -> Result<()> {
    let target = attributes.target.get_or_insert_default();
    let mut rest = entry.get(5..).unwrap_or_default();
    while let [flags, length, tail @ ..] = rest {
        let Some((content, tail)) = tail.split_at_checked(usize::from(*length)) else {
            return Err(damaged_image_error("a symbolic link is cut off"));
        };
        rest = tail;
        if !attributes.component_continues && !target.is_empty() && target.last() != Some(&b'/') {
            target.push(b'/');
        }
        match flags & 0b1110 {
            0b0010 => target.push(b'.'),
            0b0100 => target.extend_from_slice(b".."),
            0b1000 => *target = b"/".to_vec(),
            _ => target.extend_from_slice(content),
        }
        attributes.component_continues = flags & 1 != 0;
        if target.len() > MAX_TARGET {
            return Err(damaged_image_error(&format!(
                "a symbolic link is longer than {MAX_TARGET} bytes"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(area: &[u8]) -> RockRidgeAttributes {
        let mut budget = WalkBudget::new();
        parse(&Vec::new(), area, &mut budget).unwrap()
    }

    #[test]
    fn names_are_joined_from_their_parts() {
        let area = b"NM\x08\x01\x01abcNM\x07\x01\x00de";
        assert_eq!(attributes(area).name.as_deref(), Some(&b"abcde"[..]));
    }

    #[test]
    fn links_know_root_parent_and_continued_components() {
        let table: [(&[u8], &str); 4] = [
            (b"SL\x0c\x01\x00\x08\x00\x00\x03etc", "/etc"),
            (b"SL\x0c\x01\x00\x04\x00\x00\x03run", "../run"),
            (
                b"SL\x0a\x01\x01\x01\x03libSL\x0c\x01\x00\x00\x0264\x00\x01x",
                "lib64/x",
            ),
            (b"SL\x07\x01\x00\x02\x00", "."),
        ];
        for (area, target) in table {
            assert_eq!(attributes(area).target.as_deref(), Some(target.as_bytes()));
        }
    }

    #[test]
    fn an_entry_longer_than_its_area_ends_the_scan() {
        assert_eq!(
            attributes(b"NM\xff\x01\x00abc"),
            RockRidgeAttributes::default()
        );
    }
}
