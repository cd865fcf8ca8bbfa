//! Whether this node has a guest's volume. A missing file proves little, because a storage that is
//! not mounted looks empty, and Proxmox VE even creates its directories below the mount point.

use std::path::Path;
use std::time::Duration;

use cias_host::system::{Sysroot, System};
use cias_host::{files, mounts};

use super::volume::{LOCAL_STORAGE_PATH, Storages, Volume};
use super::{datasets, lvm};
use crate::storage::{MOOSEFS_MOUNT_POINT, Storage};
use crate::{capabilities, zfs};

/// How long a shared storage may take to answer.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    Present,
    /// The volume's storage is certainly there, and does not have it.
    Missing,
    /// Nothing may be restored or deleted on these grounds.
    Unknown,
}

/// Does not read `/etc/pve`.
pub fn state_of(system: &System, storages: &Storages, volume: &Volume) -> VolumeState {
    if let Some(name) = &volume.logical_volume {
        return state_of_logical_volume(system, name);
    }
    if let Some(name) = &volume.dataset {
        return state_of_dataset(system, name);
    }
    let Some(path) = &volume.path else {
        return VolumeState::Unknown;
    };

    let root = &system.root;
    let mount_point = innermost_mount_point(root, path);
    if !volume.is_local() && !mounts::is_responsive(system, &mount_point, MOUNT_TIMEOUT) {
        return VolumeState::Unknown;
    }
    match root.try_exists(path) {
        Ok(true) => return VolumeState::Present,
        Ok(false) => {}
        Err(_) => return VolumeState::Unknown,
    }

    let storage = volume.storage.as_ref().and_then(|name| storages.get(name));
    let is_storage_mounted = mount_point == MOOSEFS_MOUNT_POINT
        || storage.and_then(Storage::directory).map(Path::new) == Some(Path::new(&mount_point));
    let is_built_in = volume.storage.as_deref().is_none_or(|name| name == "local")
        && Path::new(path).starts_with(LOCAL_STORAGE_PATH);
    if is_built_in && mount_point == "/" && may_have_local_dataset(system) {
        return VolumeState::Unknown;
    }
    let has_proof = is_storage_mounted || is_built_in || has_guests_directory(root, volume, path);
    if has_proof && !may_be_hidden(root, path, &mount_point) {
        VolumeState::Missing
    } else {
        VolumeState::Unknown
    }
}

fn state_of_logical_volume(system: &System, name: &str) -> VolumeState {
    if !capabilities::of(&system.root).manages_logical_volumes {
        return VolumeState::Unknown;
    }
    let Ok(volumes) = lvm::list(system) else {
        return VolumeState::Unknown;
    };

    let is_in_same_group = |other: &String| other.split('/').next() == name.split('/').next();
    if volumes.contains(name) {
        VolumeState::Present
    } else if volumes.iter().any(is_in_same_group) {
        VolumeState::Missing
    } else {
        VolumeState::Unknown
    }
}

fn state_of_dataset(system: &System, name: &str) -> VolumeState {
    match datasets::list(system, zfs::pool_of(name)) {
        Ok(all) if all.contains(name) => VolumeState::Present,
        Ok(all) if all.contains(datasets::parent_of(name)) => VolumeState::Missing,
        _ => VolumeState::Unknown,
    }
}

/// Whether the storage `local` may belong on a dataset of its own, which `/etc/fstab` would not show.
fn may_have_local_dataset(system: &System) -> bool {
    datasets::exists(system, datasets::LOCAL_STORAGE_DATASET).unwrap_or(true)
}

fn innermost_mount_point(root: &Sysroot, path: &str) -> String {
    mounts::all(root)
        .into_iter()
        .map(|mount| mount.point)
        .filter(|point| Path::new(path).starts_with(point))
        .max_by_key(String::len)
        .unwrap_or_else(|| "/".to_owned())
}

/// Whether a local storage has the directory `images/ID`, which is made only along with a disk.
fn has_guests_directory(root: &Sysroot, volume: &Volume, path: &str) -> bool {
    let is_image = volume.is_local() && !volume.name.starts_with('/');
    is_image && root.path(path).parent().is_some_and(Path::is_dir)
}

