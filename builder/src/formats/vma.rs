//! Writes and checks the archives of Proxmox VE, after `vma_spec.txt` of its QEMU 1.7
//! (docs/dev/facts.md 19). Numbers are big-endian, except for the lengths of blobs.

use std::io::{self, Read, Write};

use anyhow::{Context, Result, ensure};
use md5::{Digest, Md5};

use crate::io::copy::read_at_most;

/// Bytes of the header before its blobs.
const FIXED_HEADER_BYTES: usize = 12288;
/// The header's length is a multiple of this, and each extent begins with so many bytes.
const SECTOR_BYTES: usize = 512;
/// A disk is divided into clusters of 16 blocks. Blocks of zeros are left out.
const BLOCK_BYTES: usize = 4096;
const CLUSTER_BYTES: u64 = 16 * BLOCK_BYTES as u64;
const CLUSTERS_PER_EXTENT: usize = 59;
/// Where the header has the offset of its blobs, its own length, and its 256 devices.
const BLOBS_OFFSET_FIELD: usize = 48;
const HEADER_BYTES_FIELD: usize = 56;
const DEVICE_TABLE: usize = 4096;
const DEVICE_ENTRY_BYTES: usize = 32;
/// The blob that names the device with a VM's memory, whose size is only an estimate.
const MEMORY_DEVICE_BLOB: &[u8] = b"\x08\0vmstate\0";
const MAX_BLOBS_BYTES: u64 = 16 << 20;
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
            let mut cluster =
                read_at_most(&mut content, CLUSTER_BYTES).context("reading the system")?;
            on_progress(cluster.len() as u64)?;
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
            let entry = 40 + 8 * slot;
            write_at(&mut extent, entry, &mask.to_be_bytes());
            write_at(&mut extent, entry + 3, &[DEVICE_ID]);
            write_at(&mut extent, entry + 4, &number.to_be_bytes());
        }
        let blocks = u16::try_from((extent.len() - SECTOR_BYTES) / BLOCK_BYTES)?;
        write_at(&mut extent, 0, b"VMAE");
        write_at(&mut extent, 6, &blocks.to_be_bytes());
        write_at(&mut extent, 8, ARCHIVE_UUID);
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
    write_at(&mut header, 0, b"VMA\0\0\0\0\x01");
    write_at(&mut header, 8, ARCHIVE_UUID);
    write_at(&mut header, BLOBS_OFFSET_FIELD, &sizes);
    write_at(&mut header, 4136, &bytes.to_be_bytes());
    let md5 = Md5::digest(&header);
    write_at(&mut header, 32, &md5);
    Ok(header)
}

fn write_at(into: &mut [u8], at: usize, bytes: &[u8]) {
    into[at..at + bytes.len()].copy_from_slice(bytes);
}

/// Reads an archive to its end, and fails unless it has each cluster of its disks. An error of
/// `on_extent` ends the reading.
pub(crate) fn require_whole(
    mut archive: impl Read,
    mut on_extent: impl FnMut() -> Result<()>,
) -> Result<()> {
    let mut missing = read_cluster_counts(&mut archive)?;
    loop {
        let head = read_at_most(&mut archive, SECTOR_BYTES as u64)?;
        if head.is_empty() {
            break;
        }
        ensure!(
            head.len() == SECTOR_BYTES && head.starts_with(b"VMAE"),
            "an extent has no valid header"
        );
        let bytes = big_endian(&head[6..8]) * BLOCK_BYTES as u64;
        let skipped = io::copy(&mut archive.by_ref().take(bytes), &mut io::sink())?;
        ensure!(skipped == bytes, "it ends inside an extent");

        for cluster in head[40..].chunks(8) {
            let device = usize::from(cluster[3]);
            missing[device] = missing[device].saturating_sub(1);
        }
        on_extent()?;
    }
    ensure!(
        missing.iter().all(|count| *count == 0),
        "it ends before its disks do"
    );
    Ok(())
}

/// Reads the header, and returns for each device number how many clusters must follow.
fn read_cluster_counts(mut archive: impl Read) -> Result<Vec<u64>> {
    let mut header = read_at_most(&mut archive, FIXED_HEADER_BYTES as u64)?;
    ensure!(
        header.len() == FIXED_HEADER_BYTES,
        "its header is incomplete"
    );
    let header_bytes = big_endian(&header[HEADER_BYTES_FIELD..][..4]);
    let blobs_bytes = header_bytes.saturating_sub(FIXED_HEADER_BYTES as u64);
    header.extend(read_at_most(archive, blobs_bytes.min(MAX_BLOBS_BYTES))?);
    ensure!(
        header.len() as u64 == header_bytes,
        "its header is incomplete"
    );

    let blobs_offset = big_endian(&header[BLOBS_OFFSET_FIELD..][..4]);
    let mut counts = Vec::new();
    for device in header[DEVICE_TABLE..FIXED_HEADER_BYTES].chunks(DEVICE_ENTRY_BYTES) {
        let name = header.get(usize::try_from(blobs_offset + big_endian(&device[..4]))?..);
        let is_memory = name.is_some_and(|name| name.starts_with(MEMORY_DEVICE_BLOB));
        let bytes = if is_memory {
            0
        } else {
            big_endian(&device[8..16])
        };
        counts.push(bytes.div_ceil(CLUSTER_BYTES));
    }
    Ok(counts)
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}
