//! The stand-in's reader and writer of an archive's header: its configurations and its list of disks.

use std::io::Read;

use anyhow::{Context, Result, bail, ensure};
use md5::{Digest, Md5};

/// Bytes of the header before the blobs.
const HEADER: usize = 12288;
/// The most configurations in one archive.
const MOST: usize = 256;
/// Offsets in the header: the checksum, the blobs' offset and size, and the header's size.
const SUM: std::ops::Range<usize> = 32..48;
const BLOBS_AT: usize = 48;
const BLOBS_SIZE: usize = 52;
const SIZE: usize = 56;
/// Offsets of the tables that say where the configurations' names and texts are.
const NAMES: usize = 2044;
const DATA: usize = 3068;
/// The sizes of header and blobs are multiples of this.
const STEP: usize = 512;

/// Offset of the table of disks, and the size of an entry. Entry 0 is unused.
const DEVICES: usize = 4096;
const DEVICE: usize = 32;

/// The name of a guest's own configuration in an archive.
pub const GUEST_CONFIG: &str = "qemu-server.conf";
/// The UUID of every archive that the stand-ins write.
pub const UUID: [u8; 16] = *b"lab archive only";

/// A disk in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The disk's number in the extents, from 1.
    pub id: u8,
    /// Such as `drive-virtio0`.
    pub name: String,
    /// In bytes.
    pub size: u64,
}

/// What a valid header says.
#[derive(Debug)]
pub struct Header {
    /// Repeated in every extent.
    pub uuid: Vec<u8>,
    /// When the archive was made, in seconds since 1970.
    pub created: u64,
    /// Names and contents.
    pub configs: Vec<(String, Vec<u8>)>,
    pub devices: Vec<Device>,
}

impl Header {
    /// Reads the header of an archive, and nothing beyond it.
    pub fn read(input: &mut impl Read) -> Result<Self> {
        let mut bytes = vec![0; HEADER];
        input
            .read_exact(&mut bytes)
            .ok()
            .context("can't read vma header data - got EOF")?;
        if !bytes.starts_with(b"VMA\0") {
            bail!("not a vma file - wrong magic number");
        }

        let size = number(&bytes, SIZE)?;
        ensure!(
            size > HEADER && size.is_multiple_of(STEP),
            "wrong vma header size {size}"
        );
        bytes.resize(size, 0);
        input
            .read_exact(&mut bytes[HEADER..])
            .ok()
            .context("can't read vma header data - got EOF")?;

        let blobs = checked_blobs(&bytes)?;
        Ok(Self {
            uuid: bytes[8..24].to_vec(),
            created: big_endian(&bytes[24..32]),
            configs: configs(&bytes, blobs)?,
            devices: devices(&bytes, blobs)?,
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
    without_checksum[SUM].fill(0);
    ensure!(
        header[SUM] == Md5::digest(&without_checksum)[..],
        "wrong vma header chechsum"
    );
    ensure!(
        number(header, 4)? == 1,
        "wrong vma version {}",
        number(header, 4)?
    );

    let offset = number(header, BLOBS_AT)?;
    let size = number(header, BLOBS_SIZE)?;
    ensure!(offset >= HEADER, "wrong vma blob buffer offset {offset}");
    ensure!(
        offset + size <= header.len(),
        "wrong vma blob buffer size {offset}/{size}"
    );
    Ok(&header[offset..offset + size])
}

fn configs(header: &[u8], blobs: &[u8]) -> Result<Vec<(String, Vec<u8>)>> {
    let mut found = Vec::new();
    for index in 0..MOST {
        let name = number(header, NAMES + 4 * index)?;
        let data = number(header, DATA + 4 * index)?;
        if name == 0 || data == 0 {
            continue;
        }
        let data = blob(blobs, data).context("vma contains invalid data pointers")?;
        found.push((text_blob(blobs, name)?, data.to_vec()));
    }
    Ok(found)
}

fn devices(header: &[u8], blobs: &[u8]) -> Result<Vec<Device>> {
    let mut found = Vec::new();
    for id in 1..=u8::MAX {
        let entry = DEVICES + DEVICE * usize::from(id);
        let name = number(header, entry)?;
        if name != 0 {
            found.push(Device {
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

fn number(bytes: &[u8], offset: usize) -> Result<usize> {
    let four = bytes
        .get(offset..offset + 4)
        .and_then(|four| four.try_into().ok())
        .context("a short vma header")?;
    Ok(usize::try_from(u32::from_be_bytes(four))?)
}

/// The header of an archive. Without disks it is the whole archive.
pub fn encode(configs: &[(&str, &[u8])], devices: &[Device]) -> Result<Vec<u8>> {
    // An offset of 0 means "none", so the first byte is unused.
    let mut blobs = vec![0];
    let mut header = vec![0; HEADER];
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
        header[NAMES + 4 * index..][..4].copy_from_slice(&name);
        header[DATA + 4 * index..][..4].copy_from_slice(&data);
    }
    for device in devices {
        let entry = DEVICES + DEVICE * usize::from(device.id);
        header[entry..][..4].copy_from_slice(&add(&[device.name.as_bytes(), b"\0"].concat())?);
        header[entry + 8..][..8].copy_from_slice(&device.size.to_be_bytes());
    }

    blobs.resize(blobs.len().next_multiple_of(STEP), 0);
    header[..4].copy_from_slice(b"VMA\0");
    header[8..24].copy_from_slice(&UUID);
    for (offset, value) in [
        (4, 1),
        (BLOBS_AT, HEADER),
        (BLOBS_SIZE, blobs.len()),
        (SIZE, HEADER + blobs.len()),
    ] {
        header[offset..offset + 4].copy_from_slice(&u32::try_from(value)?.to_be_bytes());
    }

    header.extend(blobs);
    let checksum = Md5::digest(&header);
    header[SUM].copy_from_slice(&checksum);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_shows_its_configurations() {
        let long = vec![b'x'; 5000];
        let disks = [Device {
            id: 1,
            name: "drive-virtio0".to_owned(),
            size: 5 << 30,
        }];
        let bytes = encode(
            &[("qemu-server.conf", b"memory: 512\n"), ("other", &long)],
            &disks,
        )
        .unwrap();
        // The specification wants big-endian numbers, whole sectors, and the checksum's own bytes as zeroes.
        assert_eq!(
            (&bytes[..8], bytes.len() % STEP),
            (&b"VMA\0\0\0\0\x01"[..], 0)
        );
        assert_eq!(bytes[HEADER..HEADER + 4], [0, 17, 0, b'q']);
        let found = Header::read(&mut [bytes.as_slice(), b"VMAE"].concat().as_slice()).unwrap();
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
    fn a_damaged_or_short_one_is_refused() {
        let good = encode(&[("qemu-server.conf", b"memory: 512\n")], &[]).unwrap();
        let refused = |mut bytes: &[u8]| format!("{:#}", Header::read(&mut bytes).unwrap_err());
        for (offset, wanted) in [
            (HEADER + 5, "chechsum"),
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
        for length in [0, 100, HEADER, good.len() - 1] {
            assert!(refused(&good[..length]).contains("got EOF"), "{length}");
        }
    }
}