/// Whether the way from `mount_point` to `path` has a link, which may lead to any disk, or a file
/// system of `/etc/fstab` that is not mounted.
fn may_be_hidden(root: &Sysroot, path: &str, mount_point: &str) -> bool {
    let Ok(fstab) = files::read_editable(&root.path("/etc/fstab")) else {
        return true;
    };
    let fstab = fstab.unwrap_or_default();
    let expected: Vec<&Path> = fstab
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1).map(Path::new))
        .collect();

    Path::new(path)
        .ancestors()
        .take_while(|ancestor| *ancestor != Path::new(mount_point))
        .any(|ancestor| {
            expected.contains(&ancestor) || root.path(&ancestor.to_string_lossy()).is_symlink()
        })
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::VolumeState::{Missing, Present, Unknown};
    use super::*;
    use crate::programs::Pve9Fake;
    use crate::storage::parse_storage_cfg;
    use crate::testing::mark_as_pve9;

    const STORAGES: &str = "dir: ssd\n\tpath /srv/ssd\n\nnfs: nas\n\tpath /mnt/pve/nas\n\n\
        lvmthin: local-lvm\n\tvgname pve\n\nlvm: usb\n\tvgname usb\n\nzfspool: tank\n\tpool tank\n\n\
        zfspool: local-zfs\n\tpool rpool/data\n";

    fn state(name: &str, files: &str, fake: &Pve9Fake) -> VolumeState {
        let tree = Tree::from_text(files);
        mark_as_pve9(&tree.root());
        let storages = parse_storage_cfg(STORAGES);
        let volume = Volume::from_setting("scsi0", name, &storages).unwrap();
        state_of(&fake.on(tree.root()), &storages, &volume)
    }

    #[test]
    fn a_volume_is_missing_only_from_a_storage_that_is_there() {
        for (name, files, wanted) in [
            ("local:1/a.raw", "/var/lib/vz/images/1/a.raw = x", Present),
            ("local:1/a.raw", "", Missing),
            ("local:1/a.raw", "/etc/fstab = /dev/b /var/lib/vz", Unknown),
            ("local:1/a.raw", "/var/lib/vz/images -> /srv/x", Unknown),
            ("ssd:1/a.raw", "/srv/ssd/images/", Unknown),
            ("ssd:1/a.raw", "/proc/mounts = b /srv ext3", Unknown),
            ("ssd:1/a.raw", "/proc/mounts = b /srv/ssd ext3", Missing),
            ("ssd:1/a.raw", "/srv/ssd/images/1/", Missing),
            ("nas:1/a.raw", "/mnt/pve/nas/images/1/", Unknown),
            ("nas:1/a.raw", "/proc/mounts = n /mnt/pve/nas nfs", Missing),
            ("/dev/sdb", "/dev/", Unknown),
            ("local-lvm:vm-1-disk-0", "", Present),
            ("local-lvm:vm-1-disk-1", "", Missing),
            ("usb:vm-1-disk-0", "", Unknown),
            ("tank:vm-1-disk-0", "", Unknown),
        ] {
            let fake = Pve9Fake::default().prints("lvs", "  pve/data\n  pve/vm-1-disk-0\n");
            assert_eq!(state(name, files, &fake), wanted, "{name} with {files}");
        }
    }

    #[test]
    fn a_volume_on_zfs_is_missing_only_from_a_dataset_that_is_there() {
        let pool = "/proc/spl/kstat/zfs/rpool/state = ONLINE\n";
        let all = "rpool\nrpool/data\nrpool/data/vm-1-disk-0\nrpool/var-lib-vz\n";
        for (name, files, wanted) in [
            ("local-zfs:vm-1-disk-0", "", Present),
            ("local-zfs:base-9-disk-0/vm-1-disk-0", "", Present),
            ("local-zfs:subvol-1-disk-0", "", Missing),
            ("tank:vm-1-disk-0", "", Unknown),
            ("local:1/a.raw", "", Unknown),
            ("local:1/a.raw", "/proc/mounts = r /var/lib/vz zfs", Missing),
        ] {
            let fake = Pve9Fake::default().prints("zfs list", all);
            assert_eq!(
                state(name, &format!("{pool}{files}"), &fake),
                wanted,
                "{name} with {files}"
            );
        }

        let fake = Pve9Fake::default().fails("zfs list", 1, "I/O error");
        assert_eq!(state("local-zfs:vm-1-disk-1", pool, &fake), Unknown);
    }

    #[test]
    fn a_failed_listing_says_nothing() {
        let fake = Pve9Fake::default().fails("lvs", 5, "I/O error");
        assert_eq!(state("local-lvm:vm-1-disk-1", "", &fake), Unknown);
    }
}
