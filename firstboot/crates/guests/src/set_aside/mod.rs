//! Copies of guests that are kept but not in use: the local disks of a guest that was restored
//! elsewhere, or that `cias revert` has replaced. Only the administrator deletes them.
//!
//! Each disk gets a name under which Proxmox VE does not list it, so that it neither migrates over
//! it nor destroys it with the guest. A record in `/etc/pve` keeps the configuration.

mod local_disk;
pub mod returned;
#[cfg(test)]
mod set_aside_tests;
pub mod superseded;

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::disks::format_gigabytes;
use cias_platform::cluster::durability;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::volume::{LOCAL_STORAGE_PATH, Volume, VolumeRole};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs::cias::SET_ASIDE_DIR;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use crate::restore::hibernation;

/// A disk or a container's directory that was renamed, as [`local_disk`] calls it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenamedFile {
    /// The path in the guest's configuration.
    pub original: String,
    /// The current path.
    pub kept: String,
}

/// One copy of a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAsideCopy {
    /// The argument for `cias revert`: the guest's id, the time in UTC and the node.
    pub name: String,
    pub id: u32,
    pub kind: GuestKind,
    /// The node that has the files.
    pub node: String,
    /// The text of the guest's configuration, with its snapshots.
    pub(crate) config: String,
    /// Disks on shared storage, and those on Btrfs for example, keep their names, and are not listed
    /// here.
    pub files: Vec<RenamedFile>,
    /// Whether all `files` have been renamed.
    pub(crate) is_complete: bool,
}

fn record_file(name: &str) -> JsonFile<SetAsideCopy, Strict> {
    JsonFile::shared_at(format!("{SET_ASIDE_DIR}/{name}"))
}

pub(crate) fn read(root: &Sysroot, name: &str) -> Result<Option<SetAsideCopy>> {
    record_file(name).read(root)
}

/// The copies on all nodes, including those whose files the administrator has deleted.
pub fn all(root: &Sysroot) -> Result<Vec<SetAsideCopy>> {
    let mut copies = Vec::new();
    for name in root.try_list_dir(SET_ASIDE_DIR)? {
        // A name with a dot is that of a record which is just being written.
        if !name.contains('.') {
            copies.extend(read(root, &name)?);
        }
    }
    Ok(copies)
}

pub fn find(root: &Sysroot, name: &str) -> Result<SetAsideCopy> {
    let copies = all(root)?;
    if let Some(copy) = copies.iter().find(|copy| copy.name == name) {
        return Ok(copy.clone());
    }

    let names: Vec<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
    let known = if names.is_empty() {
        "there is none".to_owned()
    } else {
        format!("the copies are: {}", names.join(", "))
    };
    Err(ErrorClass::BadInput.error(format!("no copy named {name:?} was set aside; {known}")))
}

/// Undoes the renames of a failed [`SetAsideCopy::reinstate`]. No node may have the guest.
pub(crate) fn keep_aside(system: &System, name: &str) -> Result<()> {
    let _lock = lock(&system.root)?;
    match read(&system.root, name)? {
        Some(copy) => copy.rename_disks(system),
        None => Ok(()),
    }
}

/// The copies of which this node still has disks.
pub fn on_node(system: &System, own_name: &str) -> Result<Vec<SetAsideCopy>> {
    let mut copies = Vec::new();
    for copy in all(&system.root)? {
        if copy.node == own_name && copy.has_any_disk(system, |file| &file.kept)? {
            copies.push(copy);
        }
    }
    Ok(copies)
}

/// Removes the record of each copy on this node whose disks the administrator has deleted.
pub(crate) fn forget_deleted(system: &System, own_name: &str) -> Result<()> {
    let root = &system.root;
    for copy in all(root)? {
        if copy.node == own_name && copy.is_complete && copy.is_deleted(system)? {
            record_file(&copy.name).remove(root)?;
        }
    }
    Ok(())
}

