//! One disk, CD image or container directory of a guest, and where it is stored.

use std::collections::BTreeMap;
use std::path::Path;

use crate::Platform;
use crate::storage::{MOOSEFS_MOUNT_POINT, Storage};

/// Where Proxmox VE mounts each NAS.
pub const NAS_MOUNT_DIR: &str = "/mnt/pve/";

/// The directory of the storage `local`, which exists even if `storage.cfg` does not define it.
pub const LOCAL_STORAGE_PATH: &str = "/var/lib/vz";

/// Types of storage that all nodes reach, although they do not say `shared`.
const SHARED_STORAGE_TYPES: [&str; 11] = [
    "cephfs",
    "cifs",
    "pbs",
    "nfs",
    "glusterfs",
    "iscsi",
    "iscsidirect",
    "nvmeof",
    "rbd",
    "sheepdog",
    "zfs",
];

/// The storages of `storage.cfg`, by name.
pub type Storages = BTreeMap<String, Storage>;

/// What a guest uses a volume for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeRole {
    /// An attached disk, a container's private directory, or the memory of a snapshot.
    Disk,
    /// The medium in a CD drive.
    Cd,
    /// The image that Proxmox VE generates for cloud-init at each start. It has no data to lose.
    CloudInit,
    /// A detached disk.
    Unused,
}

/// Which nodes reach a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeLocation {
    /// Only the guest's own node.
    Local,
    /// All nodes, through `MooseFS` or NFS, from which a node without a lease is fenced.
    Shared,
    /// All nodes, through something that we cannot fence, such as iSCSI.
    Unfenceable,
}

impl VolumeLocation {
    /// The location of all volumes on a storage.
    pub fn of(storage: &Storage) -> Self {
        let is_marked_shared = storage.has_flag("shared");
        let is_on_moosefs = storage
            .directory()
            .is_some_and(|directory| Path::new(directory).starts_with(MOOSEFS_MOUNT_POINT));

        if !is_marked_shared && !SHARED_STORAGE_TYPES.contains(&storage.kind.as_str()) {
            Self::Local
        } else if is_on_moosefs || storage.kind == "nfs" {
            Self::Shared
        } else {
            Self::Unfenceable
        }
    }
}

/// A volume that a guest's configuration names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The key in the configuration, such as `virtio0`, `unused1` or `VE_PRIVATE`.
    pub key: String,
    pub role: VolumeRole,
    /// A volume id such as `local:101/vm-101-disk-1.raw`, a path, or `cdrom` for the node's own
    /// drive.
    pub name: String,
    /// The drive's other options, such as `size=4G`.
    pub options: Vec<String>,
    /// The name of the storage, unless the volume is given by a path.
    pub storage: Option<String>,
    /// The type of that storage; empty if there is none.
    pub(crate) storage_type: String,
    /// The volume's file or directory, if it has one.
    pub path: Option<String>,
    /// `GROUP/VOLUME`, if the volume is on LVM.
    pub logical_volume: Option<String>,
    /// The volume's dataset, if it is in a ZFS pool of the node.
    pub dataset: Option<String>,
    pub location: VolumeLocation,
}

impl Volume {
    /// The volume in a line of a VM's or an LXC container's configuration.
    /// Other settings and empty drives have none.
    pub(crate) fn from_setting(key: &str, value: &str, storages: &Storages) -> Option<Self> {
        let mut role = match key.trim_end_matches(char::is_numeric) {
            "ide" | "sata" | "scsi" | "virtio" if value.contains("media=cdrom") => VolumeRole::Cd,
            "ide" | "sata" | "scsi" | "virtio" | "vmstate" | "efidisk" | "tpmstate" | "rootfs"
            | "mp" => VolumeRole::Disk,
            "unused" => VolumeRole::Unused,
            _ => return None,
        };

        let mut name = None;
        let mut options = Vec::new();
        for word in value.split(',') {
            match word.split_once('=') {
                Some(("file" | "volume", volume)) => name = Some(volume),
                Some(_) => options.push(word.to_owned()),
                None => name = name.or(Some(word)),
            }
        }
        let name = name.filter(|name| *name != "none")?;
        if role == VolumeRole::Cd && is_cloud_init_image(name) {
            role = VolumeRole::CloudInit;
        }

        let mut volume = Self {
            options,
            ..Self::at_path(key, role, name, storages)
        };
        if !name.starts_with('/')
            && let Some((storage_name, inside)) = name.split_once(':')
        {
            let storage = storages.get(storage_name);
            let mut directory = storage
                // Btrfs has a directory too, but another layout in it.
                .filter(|storage| storage.kind != "btrfs")
                .and_then(Storage::directory);
            if directory.is_none() && storage_name == "local" {
                directory = Some(LOCAL_STORAGE_PATH);
            }

            volume.storage = Some(storage_name.to_owned());
            volume.storage_type = storage.map_or_default(|storage| storage.kind.clone());
            volume.path = directory.and_then(|directory| file_in_storage(directory, inside));
            volume.logical_volume = storage
                .and_then(|storage| storage.property("vgname"))
                .map(|group| format!("{group}/{inside}"));
            volume.dataset = storage.and_then(|storage| dataset_in_storage(storage, inside));
            volume.location = storage.map_or(VolumeLocation::Local, VolumeLocation::of);
        }
        Some(volume)
    }

