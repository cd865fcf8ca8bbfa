//! Writes the archives of Proxmox VE, after `vma_spec.txt` of its QEMU 1.7 (docs/facts.md 19).
//! Numbers are big-endian, except for the lengths of blobs.

use std::io::{Read, Write};

use anyhow::{Context, Result};
use md5::{Digest, Md5};

/// Bytes of the header before its blobs.
const FIXED_HEADER_BYTES: usize = 12288;
/// The header's length is a multiple of this, and each extent begins with so many bytes.
const SECTOR_BYTES: usize = 512;
/// A disk is divided into clusters of 16 blocks. Blocks of zeros are left out.
const BLOCK_BYTES: usize = 4096;
const CLUSTER_BYTES: u64 = 16 * BLOCK_BYTES as u64;
const CLUSTERS_PER_EXTENT: usize = 59;
/// The only disk: its number, and the name by which the configuration's `#qmdump#map` knows it.
const DEVICE_ID: u8 = 1;
const DRIVE_NAME: &[u8] = b"drive-virtio0\0";
/// The UUID only ties the extents to their header, so every archive may have the same one.
const ARCHIVE_UUID: &[u8; 16] = b"the CIAS gateway";

/// Writes the archive of a VM with one disk of `disk_bytes`, which has zeros after `content`.
/// `on_progress` gets the number of bytes after each read.
pub fn write(
    out: &mut impl Write,
    config: &str,
    mut content: impl Read,
    disk_bytes: u64,
    mut on_progress: impl FnMut(u64) -> Result<()>,
) -> Result<()> {
    out.write_all(&make_header(config, disk_bytes)?)
        .context("writing the image")?;
    // The reader wants every cluster listed, even an empty one.
    let numbers: Vec<u32> = (0..u32::try_from(disk_bytes.div_ceil(CLUSTER_BYTES))?).collect();
    for numbers in numbers.chunks(CLUSTERS_PER_EXTENT) {
        let mut extent = vec![0; SECTOR_BYTES];
        for (slot, number) in numbers.iter().enumerate() {
            let mut cluster = Vec::new();
            let count = content
                .by_ref()
                .take(CLUSTER_BYTES)
                .read_to_end(&mut cluster)
                .context("reading the system")?;
            on_progress(count as u64)?;
            cluster.resize(cluster.len().next_multiple_of(BLOCK_BYTES), 0);

            let mut mask = 0_u16;
            for (bit, block) in cluster
                .chunks(BLOCK_BYTES)
                .enumerate()
                .filter(|(_, block)| *block != [0; BLOCK_BYTES])
            {
                mask |= 1 << bit;
                extent.extend_from_slice(block);
            }
            write_at(
                &mut extent,
                40 + 8 * slot,
                &[
                    &mask.to_be_bytes()[..],
                    &[0, DEVICE_ID],
                    &number.to_be_bytes(),
                ]
                .concat(),
            );
        }
        let blocks = u16::try_from((extent.len() - SECTOR_BYTES) / BLOCK_BYTES)?;
        write_at(
            &mut extent,
            0,
            &[&b"VMAE\0\0"[..], &blocks.to_be_bytes(), ARCHIVE_UUID].concat(),
        );
        let md5 = Md5::digest(&extent[..SECTOR_BYTES]);
        write_at(&mut extent, 24, &md5);
        out.write_all(&extent).context("writing the image")?;
    }
    Ok(())
}

fn make_header(config: &str, bytes: u64) -> Result<Vec<u8>> {
    let be32 = |value: usize| u32::try_from(value).map(u32::to_be_bytes);
    // A blob at 0 would mean none.
    let mut header = vec![0; FIXED_HEADER_BYTES + 1];
    // The offsets of the pointers to the configuration's name, to its text, and to the drive's
    // name.
    for (pointer, blob) in [
        (2044, &b"qemu-server.conf\0"[..]),
        (3068, config.as_bytes()),
        (4128, DRIVE_NAME),
    ] {
        let at = be32(header.len() - FIXED_HEADER_BYTES)?;
        write_at(&mut header, pointer, &at);
        header.extend(u16::try_from(blob.len())?.to_le_bytes());
        header.extend(blob);
    }

    let blobs = header.len() - FIXED_HEADER_BYTES;
    header.resize(header.len().next_multiple_of(SECTOR_BYTES), 0);
    let sizes = [be32(FIXED_HEADER_BYTES)?, be32(blobs)?, be32(header.len())?].concat();
    write_at(
        &mut header,
        0,
        &[&b"VMA\0\0\0\0\x01"[..], ARCHIVE_UUID].concat(),
    );
    write_at(&mut header, 48, &sizes);
    write_at(&mut header, 4136, &bytes.to_be_bytes());
    let md5 = Md5::digest(&header);
    write_at(&mut header, 32, &md5);
    Ok(header)
}

fn write_at(into: &mut [u8], at: usize, bytes: &[u8]) {
    into[at..at + bytes.len()].copy_from_slice(bytes);
}