/// Where a server that was removed under the name `former` moved `path` before it joined again, if
/// it did.
fn moved_at_rejoin(root: &Sysroot, former: &str, path: &str) -> Result<Option<String>> {
    let parts = path
        .strip_prefix(LOCAL_STORAGE_PATH)
        .and_then(|rest| rest.strip_prefix('/')?.split_once('/'));
    let Some((kind, inside)) = parts else {
        return Ok(None);
    };
    let (entry, rest) = inside.split_at(inside.find('/').unwrap_or(inside.len()));
    let first = format!("{LOCAL_STORAGE_PATH}/removed-{former}/{kind}/{entry}");

    // Each further removal under the same name gives the entry a higher number.
    let mut newest = first.clone();
    for number in 1..u32::MAX {
        let numbered = format!("{first}.{number}");
        if !root.try_exists(&numbered)? {
            break;
        }
        newest = numbered;
    }
    let moved = newest + rest;
    Ok(root.try_exists(&moved)?.then_some(moved))
}

/// The disks of `guest` that this server moved away when it gave up the name `former`.
pub(crate) fn files_moved_at_rejoin(
    root: &Sysroot,
    former: &str,
    guest: &GuestConfig,
) -> Result<Vec<RenamedFile>> {
    let disks = guest.all_volumes();
    let paths: BTreeSet<&String> = disks.filter_map(|disk| disk.path.as_ref()).collect();
    let mut moved = Vec::new();
    for path in paths {
        if let Some(kept) = moved_at_rejoin(root, former, path)? {
            moved.push(RenamedFile {
                original: path.clone(),
                kept,
            });
        }
    }
    Ok(moved)
}

/// Assigns the copies that this server had under the name `former` to its new name.
pub(crate) fn follow_rejoin(root: &Sysroot, former: &str, own_name: &str) -> Result<()> {
    for mut copy in all(root)?.into_iter().filter(|copy| copy.node == former) {
        own_name.clone_into(&mut copy.node);
        for file in &mut copy.files {
            if let Some(moved) = moved_at_rejoin(root, former, &file.kept)? {
                file.kept = moved;
            }
        }
        copy.write(root)?;
    }
    Ok(())
}

/// Keeps the failover manager and `cias revert` from renaming this node's disks at the same time.
pub(crate) fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::lock_blocking(&root.path("/run/cias/set-aside.lock"))
}

/// The volumes of `guest` that only this node has, and that none of this node's guests uses now.
pub(crate) fn abandoned_volumes(
    root: &Sysroot,
    own_name: &str,
    guest: &GuestConfig,
) -> Result<Vec<Volume>> {
    let mut in_use = Vec::new();
    for kind in GuestKind::ALL {
        for id in config::guests_of_node(root, own_name, kind)? {
            let other = GuestConfig::read(root, &kind.config_file(own_name, id))?;
            in_use.extend(other.all_volumes().map(|volume| volume.name.clone()));
        }
    }

    let mut abandoned: Vec<Volume> = Vec::new();
    for volume in guest.all_volumes() {
        // A disk that cannot be looked at may well exist.
        let exists = volume
            .path
            .as_ref()
            .is_none_or(|path| root.try_exists(path).unwrap_or(true));
        let is_listed = abandoned.iter().any(|earlier| earlier.name == volume.name);
        if volume.is_local()
            && volume.role != VolumeRole::Cd
            && exists
            && !is_listed
            && !in_use.contains(&volume.name)
        {
            abandoned.push(volume.clone());
        }
    }
    Ok(abandoned)
}

/// Sets the stopped `guest` aside on this node, and removes `file`, its renamed configuration. This
/// can safely be repeated after a crash. `moved` are the files that already have new names. The
/// caller holds the [`lock`], and has the copy's `name` from [`name_for_copy`].
pub(crate) fn set_guest_aside(
    system: &System,
    own_name: &str,
    name: &str,
    guest: &GuestConfig,
    file: &str,
    moved: Vec<RenamedFile>,
) -> Result<SetAsideCopy> {
    let root = &system.root;
    let mut copy = match read(root, name)? {
        Some(copy) => copy,
        None => plan_copy(system, own_name, name, guest, root.read_text(file)?, moved)?,
    };
    // The record is written first, so that a crash cannot leave renamed files that nothing
    // describes.
    copy.write(root)?;

    copy.rename_disks(system)?;

    copy.is_complete = true;
    copy.write(root)?;
    files::remove(&root.path(file))?;
    Ok(copy)
}

