//! Reads the signatures on a disk itself, so that no decision depends on which `blkid` is
//! installed.
//!
//! Only the first and the last 2 MiB are read, since every known signature lies there. Any other
//! data in them is [`SignatureKind::Unknown`], so a disk counts as blank only if both ends are
//! zero. The layouts come from the file systems' own headers in the Linux kernel.

mod bytes;
pub mod ext;
pub mod fat;
mod filesystems;
mod firmware;
pub mod lvm;
mod members;
pub mod ntfs;
mod tables;
pub mod zfs;

use std::fmt;
use std::io::{self, Read, Seek};

use cias_host::hex;
use serde::{Deserialize, Serialize};

/// How much of each end of a disk is read, and what clearing a disk overwrites, in bytes.
pub const SCANNED_END_SIZE: u64 = 2 << 20;

/// A file system that is read without mounting it. Links are not followed.
pub trait FileSystemReader {
    /// The names in the directory `path`, such as `usr/lib`, or `""` for the root. Returns `None`
    /// if there is no such directory.
    fn list_directory(&mut self, path: &str) -> io::Result<Option<Vec<String>>>;

    /// The first `max_len` bytes of the regular file `path`, if there is one.
    fn read_file(&mut self, path: &str, max_len: u64) -> io::Result<Option<Vec<u8>>>;
}

/// What a signature stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignatureKind {
    /// ext2 (no journal).
    Ext2,
    Ext3,
    /// ext4, or an external journal of any ext.
    Ext4,
    Xfs,
    Swap,
    /// NTFS or exFAT.
    Ntfs,
    Btrfs,
    /// FAT12, FAT16 or FAT32.
    Vfat,
    /// An ISO 9660 image, such as install media on a USB drive.
    Iso9660,
    /// LUKS, version 1 or 2.
    Luks,
    /// A volume that Windows has encrypted.
    Bitlocker,
    /// A physical volume of LVM 2.
    LvmPv,
    /// A member of a Linux software RAID, metadata 0.90 or 1.x.
    MdRaid,
    /// A member of a firmware RAID of any maker that libblkid knows.
    FirmwareRaid,
    /// A part of a VMFS datastore of `VMware`.
    Vmfs,
    /// A disk that DRBD mirrors to another server.
    Drbd,
    Bcache,
    /// An OSD of Ceph without LVM below it.
    Bluestore,
    Zfs,
    /// A GUID partition table, first or second copy.
    Gpt,
    DosTable,
    /// What `wipefs -a` or Proxmox's "Wipe Disk" leaves of a GPT, with nothing written over it since.
    WipedGpt,
    /// Bytes that are not zero and that no reader knows.
    Unknown,
}

impl SignatureKind {
    /// Whether the disk belongs to something that may span other disks, or is encrypted and may be
    /// the only copy.
    pub fn is_member(self) -> bool {
        matches!(
            self,
            Self::LvmPv
                | Self::MdRaid
                | Self::FirmwareRaid
                | Self::Vmfs
                | Self::Drbd
                | Self::Bcache
                | Self::Bluestore
                | Self::Zfs
                | Self::Luks
        )
    }
}

impl fmt::Display for SignatureKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Ext2 => "ext2",
            Self::Ext3 => "ext3",
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Swap => "swap",
            Self::Ntfs => "NTFS",
            Self::Btrfs => "btrfs",
            Self::Vfat => "vfat",
            Self::Iso9660 => "iso9660",
            Self::Luks => "LUKS",
            Self::Bitlocker => "BitLocker volume (encrypted)",
            Self::LvmPv => "LVM physical volume",
            Self::MdRaid => "md RAID member",
            Self::FirmwareRaid => "firmware RAID member",
            Self::Vmfs => "VMFS datastore",
            Self::Drbd => "DRBD disk",
            Self::Bcache => "bcache disk",
            Self::Bluestore => "Ceph OSD",
            Self::Zfs => "ZFS label",
            Self::Gpt => "GPT",
            Self::DosTable => "DOS partition table",
            Self::WipedGpt => "remains of a wiped GPT",
            Self::Unknown => "unknown data",
        })
    }
}

/// The volume group, array or pool that a member belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberGroup {
    /// Empty for md 0.90 and others that store no name.
    pub name: String,
    /// The id that all members carry; empty if a volume group cannot be read.
    pub id: String,
    /// The number of members, if each of them records it (btrfs).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "of")]
    pub member_count: Option<u64>,
}

/// What a partition table says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionTable {
    /// The number of partitions.
    pub partitions: usize,
    /// Whether the disk is bootable: a partition is marked so, or the first sector has a Linux boot
    /// loader.
    #[serde(rename = "boots")]
    pub(crate) is_bootable: bool,
}

/// One signature that was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    pub kind: SignatureKind,
    /// In bytes from the start of the disk or partition.
    pub offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The UUID as the tools of the file system print it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// Set for members of a volume group, array or pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<MemberGroup>,
    /// Set for partition tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<PartitionTable>,
}

impl Signature {
    /// As [`SignatureKind::is_member`]; file systems over several disks count, too.
    pub fn is_member(&self) -> bool {
        self.kind.is_member()
            || self
                .group
                .as_ref()
                .is_some_and(|group| group.member_count > Some(1))
    }

    /// Whether this is an OSD, or a member of a volume group that `ceph-volume` has named.
    pub fn is_of_ceph(&self) -> bool {
        let group = self.group.as_ref();
        self.kind == SignatureKind::Bluestore
            || group.is_some_and(|group| group.name.starts_with("ceph-"))
    }

