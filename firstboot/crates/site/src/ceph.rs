//! `[ceph]`: Ceph as the site's shared storage, instead of `MooseFS`.

use std::net::Ipv4Addr;

use serde::Serialize;

use crate::networks::Traffic;
use crate::reader::TableReader;
use crate::schema::Effect::{AtNextUse, AtOnce, Never};
use crate::schema::declare;
use crate::values::Validated;
use crate::{Network, Site};

/// The name of the guests' pool, and of its storage in Proxmox VE.
pub const POOL: &str = "guests";

/// The name of the `CephFS` for ISOs, templates and snippets, and of its storage.
pub const FILE_SYSTEM: &str = "cephfs";

/// A metadata server's cache. Ceph's default of 4 GiB is for millions of files, and each node would
/// keep that from its guests.
pub const METADATA_CACHE_GIB: u64 = 1;

/// The pool keeps three copies, each on another node.
pub const MIN_NODES: usize = 3;

/// `ceph-volume` rejects a smaller disk.
pub const MIN_OSD_GIB: u64 = 5;

/// The packages that `pveceph install` installs.
pub const PACKAGES: [&str; 7] = [
    "ceph",
    "ceph-common",
    "ceph-fuse",
    "ceph-mds",
    "ceph-volume",
    "gdisk",
    "nvme-cli",
];

/// A release of Ceph that Proxmox VE 9 offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CephRelease {
    Squid,
    Tentacle,
}

impl CephRelease {
    /// The oldest comes first.
    pub const ALL: [Self; 2] = [Self::Squid, Self::Tentacle];

    /// The word in the site file, and for `pveceph install --version`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Squid => "squid",
            Self::Tentacle => "tentacle",
        }
    }

    /// The first number of the packages' version.
    pub fn major(self) -> u32 {
        match self {
            Self::Squid => 19,
            Self::Tentacle => 20,
        }
    }

    pub fn parse(text: &str) -> Validated<Self> {
        let found = Self::ALL.into_iter().find(|it| it.name() == text);
        found.ok_or_else(|| format!("one of: {}", Self::ALL.map(Self::name).join(", ")))
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct CephConfig {
    /// Whether CIAS sets Ceph up. An administrator may have made a Ceph in any site.
    pub enable: bool,
    pub release: CephRelease,
    pub cephfs: bool,
    /// Without it, Ceph's default or the administrator's setting holds.
    pub osd_memory_gib: Option<u64>,
}

impl CephConfig {
    pub(crate) fn is_disabled(&self) -> bool {
        !self.enable
    }
}

impl Site {
    /// Ceph's public network: the one that carries `ceph`, or else the LAN.
    pub fn ceph_network(&self) -> Network {
        let subnet = self.subnets_carrying(Traffic::Ceph).next();
        subnet.unwrap_or(self.network.lan)
    }

    /// What Ceph calls its cluster network, in which the OSDs talk to each other.
    pub fn ceph_replication_network(&self) -> Network {
        let subnet = self.subnets_carrying(Traffic::CephReplication).next();
        subnet.unwrap_or(self.ceph_network())
    }

    /// The address in Ceph's network of the node that has `lan_address`.
    pub fn ceph_address_of(&self, lan_address: Ipv4Addr) -> Ipv4Addr {
        self.address_in(self.ceph_network(), lan_address)
    }

    /// The value for `pveceph install --repository`. A new server has no subscription, so
    /// Proxmox's default would not work unattended.
    pub fn ceph_repository(&self) -> &str {
        let chosen = self.proxmox.repository.as_deref();
        chosen.unwrap_or("no-subscription")
    }
}

pub(crate) fn read(section: &TableReader) -> CephConfig {
    CephConfig {
        enable: declare(section, "enable", Never)
            .means(
                "whether the nodes [set up Ceph](../how-to/use-ceph.md) on their data disks; needs \
                 Proxmox VE 9 and `moosefs.enable = false`",
            )
            .flag_or(false),
        release: declare(section, "release", AtNextUse)
            .means("the release for nodes that lack Ceph; a change upgrades no node")
            .text_or("tentacle", CephRelease::parse),
        cephfs: declare(section, "cephfs", AtOnce)
            .means(
                "whether the nodes make a [CephFS](../concepts/ceph.md#what-is-set-up) for ISOs, \
                 templates and snippets; `init` turns it on, and `false` removes nothing",
            )
            .flag_or(false),
        // Ceph advises against less than 2 GiB.
        osd_memory_gib: declare(section, "osd_memory_gib", AtOnce)
            .means(
                "the memory that each OSD aims to use; without the key, Ceph keeps its setting, \
                 which is 4 at first",
            )
            .number(2..=64),
    }
}