/// The copy of the guest `id` on this node whose renaming was interrupted.
pub(crate) fn unfinished_copy(
    root: &Sysroot,
    own_name: &str,
    id: u32,
) -> Result<Option<SetAsideCopy>> {
    Ok(all(root)?
        .into_iter()
        .find(|copy| copy.node == own_name && copy.id == id && !copy.is_complete))
}

/// The name of the guest's unfinished copy on this node, or else a new one.
pub fn name_for_copy(root: &Sysroot, own_name: &str, id: u32) -> Result<String> {
    if let Some(copy) = unfinished_copy(root, own_name, id)? {
        return Ok(copy.name);
    }
    let name_at = |time| format!("{id}-{}-{own_name}", compact_timestamp(time));
    let mut time = SystemTime::now();
    while root.try_exists(record_file(&name_at(time)).path())? {
        time += Duration::from_secs(1);
    }
    Ok(name_at(time))
}

/// Undoes what a failed [`set_guest_aside`] has done to the disks. The caller holds the [`lock`].
pub(crate) fn cancel(system: &System, name: &str) -> Result<()> {
    if let Some(copy) = read(&system.root, name)? {
        copy.rename_disks_back(system)?;
    }
    record_file(name).remove(&system.root)
}

/// Chooses the new name of each file. Changes nothing.
fn plan_copy(
    system: &System,
    own_name: &str,
    name: &str,
    guest: &GuestConfig,
    config: String,
    mut files: Vec<RenamedFile>,
) -> Result<SetAsideCopy> {
    let root = &system.root;
    let timestamp = name.split('-').nth(1).unwrap_or(name);

    for volume in abandoned_volumes(root, own_name, guest)? {
        // A path that is on no storage may be a device, and linked clones need a template's image
        // under its name.
        let may_be_renamed =
            guest.kind == GuestKind::OpenVz || (volume.storage.is_some() && !guest.is_template);
        let is_moved = files
            .iter()
            .any(|file| volume.path.as_ref() == Some(&file.original));
        if !may_be_renamed || is_moved {
            continue;
        }

        for original in local_disk::parts_of(system, &volume)? {
            let kept = local_disk::set_aside_name(&original, timestamp);
            ensure!(!local_disk::exists(system, &kept)?, "{kept} exists already");
            files.push(RenamedFile { original, kept });
        }
    }

    let GuestConfig { id, kind, .. } = *guest;
    Ok(SetAsideCopy {
        name: name.to_owned(),
        id,
        kind,
        node: own_name.to_owned(),
        config,
        files,
        is_complete: false,
    })
}

/// A time such as `20140310T020001Z`.
fn compact_timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time)
        .to_string()
        .replace(['-', ':'], "")
}

impl SetAsideCopy {
    fn write(&self, root: &Sysroot) -> Result<()> {
        record_file(&self.name).write(root, self)?;
        durability::sync_pmxcfs(root)
    }

    fn rename_disks(&self, system: &System) -> Result<()> {
        for RenamedFile { original, kept } in &self.files {
            if !local_disk::exists(system, kept)? && local_disk::exists(system, original)? {
                local_disk::rename(system, original, kept)?;
            }
        }
        Ok(())
    }

    fn rename_disks_back(&self, system: &System) -> Result<()> {
        for RenamedFile { original, kept } in &self.files {
            if local_disk::exists(system, kept)? {
                local_disk::rename(system, kept, original)?;
            }
        }
        Ok(())
    }