    /// A container's private directory.
    pub(crate) fn from_container_dir(directory: &str, storages: &Storages) -> Self {
        let mut volume = Self::at_path("VE_PRIVATE", VolumeRole::Disk, directory, storages);
        if let Some((name, storage)) = storage_containing(directory, storages) {
            volume.storage = Some(name.clone());
            volume.storage_type.clone_from(&storage.kind);
        }
        volume
    }

    fn at_path(key: &str, role: VolumeRole, path: &str, storages: &Storages) -> Self {
        let of_storage =
            storage_containing(path, storages).map(|(_, storage)| VolumeLocation::of(storage));
        let location = match of_storage {
            _ if Path::new(path).starts_with(MOOSEFS_MOUNT_POINT) => VolumeLocation::Shared,
            Some(VolumeLocation::Local) | None if path.starts_with(NAS_MOUNT_DIR) => {
                VolumeLocation::Unfenceable
            }
            Some(location) => location,
            None => VolumeLocation::Local,
        };
        Self {
            key: key.to_owned(),
            role,
            name: path.to_owned(),
            options: Vec::new(),
            storage: None,
            storage_type: String::new(),
            path: path.starts_with('/').then(|| path.to_owned()),
            logical_volume: None,
            dataset: None,
            location,
        }
    }

    /// The size in the option `size`, such as `32G`.
    pub fn stated_bytes(&self) -> Option<u64> {
        let size = self
            .options
            .iter()
            .find_map(|option| option.strip_prefix("size="))?;
        for (unit, shift) in [('K', 10), ('M', 20), ('G', 30), ('T', 40)] {
            if let Some(number) = size.strip_suffix(unit) {
                return number.parse::<u64>().ok()?.checked_mul(1 << shift);
            }
        }
        size.parse().ok()
    }

    /// Whether only the guest's own node reaches the volume.
    pub fn is_local(&self) -> bool {
        self.location == VolumeLocation::Local
    }
}

/// Whether a migration can copy this volume on a local `storage` if it has snapshots.
pub fn migrates_snapshots_of(platform: Platform, volume: &str, storage: &Storage) -> bool {
    if platform == Platform::Pve3 {
        return true;
    }
    let has_them_inside =
        volume.rsplit('.').next() == Some("qcow2") && !storage.has_flag("snapshot-as-volume-chain");
    has_them_inside || ["btrfs", "zfspool"].contains(&storage.kind.as_str())
}

/// Whether a volume is called `vm-ID-cloudinit`, with or without the extension of a format.
fn is_cloud_init_image(volume: &str) -> bool {
    let file = volume.rsplit([':', '/']).next().unwrap_or(volume);
    let stem = file.split('.').next().unwrap_or(file);
    stem.starts_with("vm-") && stem.ends_with("-cloudinit") && !volume.contains(":iso/")
}

/// The innermost storage whose directory holds `path`.
fn storage_containing<'s>(path: &str, storages: &'s Storages) -> Option<(&'s String, &'s Storage)> {
    storages
        .iter()
        .filter(|(_, storage)| {
            storage
                .directory()
                .is_some_and(|directory| Path::new(path).starts_with(directory))
        })
        .max_by_key(|(_, storage)| storage.directory().map(str::len))
}

fn dataset_in_storage(storage: &Storage, volume: &str) -> Option<String> {
    let parent = storage.property("pool")?;
    // A linked clone's name begins with its base image.
    let name = volume.rsplit('/').next()?;
    (storage.kind == "zfspool").then(|| format!("{parent}/{name}"))
}

fn file_in_storage(directory: &str, volume: &str) -> Option<String> {
    match volume.split('/').collect::<Vec<_>>()[..] {
        ["iso", file] => Some(format!("{directory}/template/iso/{file}")),
        // A linked clone's name begins with its base image.
        [owner, file] | [_, _, owner, file] => Some(format!("{directory}/images/{owner}/{file}")),
        _ => None,
    }
}
