//! The signatures of partition tables.

use super::{DiskEnds, PartitionTable, Signature, SignatureKind, filesystems};

pub(super) fn find_all(ends: &DiskEnds) -> Vec<Signature> {
    let mut found = gpt(ends);
    found.extend(dos(ends));
    found
}

/// Finds both copies, since a table whose first copy was overwritten can be restored from the
/// second.
fn gpt(ends: &DiskEnds) -> Vec<Signature> {
    [512, 4096]
        .into_iter()
        .flat_map(|sector| [(sector, sector), (ends.size.saturating_sub(sector), sector)])
        .filter(|(at, _)| ends.has_magic(*at, b"EFI PART"))
        .map(|(at, sector)| {
            let mut found = Signature::new(SignatureKind::Gpt, at);
            found.table = Some(gpt_entries(ends, at, sector));
            found
        })
        .collect()
}

/// `wipefs -a` zeroes only the magic of both headers, and Proxmox's "Wipe Disk" then also the start of
/// the disk. The second header alone proves nothing: it outlasts a later use of the whole disk, such
/// as by Ceph or plain dm-crypt.
pub(super) fn wiped_gpt(ends: &DiskEnds, first_nonzero_offset: u64) -> Option<Signature> {
    /// No magic, the revision 1.0, and a length of 92 bytes.
    const WIPED_HEADER: &[u8] = b"\0\0\0\0\0\0\0\0\0\0\x01\0\x5c\0\0\0";

    [512, 4096].into_iter().find_map(|sector| {
        // A header has the number of its own sector.
        let is_wiped =
            |at: u64| ends.has_magic(at, WIPED_HEADER) && ends.u64_at(at + 24) == Some(at / sector);
        let has_wiped_mbr = ends.has_magic(450, &[0xee]) && ends.has_magic(510, &[0, 0]);
        let is_start_wiped =
            first_nonzero_offset >= ends.tail_offset || (has_wiped_mbr && is_wiped(sector));
        let last = ends.size.checked_sub(sector)?;
        (is_start_wiped && is_wiped(last)).then(|| Signature::new(SignatureKind::WipedGpt, last))
    })
}

/// The header says in which sector the entries begin. Entries that were not read count as one
/// partition, so that no table is taken for an empty one.
fn gpt_entries(ends: &DiskEnds, header: u64, sector: u64) -> PartitionTable {
    /// The type of the partition that UEFI starts from, and that of the one in which GRUB lies.
    const BOOT: [[u8; 16]; 2] = [
        [
            0x28, 0x73, 0x2a, 0xc1, 0x1f, 0xf8, 0xd2, 0x11, 0xba, 0x4b, 0, 0xa0, 0xc9, 0x3e, 0xc9,
            0x3b,
        ],
        *b"Hah!IdontNeedEFI",
    ];
    let entries = || {
        let at = ends.u64_at(header + 72)?.checked_mul(sector)?;
        let count = ends.u32_at(header + 80)?.min(1024);
        let size = u64::from(ends.u32_at(header + 84)?.min(4096));
        (0..u64::from(count))
            .map(|number| ends.bytes_at(at.checked_add(number * size)?, 16))
            .collect::<Option<Vec<_>>>()
    };

    let Some(entries) = entries() else {
        return PartitionTable {
            partitions: 1,
            is_bootable: false,
        };
    };
    let used = entries
        .iter()
        .filter(|kind| kind.iter().any(|byte| *byte != 0));
    PartitionTable {
        partitions: used.count(),
        is_bootable: entries
            .iter()
            .any(|kind| BOOT.iter().any(|boot| boot == kind)),
    }
}

/// 55 AA also ends the boot sector of FAT and NTFS, and a boot loader alone has no entries. So the
/// four entries must be valid too: either all zero, or with the status 00 or 80.
fn dos(ends: &DiskEnds) -> Option<Signature> {
    let boot_sector = filesystems::ntfs(ends).is_some()
        || filesystems::bitlocker(ends).is_some()
        || ends.has_magic(0x36, b"FAT")
        || ends.has_magic(0x52, b"FAT32");
    if !ends.has_magic(510, &[0x55, 0xaa]) || boot_sector {
        return None;
    }

    let entries: Vec<&[u8]> = (0..4_u64)
        .filter_map(|entry| ends.bytes_at(446 + 16 * entry, 16))
        .collect();
    let is_empty = |entry: &&[u8]| entry.iter().all(|byte| *byte == 0);
    let is_valid =
        |entry: &&[u8]| is_empty(entry) || (matches!(entry[0], 0 | 0x80) && entry[4] != 0);
    if !entries.iter().all(is_valid) {
        return None;
    }

    // The entry that protects a GPT from old programs (type 0xee) is not a partition.
    let partitions = entries
        .iter()
        .filter(|entry| !is_empty(entry) && entry[4] != 0xee)
        .count();
    let is_bootable = entries.iter().any(|entry| entry[0] == 0x80) || has_linux_boot_loader(ends);
    Some(Signature {
        table: Some(PartitionTable {
            partitions,
            is_bootable,
        }),
        ..Signature::new(SignatureKind::DosTable, 510)
    })
}

/// GRUB and LILO write their names into the first sector. Other code there may come from any
/// partitioning program.
fn has_linux_boot_loader(ends: &DiskEnds) -> bool {
    let code = ends.bytes_at(0, 440).unwrap_or_default();
    code.windows(4)
        .any(|four| four == b"GRUB" || four == b"LILO")
}
