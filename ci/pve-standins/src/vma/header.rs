//! The stand-in's reader and writer of an archive's header: its configurations and its list of
//! disks.

use std::io::Read;

use anyhow::{Context, Result, bail, ensure};
use md5::{Digest, Md5};

/// Bytes of the header before the blobs.
const FIXED_HEADER_SIZE: usize = 12288;
/// The most configurations in one archive.
const MAX_CONFIGS: usize = 256;
/// Offsets in the header: the checksum, the blobs' offset and size, and the header's size.
const CHECKSUM_RANGE: std::ops::Range<usize> = 32..48;
const BLOBS_OFFSET_FIELD: usize = 48;
const BLOBS_SIZE_FIELD: usize = 52;
const HEADER_SIZE_FIELD: usize = 56;
/// Offsets of the tables that say where the configurations' names and texts are.
const CONFIG_NAMES_TABLE: usize = 2044;
const CONFIG_DATA_TABLE: usize = 3068;
/// The sizes of header and blobs are multiples of this.
const SECTOR_SIZE: usize = 512;

/// Offset of the table of disks, and the size of an entry. Entry 0 is unused.
const DEVICE_TABLE: usize = 4096;
const DEVICE_ENTRY_SIZE: usize = 32;

/// The name of a guest's own configuration in an archive.
pub const GUEST_CONFIG_NAME: &str = "qemu-server.conf";
/// The UUID of every archive that the stand-ins write.
pub const ARCHIVE_UUID: [u8; 16] = *b"lab archive only";

/// A disk in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmaDevice {
    /// The disk's number in the extents, from 1.
    pub id: u8,
    /// Such as `drive-virtio0`.
    pub name: String,
    /// In bytes.
    pub size: u64,
}

/// What a valid header says.
#[derive(Debug)]
pub struct VmaHeader {
    /// Repeated in every extent.
    pub uuid: Vec<u8>,
    /// When the archive was made, in seconds since 1970.
    pub created: u64,
    /// Names and contents.
    pub configs: Vec<(String, Vec<u8>)>,
    pub devices: Vec<VmaDevice>,
}

impl VmaHeader {
    /// Reads the header of an archive, and nothing beyond it.
    pub fn read(input: &mut impl Read) -> Result<Self> {
        let mut bytes = vec![0; FIXED_HEADER_SIZE];
        input
            .read_exact(&mut bytes)
            .ok()
            .context("can't read vma header data - got EOF")?;
        if !bytes.starts_with(b"VMA\0") {
            bail!("not a vma file - wrong magic number");
        }

        let size = read_u32(&bytes, HEADER_SIZE_FIELD)?;
        ensure!(
            size > FIXED_HEADER_SIZE && size.is_multiple_of(SECTOR_SIZE),
            "wrong vma header size {size}"
        );
        bytes.resize(size, 0);
        input
            .read_exact(&mut bytes[FIXED_HEADER_SIZE..])
            .ok()
            .context("can't read vma header data - got EOF")?;

        let blobs = checked_blobs(&bytes)?;
        Ok(Self {
            uuid: bytes[8..24].to_vec(),
            created: big_endian(&bytes[24..32]),
            configs: parse_configs(&bytes, blobs)?,
            devices: parse_devices(&bytes, blobs)?,
        })
    }

    /// The content of the configuration with this name.
    pub fn config(&self, name: &str) -> Result<&[u8]> {
        let found = self.configs.iter().find(|(found, _)| found == name);
        let (_, content) =
            found.with_context(|| format!("unable to find configuration data '{name}'"))?;
        Ok(content)
    }
}

/// A number of up to eight bytes.
pub fn big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// Validates a header, and returns the part that holds all names and texts.
fn checked_blobs(header: &[u8]) -> Result<&[u8]> {
    let mut without_checksum = header.to_vec();
    without_checksum[CHECKSUM_RANGE].fill(0);
    ensure!(
        header[CHECKSUM_RANGE] == Md5::digest(&without_checksum)[..],
        "wrong vma header chechsum"
    );
    ensure!(
        read_u32(header, 4)? == 1,
        "wrong vma version {}",
        read_u32(header, 4)?
    );

    let offset = read_u32(header, BLOBS_OFFSET_FIELD)?;
    let size = read_u32(header, BLOBS_SIZE_FIELD)?;
    ensure!(
        offset >= FIXED_HEADER_SIZE,
        "wrong vma blob buffer offset {offset}"
    );
    ensure!(
        offset + size <= header.len(),
        "wrong vma blob buffer size {offset}/{size}"
    );
    Ok(&header[offset..offset + size])
}

fn parse_configs(header: &[u8], blobs: &[u8]) -> Result<Vec<(String, Vec<u8>)>> {
    let mut found = Vec::new();
    for index in 0..MAX_CONFIGS {
        let name = read_u32(header, CONFIG_NAMES_TABLE + 4 * index)?;
        let data = read_u32(header, CONFIG_DATA_TABLE + 4 * index)?;
        if name == 0 || data == 0 {
            continue;
        }
        let data = blob(blobs, data).context("vma contains invalid data pointers")?;
        found.push((text_blob(blobs, name)?, data.to_vec()));
    }
    Ok(found)
}