    /// Whether this is a member of a ZFS pool that holds an operating system.
    pub fn is_of_root_pool(&self) -> bool {
        self.kind == SignatureKind::Zfs && self.label.as_deref() == Some(zfs::ROOT_POOL)
    }

    fn new(kind: SignatureKind, offset: u64) -> Self {
        Self {
            kind,
            offset,
            label: None,
            uuid: None,
            group: None,
            table: None,
        }
    }

    fn with_label(mut self, bytes: Option<&[u8]>) -> Self {
        self.label = bytes.map(decode_label).filter(|label| !label.is_empty());
        self
    }

    fn with_uuid(mut self, bytes: Option<&[u8]>) -> Self {
        self.uuid = bytes.map(format_uuid);
        self
    }

    fn with_group(mut self, name: impl Into<String>, id: impl Into<String>) -> Self {
        // Both are shown on the screen, so control characters are removed.
        let plain = |text: String| text.replace(char::is_control, "");
        self.group = Some(MemberGroup {
            name: plain(name.into()),
            id: plain(id.into()),
            member_count: None,
        });
        self
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.kind)?;
        if let Some(label) = &self.label {
            write!(out, " {label:?}")?;
        }
        match &self.group {
            Some(group) if !group.name.is_empty() => write!(out, " of {:?}", group.name),
            _ => Ok(()),
        }
    }
}

/// Both ends of a disk or partition, in memory.
struct DiskEnds {
    size: u64,
    head: Vec<u8>,
    /// Where the tail begins, in bytes; the size of the disk if the head holds it all.
    tail_offset: u64,
    tail: Vec<u8>,
}

impl DiskEnds {
    /// `length` bytes at `offset`, if one of the two ends holds them all.
    fn bytes_at(&self, offset: u64, length: usize) -> Option<&[u8]> {
        let (base, bytes) = if offset >= self.tail_offset {
            (self.tail_offset, &self.tail)
        } else {
            (0, &self.head)
        };
        let start = usize::try_from(offset.checked_sub(base)?).ok()?;
        bytes.get(start..start.checked_add(length)?)
    }

    fn has_magic(&self, offset: u64, magic: &[u8]) -> bool {
        self.bytes_at(offset, magic.len()) == Some(magic)
    }

    fn u32_at(&self, offset: u64) -> Option<u32> {
        Some(u32::from_le_bytes(*self.bytes_at(offset, 4)?.as_array()?))
    }

    fn u64_at(&self, offset: u64) -> Option<u64> {
        Some(u64::from_le_bytes(*self.bytes_at(offset, 8)?.as_array()?))
    }
}

/// Finds every signature on a disk or partition of `size` bytes; nothing found means that both ends
/// are zero.
pub fn scan(disk: &mut (impl Read + Seek), size: u64) -> io::Result<Vec<Signature>> {
    let head = read_range(disk, 0, size.min(SCANNED_END_SIZE))?;
    let tail_offset = size
        .saturating_sub(SCANNED_END_SIZE)
        .max(size.min(SCANNED_END_SIZE));
    let tail = read_range(disk, tail_offset, size - tail_offset)?;
    let ends = DiskEnds {
        size,
        head,
        tail_offset,
        tail,
    };

    let mut found = filesystems::find_all(&ends);
    found.extend(members::find_all(&ends));
    found.extend(tables::find_all(&ends));
    if found.is_empty()
        && let Some(at) = first_nonzero_offset(&ends)
    {
        let unknown = Signature::new(SignatureKind::Unknown, at);
        found.push(tables::wiped_gpt(&ends, at).unwrap_or(unknown));
    }
    Ok(found)
}

fn read_range(disk: &mut (impl Read + Seek), offset: u64, length: u64) -> io::Result<Vec<u8>> {
    bytes::read_at(disk, offset, length).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(
            error.kind(),
            "it ends before the size that the kernel tells",
        ),
        _ => error,
    })
}

fn first_nonzero_offset(ends: &DiskEnds) -> Option<u64> {
    // Most bytes are zero, which is much faster to check for whole chunks than byte by byte.
    const CHUNK: usize = 4096;
    let first_in = |bytes: &[u8]| {
        let zero_chunks = bytes.chunks(CHUNK).take_while(|chunk| *chunk == [0; CHUNK]);
        let from = zero_chunks.map(<[u8]>::len).sum::<usize>();
        bytes[from..]
            .iter()
            .position(|byte| *byte != 0)
            .map(|at| (from + at) as u64)
    };
    first_in(&ends.head).or_else(|| first_in(&ends.tail).map(|at| ends.tail_offset + at))
}

/// Decodes a label: the bytes up to the first zero, without trailing spaces or control characters.
pub fn decode_label(bytes: &[u8]) -> String {
    let label = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    let text = String::from_utf8_lossy(label).replace(char::is_control, "");
    text.trim_end().to_owned()
}

/// 16 bytes as 8-4-4-4-12 hexadecimal digits.
pub(crate) fn format_uuid(bytes: &[u8]) -> String {
    let mut out = String::new();
    for (at, byte) in bytes.iter().enumerate() {
        if [4, 6, 8, 10].contains(&at) {
            out.push('-');
        }
        out.push_str(&hex::encode([*byte]));
    }
    out
}

#[cfg(test)]
mod tests;
