//! The signatures of file systems and swap.

use super::{DiskEnds, MemberGroup, Signature, SignatureKind, format_uuid};

/// Features that the ext3 driver of 2.6.32 does not mount; a file system with one of them is ext4.
const NOT_EXT3_INCOMPATIBLE: u32 = !(0x2 | 0x4 | 0x10);
const NOT_EXT3_READ_ONLY: u32 = !(0x1 | 0x2 | 0x4);
const HAS_JOURNAL: u32 = 0x4;

pub(super) fn find_all(ends: &DiskEnds) -> Vec<Signature> {
    [
        ext(ends),
        xfs(ends),
        swap(ends),
        ntfs(ends),
        btrfs(ends),
        // BitLocker's first sector imitates that of FAT32.
        bitlocker(ends).or_else(|| vfat(ends)),
        iso9660(ends),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn ext(ends: &DiskEnds) -> Option<Signature> {
    const OFFSET: u64 = 1024;
    if !ends.has_magic(OFFSET + 0x38, &[0x53, 0xef]) {
        return None;
    }

    let compatible = ends.u32_at(OFFSET + 0x5c)?;
    let incompatible = ends.u32_at(OFFSET + 0x60)?;
    let read_only = ends.u32_at(OFFSET + 0x64)?;
    let kind = if incompatible & NOT_EXT3_INCOMPATIBLE != 0 || read_only & NOT_EXT3_READ_ONLY != 0 {
        SignatureKind::Ext4
    } else if compatible & HAS_JOURNAL != 0 {
        SignatureKind::Ext3
    } else {
        SignatureKind::Ext2
    };
    Some(
        Signature::new(kind, OFFSET)
            .with_uuid(ends.bytes_at(OFFSET + 0x68, 16))
            .with_label(ends.bytes_at(OFFSET + 0x78, 16)),
    )
}

fn xfs(ends: &DiskEnds) -> Option<Signature> {
    ends.has_magic(0, b"XFSB").then(|| {
        Signature::new(SignatureKind::Xfs, 0)
            .with_uuid(ends.bytes_at(32, 16))
            .with_label(ends.bytes_at(108, 12))
    })
}

/// The magic ends the first page, so its offset depends on the page size of the system that wrote
/// it.
fn swap(ends: &DiskEnds) -> Option<Signature> {
    [4096_u64, 8192, 16384, 65536].into_iter().find_map(|page| {
        let magic = ends.bytes_at(page - 10, 10)?;
        let swap = matches!(
            magic,
            b"SWAPSPACE2" | b"SWAP-SPACE" | b"S1SUSPEND\0" | b"S2SUSPEND\0"
        );
        swap.then(|| {
            Signature::new(SignatureKind::Swap, page - 10)
                .with_uuid(ends.bytes_at(0x40c, 16))
                .with_label(ends.bytes_at(0x41c, 16))
        })
    })
}

pub(super) fn ntfs(ends: &DiskEnds) -> Option<Signature> {
    let known = ends.has_magic(3, b"NTFS    ") || ends.has_magic(3, b"EXFAT   ");
    known.then(|| Signature::new(SignatureKind::Ntfs, 3))
}

pub(super) fn bitlocker(ends: &DiskEnds) -> Option<Signature> {
    ends.has_magic(3, b"-FVE-FS-")
        .then(|| Signature::new(SignatureKind::Bitlocker, 3))
}

/// One btrfs may span many disks. Each carries the file system's id and the number of disks.
fn btrfs(ends: &DiskEnds) -> Option<Signature> {
    const OFFSET: u64 = 64 << 10;
    if !ends.has_magic(OFFSET + 64, b"_BHRfS_M") {
        return None;
    }

    let id = ends.bytes_at(OFFSET + 32, 16)?;
    let mut found = Signature::new(SignatureKind::Btrfs, OFFSET)
        .with_uuid(Some(id))
        .with_label(ends.bytes_at(OFFSET + 0x12b, 256));
    found.group = Some(MemberGroup {
        name: String::new(),
        id: format_uuid(id),
        member_count: ends.u64_at(OFFSET + 136),
    });
    Some(found)
}

fn vfat(ends: &DiskEnds) -> Option<Signature> {
    if !ends.has_magic(510, &[0x55, 0xaa]) {
        return None;
    }
    let label_at = if ends.has_magic(0x52, b"FAT32") {
        0x47
    } else if ends.has_magic(0x36, b"FAT1") || ends.has_magic(0x36, b"FAT ") {
        0x2b
    } else {
        return None;
    };
    Some(Signature::new(SignatureKind::Vfat, 0).with_label(ends.bytes_at(label_at, 11)))
}

fn iso9660(ends: &DiskEnds) -> Option<Signature> {
    const OFFSET: u64 = 32 << 10;
    ends.has_magic(OFFSET + 1, b"CD001").then(|| {
        Signature::new(SignatureKind::Iso9660, OFFSET).with_label(ends.bytes_at(OFFSET + 40, 32))
    })
}