fn parse_devices(header: &[u8], blobs: &[u8]) -> Result<Vec<VmaDevice>> {
    let mut found = Vec::new();
    for id in 1..=u8::MAX {
        let entry = DEVICE_TABLE + DEVICE_ENTRY_SIZE * usize::from(id);
        let name = read_u32(header, entry)?;
        if name != 0 {
            found.push(VmaDevice {
                id,
                name: text_blob(blobs, name)?,
                size: big_endian(&header[entry + 8..][..8]),
            });
        }
    }
    Ok(found)
}

fn text_blob(blobs: &[u8], offset: usize) -> Result<String> {
    let text = blob(blobs, offset).and_then(|bytes| bytes.strip_suffix(b"\0"));
    Ok(String::from_utf8_lossy(text.context("vma contains invalid data pointers")?).into_owned())
}

/// A blob: two bytes of size, the lower one first, and its bytes.
fn blob(blobs: &[u8], offset: usize) -> Option<&[u8]> {
    let size = u16::from_le_bytes(blobs.get(offset..offset + 2)?.try_into().ok()?);
    blobs.get(offset + 2..offset + 2 + usize::from(size))
}

fn read_u32(bytes: &[u8], offset: usize) -> Result<usize> {
    let four = bytes
        .get(offset..offset + 4)
        .and_then(|four| four.try_into().ok())
        .context("a short vma header")?;
    Ok(usize::try_from(u32::from_be_bytes(four))?)
}

/// The header of an archive. Without disks it is the whole archive.
pub fn encode(configs: &[(&str, &[u8])], devices: &[VmaDevice]) -> Result<Vec<u8>> {
    // An offset of 0 means "none", so the first byte is unused.
    let mut blobs = vec![0];
    let mut header = vec![0; FIXED_HEADER_SIZE];
    let mut add = |bytes: &[u8]| -> Result<[u8; 4]> {
        let offset = u32::try_from(blobs.len())?;
        blobs.extend(
            u16::try_from(bytes.len())
                .context("a configuration of 64 KiB or more")?
                .to_le_bytes(),
        );
        blobs.extend(bytes);
        Ok(offset.to_be_bytes())
    };

    for (index, (name, data)) in configs.iter().enumerate() {
        let name = add(&[name.as_bytes(), b"\0"].concat())?;
        let data = add(data)?;
        header[CONFIG_NAMES_TABLE + 4 * index..][..4].copy_from_slice(&name);
        header[CONFIG_DATA_TABLE + 4 * index..][..4].copy_from_slice(&data);
    }
    for device in devices {
        let entry = DEVICE_TABLE + DEVICE_ENTRY_SIZE * usize::from(device.id);
        header[entry..][..4].copy_from_slice(&add(&[device.name.as_bytes(), b"\0"].concat())?);
        header[entry + 8..][..8].copy_from_slice(&device.size.to_be_bytes());
    }

    blobs.resize(blobs.len().next_multiple_of(SECTOR_SIZE), 0);
    header[..4].copy_from_slice(b"VMA\0");
    header[8..24].copy_from_slice(&ARCHIVE_UUID);
    for (offset, value) in [
        (4, 1),
        (BLOBS_OFFSET_FIELD, FIXED_HEADER_SIZE),
        (BLOBS_SIZE_FIELD, blobs.len()),
        (HEADER_SIZE_FIELD, FIXED_HEADER_SIZE + blobs.len()),
    ] {
        header[offset..offset + 4].copy_from_slice(&u32::try_from(value)?.to_be_bytes());
    }

    header.extend(blobs);
    let checksum = Md5::digest(&header);
    header[CHECKSUM_RANGE].copy_from_slice(&checksum);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_shows_its_configurations() {
        let long = vec![b'x'; 5000];
        let disks = [VmaDevice {
            id: 1,
            name: "drive-virtio0".to_owned(),
            size: 5 << 30,
        }];
        let bytes = encode(
            &[("qemu-server.conf", b"memory: 512\n"), ("other", &long)],
            &disks,
        )
        .unwrap();
        // The specification wants big-endian numbers, whole sectors, and the checksum's own bytes
        // as zeroes.
        assert_eq!(
            (&bytes[..8], bytes.len() % SECTOR_SIZE),
            (&b"VMA\0\0\0\0\x01"[..], 0)
        );
        assert_eq!(
            bytes[FIXED_HEADER_SIZE..FIXED_HEADER_SIZE + 4],
            [0, 17, 0, b'q']
        );
        let found = VmaHeader::read(&mut [bytes.as_slice(), b"VMAE"].concat().as_slice()).unwrap();
        let wanted = [
            ("qemu-server.conf".to_owned(), b"memory: 512\n".to_vec()),
            ("other".to_owned(), long),
        ];
        assert_eq!(
            (found.configs, found.devices),
            (wanted.to_vec(), disks.to_vec())
        );
    }

    #[test]
    fn a_damaged_or_short_header_is_refused() {
        let good = encode(&[("qemu-server.conf", b"memory: 512\n")], &[]).unwrap();
        let refused = |mut bytes: &[u8]| format!("{:#}", VmaHeader::read(&mut bytes).unwrap_err());
        for (offset, wanted) in [
            (FIXED_HEADER_SIZE + 5, "chechsum"),
            (0, "wrong magic number"),
            (2043 + 4, "chechsum"),
        ] {
            let mut bad = good.clone();
            bad[offset] ^= 1;
            assert!(
                refused(&bad).contains(wanted),
                "{offset}: {}",
                refused(&bad)
            );
        }
        for length in [0, 100, FIXED_HEADER_SIZE, good.len() - 1] {
            assert!(refused(&good[..length]).contains("got EOF"), "{length}");
        }
    }
}
