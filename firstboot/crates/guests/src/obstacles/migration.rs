//! Predicts what `qm migrate` and `pvectl migrate` will do with a guest, and finds everything that
//! they refuse.
//!
//! The rules are those of Proxmox VE's `QemuMigrate.pm`, `OpenVZMigrate.pm` and `LXC/Migrate.pm`.
//! Those stop at the first obstacle, and by then the guest has been shut down and other guests have
//! moved.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_host::mounts;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::volume::{LOCAL_STORAGE_PATH, Volume, VolumeLocation, VolumeRole};
use cias_platform::guests::{GuestKind, volume};
use cias_platform::storage::Storage;
use cias_platform::{capabilities, replication};
use cias_storage::moosefs::mount_point::shared_mounts;

/// How long a shared storage may take to answer.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// What a migration of one guest involves.
#[derive(Debug, Default)]
pub(crate) struct MigrationCheck {
    /// Why the migration would be refused, whatever the target. Each reason names its remedy.
    pub(crate) obstacles: Vec<String>,
    /// The guest keeps running meanwhile.
    pub(crate) is_live: bool,
    /// How many bytes are copied: the local disks, and the memory in a live migration.
    pub(crate) bytes: u64,
    /// The storages that the target must have.
    pub(crate) storages: BTreeSet<String>,
}

impl MigrationCheck {
    /// Examines a guest of the node `me`.
    pub(crate) fn inspect(
        system: &System,
        me: &str,
        guest: &GuestConfig,
        is_running: bool,
    ) -> Result<Self> {
        let mut storages = config::read_storages(&system.root)?;
        // Proxmox VE always has this storage, on every node.
        let local = [("path".to_owned(), LOCAL_STORAGE_PATH.to_owned())];
        storages.insert(
            "local".to_owned(),
            Storage {
                kind: "dir".to_owned(),
                properties: local.into(),
            },
        );

        // A replica has the snapshots already.
        let has_job = replication::job_of_guest(&system.root, guest.id)?.is_some();
        let is_replicated = |volume: &Volume| {
            has_job
                && volume.dataset.is_some()
                && !volume.options.iter().any(|it| it == "replicate=0")
        };
        let has_local_snapshots = guest.has_snapshots
            && guest.snapshot_volumes.iter().any(|volume| {
                volume.is_local() && volume.role == VolumeRole::Disk && !is_replicated(volume)
            });
        let can_disks_stay_in_use = guest.disk_sharing == DiskSharing::Shared
            || (capabilities::of(&system.root).migrates_local_disks_live && !has_local_snapshots);
        let is_live = is_running && guest.kind == GuestKind::Vm && can_disks_stay_in_use;
        let mut inspection = GuestInspection {
            system,
            me,
            id: guest.id,
            storages,
            result: Self {
                is_live,
                ..Self::default()
            },
        };
        match guest.kind {
            GuestKind::Vm | GuestKind::Lxc => inspection.check_vm(guest),
            GuestKind::OpenVz => inspection.check_container(guest),
        }
        Ok(inspection.result)
    }
}

struct GuestInspection<'a> {
    system: &'a System<'a>,
    me: &'a str,
    id: u32,
    storages: BTreeMap<String, Storage>,
    result: MigrationCheck,
}

