//! The signatures of disks that are part of something larger: LVM, RAID, ZFS, LUKS.

use super::{DiskEnds, Signature, SignatureKind, decode_label, firmware, format_uuid, zfs};

pub(super) fn find_all(ends: &DiskEnds) -> Vec<Signature> {
    let single = [
        lvm(ends),
        lvm1(ends),
        luks(ends),
        zfs::find(ends),
        vmfs(ends),
        drbd(ends),
        bcache(ends),
        bluestore(ends),
    ];
    let mut found: Vec<Signature> = single.into_iter().flatten().collect();
    found.extend(md(ends));
    found.extend(firmware::find(ends));
    found
}

fn lvm(ends: &DiskEnds) -> Option<Signature> {
    let (label, header) = lvm_label_and_header(ends)?;
    let mut found = Signature::new(SignatureKind::LvmPv, label);
    found.uuid = ends.bytes_at(header, 32).map(decode_label);
    let area = first_metadata_area(ends, header);
    if area.is_some_and(|area| is_in_no_group(ends, area)) {
        return Some(found);
    }

    // The group is unknown if the metadata is missing or lies outside the part that is read.
    let group = area.and_then(|area| group_name_and_id(ends, area));
    let (name, id) = group.unwrap_or_default();
    Some(found.with_group(name, id))
}

/// The label lies in one of the first four sectors and says where the header is.
fn lvm_label_and_header(ends: &DiskEnds) -> Option<(u64, u64)> {
    let label = (0..4_u64)
        .map(|sector| sector * 512)
        .find(|at| ends.has_magic(*at, b"LABELONE") && ends.has_magic(at + 24, b"LVM2 001"))?;
    Some((label, label + u64::from(ends.u32_at(label + 20)?)))
}

/// The id of a physical volume, without dashes, and the whole metadata of its group.
pub(super) fn lvm_id_and_metadata(ends: &DiskEnds) -> Option<(String, String)> {
    let (_, header) = lvm_label_and_header(ends)?;
    let id = decode_label(ends.bytes_at(header, 32)?);
    let area = first_metadata_area(ends, header)?;
    let length = ends.u64_at(area.checked_add(48)?)?;
    Some((id, metadata_text(ends, area, length)?))
}

/// The offset of the first metadata area. The header ends with two lists of areas, first for data
/// and then for metadata, each ended by an entry of zeroes.
fn first_metadata_area(ends: &DiskEnds, header: u64) -> Option<u64> {
    let mut lists_ended = 0;
    // The lists lie inside the header's sector, so there can't be more than 32 entries of 16 bytes.
    for entry in 0..32 {
        match ends.u64_at(header + 40 + 16 * entry)? {
            0 if lists_ended == 1 => break,
            0 => lists_ended += 1,
            offset if lists_ended == 1 => return Some(offset),
            _ => {}
        }
    }
    None
}

/// The size of the header of an LVM metadata area, and the magic at its fifth byte.
const LVM_AREA_HEADER_SIZE: u64 = 512;
const LVM_AREA_MAGIC: &[u8] = b" LVM2 x[5A%r0N*>";

/// A metadata area that holds no text belongs to a physical volume that is in no group.
fn is_in_no_group(ends: &DiskEnds, area: u64) -> bool {
    ends.has_magic(area.saturating_add(40), &[0; 16]) && ends.has_magic(area + 4, LVM_AREA_MAGIC)
}

/// Reads the start of the metadata text, `NAME {\nid = "ID"\n`.
fn group_name_and_id(ends: &DiskEnds, area: u64) -> Option<(String, String)> {
    const PREFIX_LEN: u64 = 256;

    let text = metadata_text(ends, area, PREFIX_LEN)?;
    let (name, rest) = text.split_once(" {")?;
    let id = rest.split_once("id = \"")?.1.split_once('"')?.0;
    Some((name.to_owned(), id.to_owned()))
}

