//! Members of firmware RAIDs: what the option ROM of a main board or of a cheap controller writes
//! near the end of a disk.
//!
//! The magic numbers and their offsets are those of libblkid (util-linux, libblkid/src/superblocks,
//! read), so a disk that `blkid` calls a RAID member is one here too. A short magic number counts
//! only if its checksum is right.

use super::{DiskEnds, Signature, SignatureKind};

/// Where Promise's controllers write, in sectors before the end.
const PROMISE_SECTORS: [u64; 13] = [
    63, 255, 256, 16, 399, 591, 675, 735, 911, 974, 991, 951, 3087,
];

pub(super) fn find(ends: &DiskEnds) -> Option<Signature> {
    let before_the_end = |sectors: u64| {
        (ends.size / 512)
            .checked_sub(sectors)
            .map(|sector| sector * 512)
    };

    // Intel's is in the last sector but one, whether sectors have 512 or 4096 bytes.
    let mut intel_offsets = [2, 16].into_iter().filter_map(before_the_end);
    if let Some(offset) = intel_offsets.find(|at| ends.has_magic(*at, b"Intel Raid ISM Cfg Sig. "))
    {
        let family = ends.u32_at(offset + 48).unwrap_or_default();
        return Some(
            Signature::new(SignatureKind::FirmwareRaid, offset)
                .with_group("", format!("intel-{family:08x}")),
        );
    }

    let last_sector = before_the_end(1)?;
    let magics: [(Option<u64>, &[u8]); 11] = [
        // SNIA DDF, in both byte orders and at both offsets.
        (Some(last_sector), &[0xde, 0x11, 0xde, 0x11]),
        (Some(last_sector), &[0x11, 0xde, 0x11, 0xde]),
        (before_the_end(257), &[0xde, 0x11, 0xde, 0x11]),
        (before_the_end(257), &[0x11, 0xde, 0x11, 0xde]),
        (before_the_end(2), b"NVIDIA"),
        (Some(last_sector), b"$XIDE$"),
        // Adaptec.
        (Some(last_sector), &[0x37, 0xfc, 0x4d, 0x1e]),
        // HighPoint 45x, whole and broken, and 37x.
        (before_the_end(11), &[0xf3, 0x16, 0x78, 0x5a]),
        (before_the_end(11), &[0xfd, 0x16, 0x78, 0x5a]),
        (Some(4640), &[0xf0, 0x16, 0x78, 0x5a]),
        (Some(4640), &[0xfd, 0x16, 0x78, 0x5a]),
    ];
    let promise = PROMISE_SECTORS
        .into_iter()
        .map(|sectors| (before_the_end(sectors), &b"Promise Technology, Inc."[..]));

    let mut offset = magics
        .into_iter()
        .chain(promise)
        .find_map(|(offset, magic)| offset.filter(|offset| ends.has_magic(*offset, magic)));
    if offset.is_none()
        && (is_via_raid(ends, last_sector)
            || is_jmicron_raid(ends, last_sector)
            || is_silicon_image_raid(ends, last_sector))
    {
        offset = Some(last_sector);
    }
    Some(Signature::new(SignatureKind::FirmwareRaid, offset?))
}

/// The sum of the first 50 bytes follows them.
fn is_via_raid(ends: &DiskEnds, at: u64) -> bool {
    ends.bytes_at(at, 51).is_some_and(|bytes| {
        let sum = bytes[..50]
            .iter()
            .fold(0_u8, |sum, byte| sum.wrapping_add(*byte));
        bytes.starts_with(&[0x55, 0xaa]) && bytes[2] <= 2 && sum == bytes[50]
    })
}

/// The sum of the first 64 words is zero or one.
fn is_jmicron_raid(ends: &DiskEnds, at: u64) -> bool {
    ends.bytes_at(at, 128)
        .is_some_and(|bytes| bytes.starts_with(b"JM") && sum_of_words(bytes) <= 1)
}

/// The sum of the first 160 words is zero.
fn is_silicon_image_raid(ends: &DiskEnds, at: u64) -> bool {
    ends.has_magic(at + 0x60, &[0, 0, 0, 0x2f])
        && ends
            .bytes_at(at, 320)
            .is_some_and(|bytes| sum_of_words(bytes) == 0)
}

fn sum_of_words(bytes: &[u8]) -> u16 {
    bytes
        .chunks(2)
        .map(|two| u16::from_le_bytes([two[0], two[1]]))
        .fold(0, u16::wrapping_add)
}