impl GuestInspection<'_> {
    fn add_obstacle(&mut self, why: String) {
        if !self.result.obstacles.contains(&why) {
            self.result.obstacles.push(why);
        }
    }

    fn check_vm(&mut self, guest: &GuestConfig) {
        if !guest.passthrough_keys.is_empty() {
            self.add_obstacle(format!(
                "it uses a PCI device or a port of this server: remove {}",
                guest.passthrough_keys.join(", ")
            ));
        }

        if let Some(why) = guest.refusal_for_binding_keys() {
            self.add_obstacle(why);
        }

        // The volumes that are copied, by name, with their files.
        let lists_storages = capabilities::of(&self.system.root).migrates_by_listing_storages;
        let mut copied = if lists_storages {
            self.local_images()
        } else {
            BTreeMap::new()
        };
        let current = guest
            .volumes
            .iter()
            .map(|volume| (volume, volume.key.clone()));
        let in_snapshots = guest
            .snapshot_volumes
            .iter()
            .map(|volume| (volume, format!("{} of a snapshot", volume.key)));
        for (volume, label) in current.chain(in_snapshots) {
            if let Some(file) = self.check_volume(volume, &label) {
                copied.insert(volume.name.clone(), file);
            }
        }

        if guest.has_snapshots {
            self.check_snapshots(guest);
        }

        for (name, file) in &copied {
            if has_backing_file(&self.system.root.path(file)) {
                self.add_obstacle(linked_clone(name));
            }
        }

        if lists_storages && self.result.is_live && !copied.is_empty() {
            let names: Vec<&str> = copied.keys().map(String::as_str).collect();
            self.add_obstacle(format!(
                "it does not use the local disk {}, which still forbids a live migration: remove that, or shut the guest down",
                names.join(", ")
            ));
        }

        let disks: u64 = copied
            .values()
            .map(|file| total_size(&self.system.root.path(file)))
            .sum();
        self.result.bytes = disks + Self::block_volume_bytes(guest);
        if self.result.is_live {
            self.result.bytes += guest.memory_mib << 20;
        }
    }

    fn check_snapshots(&mut self, guest: &GuestConfig) {
        let platform = cias_platform::Platform::of(&self.system.root);
        // The memory of a snapshot is a plain volume.
        let local_disks = guest.snapshot_volumes.iter().filter(|volume| {
            volume.is_local() && volume.role == VolumeRole::Disk && volume.key != "vmstate"
        });
        for disk in local_disks {
            if let Some(storage) = disk
                .storage
                .as_ref()
                .and_then(|name| self.storages.get(name))
                && !volume::migrates_snapshots_of(platform, &disk.name, storage)
            {
                self.add_obstacle(format!(
                    "{} has snapshots, which its storage cannot send: delete them",
                    disk.name
                ));
            }
        }
    }

    /// The size of the local disks that are no files, as the configuration states it.
    fn block_volume_bytes(guest: &GuestConfig) -> u64 {
        guest
            .volumes_with_role(VolumeRole::Disk)
            .filter(|disk| disk.is_local() && disk.path.is_none())
            .filter_map(Volume::stated_bytes)
            .sum()
    }

    fn is_copied(&self, storage: &Storage) -> bool {
        capabilities::of(&self.system.root)
            .copied_storage_types
            .contains(&storage.kind.as_str())
    }

    /// Checks a volume that the configuration names, and returns its file if that is copied.
    fn check_volume(&mut self, volume: &Volume, label: &str) -> Option<String> {
        let name = &volume.name;
        let is_local = volume.is_local();
        // Where Proxmox VE lists the local storages, it ignores what the configuration calls unused.
        let lists_storages = capabilities::of(&self.system.root).migrates_by_listing_storages;
        if volume.role == VolumeRole::Unused && (lists_storages || !is_local) {
            let storage = self.storages.get(volume.storage.as_ref()?)?;
            if is_local && !self.is_copied(storage) {
                self.add_obstacle(unsupported_storage(name, &storage.kind));
            }
            return None;
        }

        let Some(storage_name) = &volume.storage else {
            self.add_obstacle(if volume.role == VolumeRole::Cd {
                format!("{label} is the drive or a file of this server ({name}): eject it")
            } else {
                format!("{label} is a disk or a file of this server ({name}): move it to a storage")
            });
            return None;
        };
        let storage = self.require_storage(storage_name)?;

        if volume.role == VolumeRole::CloudInit {
            return None;
        }
        if is_local && volume.role == VolumeRole::Cd {
            self.add_obstacle(format!("{label} has the local ISO {name}: eject it"));
            return None;
        }
        if volume
            .path
            .as_ref()
            .is_some_and(|path| self.is_missing(path, is_local))
        {
            self.add_obstacle(format!(
                "{label} names {name}, which does not exist: remove it"
            ));
            return None;
        }
        if !is_local {
            return None;
        }

        // A volume on a directory is `STORAGE:OWNER/FILE`, or `STORAGE:BASE/FILE/OWNER/FILE` for a
        // linked clone.
        let parts: Vec<&str> = name.split([':', '/']).collect();
        match parts[..] {
            _ if !self.is_copied(&storage) => {
                self.add_obstacle(unsupported_storage(name, &storage.kind));
            }
            // A volume of LVM or ZFS is `STORAGE:NAME`, and gets a free name on the target.
            [_, _] if storage.kind != "dir" => {}
            [_, _, _] if storage.directory().is_none() => self.add_obstacle(linked_clone(name)),
            [_, owner, _] if owner == self.id.to_string() => return volume.path.clone(),
            [_, _, _, _, _] => self.add_obstacle(linked_clone(name)),
            _ => self.add_obstacle(format!(
                "{label} is {name}, which belongs to another guest: detach it"
            )),
        }
        None
    }

    /// Every image with the guest's ID on this node's local directory storages. A migration copies
    /// them all, used or not.
    fn local_images(&mut self) -> BTreeMap<String, String> {
        let mut images = BTreeMap::new();
        let mut used_storages = BTreeSet::new();
        for (storage_name, storage) in &self.storages {
            let is_usable = storage.is_usable_on(self.me);
            let is_local = VolumeLocation::of(storage) == VolumeLocation::Local;
            if !is_usable || !is_local {
                continue;
            }
            let Some(path) = storage.directory() else {
                continue;
            };

            let directory = format!("{path}/images/{}", self.id);
            for file in self.system.root.list_dir(&directory) {
                if file
                    .rsplit_once('.')
                    .is_some_and(|(_, format)| ["raw", "qcow2", "vmdk"].contains(&format))
                {
                    images.insert(
                        format!("{storage_name}:{}/{file}", self.id),
                        format!("{directory}/{file}"),
                    );
                    used_storages.insert(storage_name.clone());
                }
            }
        }

        for storage_name in used_storages {
            self.require_storage(&storage_name);
        }
        images
    }

    fn check_container(&mut self, guest: &GuestConfig) {
        let default = format!("{LOCAL_STORAGE_PATH}/private/{}", self.id);
        let private = guest.disk_paths.first().unwrap_or(&default);
        let holds_container = |storage: &Storage| {
            let containers = storage
                .directory()
                .map(|path| Path::new(path).join("private"));
            containers.as_deref() == Path::new(private).parent()
        };
        let Some(name) = self
            .storages
            .iter()
            .find(|(_, storage)| holds_container(storage))
            .map(|(name, _)| name.clone())
        else {
            return self.add_obstacle(format!(
                "its directory {private} is on no storage: move it to STORAGE/private"
            ));
        };

        let storage = self.require_storage(&name);
        if storage.is_some_and(|storage| VolumeLocation::of(&storage) == VolumeLocation::Local) {
            if self.is_missing(private, true) {
                self.add_obstacle(format!("its directory {private} does not exist"));
            }
            self.result.bytes = total_size(&self.system.root.path(private));
        }
    }

    /// Notes that the guest needs this storage here and on the target, and returns it if this node
    /// can use it.
    fn require_storage(&mut self, name: &str) -> Option<Storage> {
        let storage = self.storages.get(name).cloned();
        let problem = match &storage {
            None => "is not defined",
            Some(storage) if storage.has_flag("disable") => "is disabled",
            Some(storage) if !storage.is_usable_on(self.me) => "is not available on this node",
            Some(_) => {
                self.result.storages.insert(name.to_owned());
                return storage;
            }
        };
        self.add_obstacle(format!(
            "its storage {name} {problem}: see /etc/pve/storage.cfg"
        ));
        None
    }

    /// Is this file known not to exist? Nothing is known of a shared storage that is not mounted or
    /// does not answer.
    fn is_missing(&self, file: &str, is_local: bool) -> bool {
        let root: &Sysroot = &self.system.root;
        let answers = |point: &String| {
            Path::new(file).starts_with(point)
                && mounts::is_responsive(self.system, point, MOUNT_TIMEOUT)
        };
        (is_local || shared_mounts(root).iter().any(answers)) && !root.exists(file)
    }
}