    /// Whether any of the disks exists under the name that `name_of` picks.
    fn has_any_disk(&self, system: &System, name_of: fn(&RenamedFile) -> &String) -> Result<bool> {
        for file in &self.files {
            if local_disk::exists(system, name_of(file))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the administrator has deleted all disks that were renamed.
    fn is_deleted(&self, system: &System) -> Result<bool> {
        if self.files.is_empty() || self.has_any_disk(system, |file| &file.kept)? {
            return Ok(false);
        }
        for file in &self.files {
            if !local_disk::is_storage_present(system, &file.original)? {
                return Ok(false);
            }
        }

        // An interrupted revert has given the disks their old names back, and still needs the
        // configuration.
        let may_be_reverting = config::find_guest(&system.root, self.id)?.is_none()
            && self.has_any_disk(system, |file| &file.original)?;
        Ok(!may_be_reverting)
    }

    /// The guest as it was.
    pub fn guest(&self, root: &Sysroot) -> Result<GuestConfig> {
        Ok(GuestConfig::parse(
            self.kind,
            self.id,
            &self.config,
            &config::read_storages(root)?,
        ))
    }

    /// The command that goes back to this copy.
    pub(crate) fn revert_command(&self) -> String {
        format!("cias revert {}", self.name)
    }

    /// Describes this copy for the administrator. Call this on the node that has it.
    pub fn describe(&self, root: &Sysroot) -> String {
        let with_size = |file: &RenamedFile| match root.path(&file.kept).metadata() {
            Ok(metadata) if metadata.is_file() => {
                format!(
                    "{} ({})",
                    file.kept,
                    format_gigabytes(metadata.blocks() * 512)
                )
            }
            _ => file.kept.clone(),
        };
        let mut disks: Vec<String> = self.files.iter().map(with_size).collect();

        let is_renamed = |volume: &Volume| {
            let name = local_disk::name_of(volume);
            self.files
                .iter()
                .any(|file| name.as_ref() == Some(&file.original))
        };
        let guest = self.guest(root).unwrap_or_default();
        for disk in guest.volumes_with_role(VolumeRole::Disk) {
            if disk.is_local() && !is_renamed(disk) {
                disks.push(format!("{} (not renamed)", disk.name));
            }
        }
        let kept = disks.join(", ");

        format!(
            "{} keeps a copy of guest {} in {kept}; `{}` goes back to it",
            self.node,
            self.id,
            self.revert_command()
        )
    }

    /// Fails unless this node has everything that the copy needs, and can give the files their
    /// names back once the guest's current copy has been set aside.
    pub fn ensure_usable(&self, system: &System) -> Result<()> {
        let root = &system.root;
        let config_file = self.kind.config_file(&self.node, self.id);
        let mut paths_in_use = Vec::new();
        if root.exists(&config_file) {
            let current = GuestConfig::read(root, &config_file)?;
            paths_in_use.extend(current.all_volumes().filter_map(local_disk::name_of));
        }
        // Only an earlier revert that was interrupted leaves the guest without a configuration.
        let was_interrupted = config::find_guest(root, self.id)?.is_none();

        for RenamedFile { original, kept } in &self.files {
            let has_original = local_disk::exists(system, original)?;
            if local_disk::exists(system, kept)? {
                // The disks of the guest's current copy are about to be set aside.
                let is_name_free = !has_original || paths_in_use.contains(original);
                ensure!(
                    is_name_free,
                    "{original} is in the way of {kept}: rename it"
                );
            } else {
                let was_renamed_back = was_interrupted && has_original;
                ensure!(was_renamed_back, "{kept} does not exist any more");
            }
        }

        let guest = self.guest(root)?;
        let stale_memory = hibernation::stale_memory(&guest);
        for disk in guest.volumes_with_role(VolumeRole::Disk) {
            let Some(path) = &disk.path else { continue };
            let is_renamed = self.files.iter().any(|file| file.original == *path);
            ensure!(
                is_renamed || stale_memory == Some(disk) || root.exists(path),
                "{path}, the copy's {}, does not exist any more",
                disk.key
            );
        }
        Ok(())
    }

    /// Makes this copy the guest again. No node may have the guest's id. The caller holds the
    /// [`lock`].
    pub(crate) fn reinstate(&self, system: &System) -> Result<()> {
        let root = &system.root;
        if let Some((owner, _)) = config::find_guest(root, self.id)? {
            bail!("guest {} belongs to {owner}", self.id);
        }
        self.ensure_usable(system)?;
        let text = if hibernation::stale_memory(&self.guest(root)?).is_some() {
            hibernation::without_saved_memory(&self.config)
        } else {
            self.config.clone()
        };

        self.rename_disks_back(system)?;

        cias_platform::pmxcfs::write_text(
            root,
            &self.kind.config_file(&self.node, self.id),
            &text,
        )?;
        record_file(&self.name).remove(root)?;
        durability::sync_pmxcfs(root)
    }
}
