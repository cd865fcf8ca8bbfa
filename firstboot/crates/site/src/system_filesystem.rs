//! The file system of the system disk: `install.filesystem` and `[install.zfs]`.

use serde::Serialize;

use crate::reader::TableReader;
use crate::schema::Effect::AtInstallation;
use crate::schema::declare;
use crate::values::{self, Validated};

/// The values that Proxmox's installer offers (docs/dev/facts-pve-9.md 3.6).
const COMPRESSIONS: &[&str] = &["on", "off", "lzjb", "lz4", "zle", "gzip", "zstd"];
const CHECKSUMS: &[&str] = &["on", "fletcher4", "sha256"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum SystemFilesystem {
    /// Proxmox VE 9 gets ext4 instead.
    Ext3,
    Ext4,
    /// ZFS on one disk.
    Zfs,
    /// ZFS on a mirror of two disks.
    ZfsMirror,
}

impl SystemFilesystem {
    const ALL: [Self; 4] = [Self::Ext3, Self::Ext4, Self::Zfs, Self::ZfsMirror];

    /// For a choice that Proxmox's installer has and CIAS lacks, the error gives the reason.
    pub fn parse(text: &str) -> Validated<Self> {
        if let Some(known) = Self::ALL.into_iter().find(|it| it.name() == text) {
            return Ok(known);
        }

        let text = text.to_ascii_lowercase();
        let reason = if text.starts_with("btrfs") {
            "Proxmox calls Btrfs a preview, and half of its mirror does not boot"
        } else if text.contains("raidz") || text.contains("raid10") {
            "each system disk must boot alone, which it cannot in RAIDZ or RAID10"
        } else if text == "xfs" {
            "the check that keeps a server from being installed again cannot read XFS"
        } else {
            return Err(format!("one of: {}", Self::ALL.map(Self::name).join(", ")));
        };
        Err(format!("ext4, zfs or zfs-mirror ({reason})"))
    }

    /// The name in the site file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext3 => "ext3",
            Self::Ext4 => "ext4",
            Self::Zfs => "zfs",
            Self::ZfsMirror => "zfs-mirror",
        }
    }

    pub fn is_zfs(self) -> bool {
        matches!(self, Self::Zfs | Self::ZfsMirror)
    }

    pub fn is_mirror(self) -> bool {
        self == Self::ZfsMirror
    }
}

/// `[install.zfs]`. Proxmox's installer decides what is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ZfsOptions {
    /// The pool's sectors have 2 to the power of this many bytes.
    pub ashift: Option<u32>,
    pub compress: Option<String>,
    pub checksum: Option<String>,
    pub copies: Option<u32>,
    /// The limit of the ARC, which is ZFS's cache in memory.
    pub arc_max_mib: Option<u32>,
}

impl ZfsOptions {
    pub(crate) fn read(section: &TableReader) -> Self {
        Self {
            ashift: declare(section, "ashift", AtInstallation)
                .means(
                    "the pool's sector size as a power of two; Proxmox chooses 12, which is 4 KiB",
                )
                .number(9..=16),
            compress: declare(section, "compress", AtInstallation)
                .means("compression; Proxmox chooses `on`")
                .text(values::one_of(COMPRESSIONS)),
            checksum: declare(section, "checksum", AtInstallation)
                .means("checksum algorithm; Proxmox chooses `on`")
                .text(values::one_of(CHECKSUMS)),
            copies: declare(section, "copies", AtInstallation)
                .means("copies of each block on each disk; Proxmox chooses 1")
                .number(1..=3),
            arc_max_mib: declare(section, "arc_max_mib", AtInstallation)
                .means(
                    "MiB of memory for ZFS's cache, the ARC; Proxmox chooses 10 %, and at most 16 \
                     GiB",
                )
                .number(64..=1_048_576),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