fn linked_clone(volume: &str) -> String {
    format!("{volume} is a linked clone on a local storage: move the disk to a shared one")
}

fn unsupported_storage(volume: &str, kind: &str) -> String {
    format!(
        "{volume} is on a local storage of type {kind}, and only directories are copied: move the disk"
    )
}

/// Whether this qcow2 image has a backing file. Bytes 8 to 15 of the header are the offset of that
/// file's name.
fn has_backing_file(image: &Path) -> bool {
    let mut header = [0; 16];
    let is_read = std::fs::File::open(image)
        .and_then(|mut file| file.read_exact(&mut header))
        .is_ok();
    // A raw disk begins with whatever its guest has written there.
    let is_qcow2 =
        image.extension().is_some_and(|format| format == "qcow2") && header.starts_with(b"QFI\xfb");
    is_read && is_qcow2 && header[8..] != [0; 8]
}

/// The size of a file, or of all files below a directory. Links are not followed.
fn total_size(path: &Path) -> u64 {
    let mut pending = vec![path.to_owned()];
    let mut bytes = 0;
    while let Some(path) = pending.pop() {
        let Ok(metadata) = path.symlink_metadata() else {
            continue;
        };
        if metadata.is_dir() {
            pending.extend(
                path.read_dir()
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.path()),
            );
        } else {
            bytes += metadata.len();
        }
    }
    bytes
}

#[cfg(test)]
mod tests;
