//! A Linux kernel ends in a CRC-32 that makes the CRC-32 of the whole file a fixed number. Source:
//! Linux 2.6.26 and later, `Documentation/x86/boot.txt`, "The image checksum".

use std::io::Read;

use anyhow::{Result, ensure};

use crate::image::crc_table::crc32;

/// The first version of the boot protocol with a checksum.
const FIRST_PROTOCOL_WITH_CRC: u16 = 0x208;
/// Bytes of a sector and of a paragraph, in which the header counts.
const SECTOR_BYTES: u64 = 512;
const PARAGRAPH_BYTES: u64 = 16;

/// Fails unless the kernel of `size` bytes is intact. `None` if it is not a kernel, or if something
/// follows its checksum, such as a signature, which changes the header.
pub(crate) fn check(mut content: impl Read, size: u64) -> Option<Result<()>> {
    let mut head = [0; 0x208];
    content.read_exact(&mut head).ok()?;
    let version = u16::from_le_bytes([head[0x206], head[0x207]]);
    let sectors = if head[0x1f1] == 0 { 4 } else { head[0x1f1] };
    let paragraphs = u32::from_le_bytes([head[0x1f4], head[0x1f5], head[0x1f6], head[0x1f7]]);
    let end = (u64::from(sectors) + 1) * SECTOR_BYTES + u64::from(paragraphs) * PARAGRAPH_BYTES;
    let has_checksum =
        head[0x202..0x206] == *b"HdrS" && version >= FIRST_PROTOCOL_WITH_CRC && end == size;
    if !has_checksum {
        return None;
    }

    Some(require_checksum(head.chain(content)))
}

fn require_checksum(kernel: impl Read) -> Result<()> {
    ensure!(crc32(kernel)? == u32::MAX, "its checksum does not match");
    Ok(())
}
