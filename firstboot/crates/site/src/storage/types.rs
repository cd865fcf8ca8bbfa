//! The types of storage that `pvesm` knows, with their options (docs/dev/facts-pve-9.md 6.4).
//!
//! Left out are `path` of a network file system, because restores look below `/mnt/pve`, and `base`
//! of LVM, which formats a disk.

/// What one release of Proxmox VE takes for one type. Lists are separated by spaces.
#[derive(Clone, Copy, Debug)]
pub struct StorageType {
    pub name: &'static str,
    required: &'static str,
    optional: &'static str,
    content: &'static str,
}

impl StorageType {
    pub fn required_options(&self) -> impl Iterator<Item = &'static str> {
        self.required.split_whitespace()
    }

    pub fn options(&self) -> impl Iterator<Item = &'static str> {
        self.required_options()
            .chain(["content", "nodes"])
            .chain(self.optional.split_whitespace())
    }

    pub fn content_types(&self) -> impl Iterator<Item = &'static str> {
        self.content.split_whitespace()
    }
}

const fn row(
    name: &'static str,
    required: &'static str,
    content: &'static str,
    optional: &'static str,
) -> StorageType {
    StorageType {
        name,
        required,
        optional,
        content,
    }
}

const PVE9_FILES: &str = "images rootdir vztmpl iso backup snippets import";
const PVE3_FILES: &str = "images rootdir vztmpl iso backup";

#[rustfmt::skip]
pub static PVE9_STORAGE_TYPES: &[StorageType] = &[
    row("btrfs", "path", PVE9_FILES,
        "shared prune-backups max-protected-backups format is_mountpoint nocow create-base-path \
         create-subdirs preallocation"),
    row("cephfs", "", "vztmpl iso backup snippets import",
        "content-dirs monhost subdir options username create-base-path create-subdirs fuse bwlimit \
         prune-backups max-protected-backups fs-name"),
    row("cifs", "server share", PVE9_FILES,
        "content-dirs subdir prune-backups max-protected-backups format username domain smbversion \
         create-base-path create-subdirs bwlimit preallocation options snapshot-as-volume-chain"),
    row("dir", "path", PVE9_FILES,
        "content-dirs shared prune-backups max-protected-backups format create-base-path \
         create-subdirs is_mountpoint bwlimit preallocation snapshot-as-volume-chain"),
    row("esxi", "server username", "import", "shared skip-cert-verification port"),
    row("iscsi", "portal target", "images none", "bwlimit"),
    row("iscsidirect", "portal target", "images none", "bwlimit"),
    row("lvm", "vgname", "images rootdir",
        "shared saferemove saferemove-stepsize saferemove_throughput tagged_only bwlimit \
         snapshot-as-volume-chain"),
    row("lvmthin", "vgname thinpool", "images rootdir", "bwlimit"),
    row("nfs", "server export", PVE9_FILES,
        "content-dirs prune-backups max-protected-backups options format create-base-path \
         create-subdirs bwlimit preallocation snapshot-as-volume-chain"),
    row("nvmeof", "subsysnqn portals", "images none", "fast-io-fail-tmo bwlimit"),
    row("pbs", "server datastore", "backup none",
        "namespace port username prune-backups max-protected-backups fingerprint"),
    row("rbd", "", "images rootdir", "monhost pool data-pool namespace username krbd bwlimit"),
    row("zfs", "portal target pool blocksize iscsiprovider", "images",
        "nowritecache sparse comstar_hg comstar_tg lio_tpg bwlimit zfs-base-path"),
    row("zfspool", "pool", "images rootdir", "blocksize sparse bwlimit mountpoint"),
];

#[rustfmt::skip]
pub static PVE3_STORAGE_TYPES: &[StorageType] = &[
    row("dir", "path", PVE3_FILES, "shared maxfiles format"),
    row("glusterfs", "volume", PVE3_FILES, "server maxfiles format"),
    row("iscsi", "portal target", "images none", ""),
    row("iscsidirect", "portal target", "images none", ""),
    row("lvm", "vgname", "images", "shared saferemove"),
    row("nfs", "server export", PVE3_FILES, "maxfiles options format"),
    row("rbd", "monhost", "images", "pool username"),
    row("sheepdog", "portal", "images", ""),
    row("zfs", "portal target pool blocksize iscsiprovider", "images", ""),
];

/// The types of both releases. That of Proxmox VE 9 comes first: it requires the least, and takes
/// the most content.
pub(super) fn all_types() -> impl Iterator<Item = &'static StorageType> {
    PVE9_STORAGE_TYPES.iter().chain(PVE3_STORAGE_TYPES)
}