/// Reads `length` bytes of the current metadata from the ring buffer that follows the area's
/// header.
fn metadata_text(ends: &DiskEnds, area: u64, length: u64) -> Option<String> {
    if !ends.has_magic(area.checked_add(4)?, LVM_AREA_MAGIC) {
        return None;
    }
    let size = ends.u64_at(area + 32)?;
    let offset = ends.u64_at(area + 40)?;
    if !(LVM_AREA_HEADER_SIZE..size).contains(&offset) {
        return None;
    }

    let before_wrap = usize::try_from(length.min(size - offset)).ok()?;
    let after_wrap = usize::try_from(length).ok()? - before_wrap;
    let mut bytes = ends
        .bytes_at(area.checked_add(offset)?, before_wrap)?
        .to_vec();
    bytes.extend(ends.bytes_at(area + LVM_AREA_HEADER_SIZE, after_wrap)?);
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn luks(ends: &DiskEnds) -> Option<Signature> {
    ends.has_magic(0, b"LUKS\xba\xbe").then(|| {
        let mut found = Signature::new(SignatureKind::Luks, 0);
        found.uuid = ends.bytes_at(168, 40).map(decode_label);
        found
    })
}

/// Metadata 1.1 is at the start, 1.2 at 4 KiB, 1.0 at least 8 KiB before the end, 0.90 in the last
/// whole 64 KiB.
fn md(ends: &DiskEnds) -> Vec<Signature> {
    const MAGIC: [u8; 4] = [0xfc, 0x4e, 0x2b, 0xa9];
    let v1_0_offset = (ends.size / 512)
        .checked_sub(16)
        .map(|sectors| (sectors & !7) * 512);
    let mut found: Vec<Signature> = [Some(0), Some(4096), v1_0_offset]
        .into_iter()
        .flatten()
        .filter(|at| ends.has_magic(*at, &MAGIC) && ends.u32_at(*at + 4) == Some(1))
        .map(|at| {
            let name = ends.bytes_at(at + 32, 32).map_or_default(decode_label);
            let id = ends.bytes_at(at + 16, 16).map_or_default(format_uuid);
            Signature::new(SignatureKind::MdRaid, at)
                .with_uuid(ends.bytes_at(at + 168, 16))
                .with_group(name, id)
        })
        .collect();

    let v0_90_offset = (ends.size / (64 << 10))
        .checked_sub(1)
        .map(|units| units * (64 << 10));
    if let Some(at) = v0_90_offset
        && ends.has_magic(at, &MAGIC)
        && ends.u32_at(at + 4) == Some(0)
    {
        let id: Vec<u8> = [20, 52, 56, 60]
            .into_iter()
            .filter_map(|word| ends.bytes_at(at + word, 4))
            .flatten()
            .copied()
            .collect();
        found.push(Signature::new(SignatureKind::MdRaid, at).with_group("", format_uuid(&id)));
    }
    found
}

/// LVM 1 keeps the name of the group outside of what is read here.
fn lvm1(ends: &DiskEnds) -> Option<Signature> {
    let known = ends.has_magic(0, b"HM\x01\0") || ends.has_magic(0, b"HM\x02\0");
    known.then(|| Signature::new(SignatureKind::LvmPv, 0).with_group("", ""))
}

/// A datastore may span several disks. Its id is 512 bytes after the header.
fn vmfs(ends: &DiskEnds) -> Option<Signature> {
    const AT: u64 = 1 << 20;
    if !ends.has_magic(AT, &[0x0d, 0xd0, 0x01, 0xc0]) {
        return None;
    }
    let id = ends
        .bytes_at(AT + 512 + 20, 35)
        .map(decode_label)
        .filter(|id| !id.is_empty());
    let found = Signature::new(SignatureKind::Vmfs, AT);
    Some(match id {
        Some(id) => found.with_group("", id),
        None => found,
    })
}

/// Finds DRBD 8.3, 8.4 and 9, but only with internal metadata, which is in the last block.
fn drbd(ends: &DiskEnds) -> Option<Signature> {
    let at = ends.size.checked_sub(4096)?;
    let magic = (0x6b..=0x6d).any(|last| ends.has_magic(at + 60, &[0x83, 0x74, 0x02, last]));
    magic.then(|| Signature::new(SignatureKind::Drbd, at))
}

fn bcache(ends: &DiskEnds) -> Option<Signature> {
    const MAGIC: [u8; 16] = [
        0xc6, 0x85, 0x73, 0xf6, 0x4e, 0x1a, 0x45, 0xca, 0x82, 0x65, 0xf5, 0x7f, 0x48, 0xba, 0x6d,
        0x81,
    ];
    ends.has_magic(4096 + 24, &MAGIC)
        .then(|| Signature::new(SignatureKind::Bcache, 4096))
}

/// The label begins with two lines of text, of which the second is the OSD's UUID.
fn bluestore(ends: &DiskEnds) -> Option<Signature> {
    const MAGIC: &[u8] = b"bluestore block device\n";
    ends.has_magic(0, MAGIC).then(|| Signature {
        uuid: ends.bytes_at(MAGIC.len() as u64, 36).map(decode_label),
        ..Signature::new(SignatureKind::Bluestore, 0)
    })
}
