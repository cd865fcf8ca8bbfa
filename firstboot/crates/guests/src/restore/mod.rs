//! Restores a guest on this node from an archive. Only the disks that were lost come from the
//! archive: a VM keeps its current settings and all disks that this node reaches.

pub mod archive;
mod edits;
pub mod hibernation;
pub(crate) mod placeholder;
pub(crate) mod reattach;
#[cfg(test)]
mod restore_pve9_tests;
#[cfg(test)]
pub(crate) mod restore_tests;
pub mod reused_ids;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Output};
use cias_host::system::System;
use cias_platform::cluster::durability;
use cias_platform::guests::commands::{self, RestoreOptions};
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::volume::{LOCAL_STORAGE_PATH, Volume, VolumeRole};
use cias_platform::guests::{GuestKind, vma};
use cias_platform::pmxcfs::{write_shared, write_text};
use cias_platform::storage;

use self::archive::{ArchiveChooser, BackupArchive, RestoreTrigger, with_retries};
pub use self::placeholder::remove_placeholder;
use self::placeholder::{id_is_taken, restore_over_placeholder};
use crate::moves::CONTAINER_SCRIPT_EXTENSIONS;

/// How long copying the disks of a guest may take.
pub const DISK_COPY_TIMEOUT: Duration = Duration::from_hours(12);

/// Has a file for each guest that this node has restored: the configuration in the archive, against
/// which an administrator's edits show. The file is emptied once the guest has its own settings.
const RESTORES_DIR: &str = "/var/lib/cias/restores";

/// The restore of one guest.
pub(crate) struct GuestRestore<'a> {
    pub(crate) system: &'a System<'a>,
    /// This node's name.
    pub(crate) node_name: &'a str,
    /// The file with the guest's configuration, which was renamed to free the guest's id. If the
    /// file disappears, the guest has been given back to its old node.
    pub(crate) previous_config: &'a str,
    /// Whether this node cannot use a volume of that configuration.
    pub(crate) is_lost: &'a dyn Fn(&Volume) -> bool,
    /// The id of the site's gateway VM, if it has one.
    pub(crate) gateway: Option<u32>,
    pub(crate) trigger: RestoreTrigger,
}

impl GuestRestore<'_> {
    /// Restores the newest archive that passes all checks, and returns it with all notes for the
    /// administrator. `planned` is the archive that another node has found.
    pub(crate) fn run(&self, planned: &str) -> Result<BackupArchive> {
        let root = &self.system.root;
        let text = root.read_text(self.previous_config)?;
        let guest = GuestConfig::read(root, self.previous_config)?;

        // An interrupted restore has left this.
        let file = guest.kind.config_file(self.node_name, guest.id);
        remove_placeholder(root, &file, guest.id)?;

        let chooser = ArchiveChooser {
            system: self.system,
            guest: &guest,
            gateway: self.gateway,
            trigger: self.trigger,
        };
        let mut archive = chooser.newest_verified(planned)?;
        // A full system disk must not keep the guest down.
        if let Err(error) = self.record_archived_config(guest.id, &archive.config_text) {
            log::warn!("guests: edits during this restore may be lost: {error:#}");
            let earlier = format!("{RESTORES_DIR}/{}", guest.id);
            if root.exists(&earlier) {
                files::remove(&root.path(&earlier))?;
            }
        }
        let mut kept = Vec::new();
        for path in self.files_that_a_restore_replaces(&guest) {
            kept.push((files::read_editable(&path)?, path));
        }
        let unpacked = with_retries(self.system, || self.unpack(&guest, &archive.path));
        for (text, path) in kept {
            write_or_remove(&path, text.as_deref())?;
        }
        unpacked?;

        let notes = self.apply_settings(&text, &guest, Some(&archive.guest))?;
        self.record_settings_applied(guest.id);
        archive.notes.extend(notes);
        Ok(archive)
    }

    fn record_archived_config(&self, id: u32, text: &str) -> Result<()> {
        let directory = self.system.root.path(RESTORES_DIR);
        files::create_dir(&directory, 0o700)?;
        files::write(&directory.join(id.to_string()), text, 0o600)
    }

    /// A failure is only logged, because it must not undo a restore that has succeeded.
    fn record_settings_applied(&self, id: u32) {
        let recorded = durability::sync_pmxcfs(&self.system.root)
            .and_then(|()| self.record_archived_config(id, ""));
        if let Err(error) = recorded {
            log::warn!("guests: the end of the restore of {id} is not recorded: {error:#}");
        }
    }

    /// Even a restore that fails replaces or deletes the guest's firewall rules, and the scripts that
    /// an `OpenVZ` container has on this node.
    fn files_that_a_restore_replaces(&self, guest: &GuestConfig) -> Vec<PathBuf> {
        let root = &self.system.root;
        let mut paths = vec![root.path(&config::firewall_file(guest.id))];
        if guest.kind == GuestKind::OpenVz {
            let config = root.path(&guest.kind.config_file(self.node_name, guest.id));
            paths.extend(
                CONTAINER_SCRIPT_EXTENSIONS.map(|extension| config.with_extension(extension)),
            );
        }
        paths
    }

    /// Whether this node has another guest under the id than the one that was being restored. The id
    /// was free, so an administrator may have used it.
    pub(crate) fn has_other_guest(&self, id: u32) -> Result<bool> {
        let root = &self.system.root;
        let Some(found) = config::read_anywhere(root, id)? else {
            return Ok(false);
        };
        let Some(previous_text) = root.try_read_text(self.previous_config)? else {
            return Ok(false);
        };

        // The UUID outlasts a new name or NIC that the restored VM has got meanwhile.
        let [uuid, found_uuid] = [&previous_text, &found.text].map(|text| {
            let settings = GuestSettings::parse(found.kind, text);
            settings.get("smbios1").map(str::to_owned)
        });
        let previous = GuestConfig::read(root, self.previous_config)?;
        let is_same = archive::is_same_guest(&previous, &GuestConfig::read(root, &found.path)?)
            || (uuid.is_some() && uuid == found_uuid);
        Ok(!is_same)
    }

    /// Finishes a restore that was interrupted after its disks were written, and returns notes for
    /// the administrator.
    pub(crate) fn finish(&self) -> Result<Vec<String>> {
        let root = &self.system.root;
        let mut text = root.read_text(self.previous_config)?;
        let mut guest = GuestConfig::read(root, self.previous_config)?;
        let GuestConfig { id, kind, .. } = guest;

        let advice = match root.try_read_text(&format!("{RESTORES_DIR}/{id}"))? {
            Some(archived) if archived.is_empty() => {
                let note =
                    "its restore was interrupted at the end: check that it has all its disks";
                return Ok(vec![note.to_owned()]);
            }
            Some(archived) => {
                let found = root.read_text(&kind.config_file(self.node_name, id))?;
                text = edits::apply(kind, &text, &archived, &found);
                guest = GuestConfig::parse(kind, id, &text, &config::read_storages(root)?);
                "check its settings"
            }
            // Releases up to 0.4.0 keep no such file.
            None => "repeat any change that you made to its settings meanwhile",
        };
        let mut notes = self.apply_settings(&text, &guest, None)?;
        self.record_settings_applied(id);
        notes.push(format!("its restore was interrupted: {advice}"));
        Ok(notes)
    }

    fn unpack(&self, guest: &GuestConfig, archive: &str) -> Result<()> {
        let root = &self.system.root;
        if !root.try_exists(self.previous_config)? || config::find_guest(root, guest.id)?.is_some()
        {
            return Err(id_is_taken(guest.id));
        }

        // qmrestore creates this image under its old name, and fails if that exists. It usually
        // does not, so the exit code does not count.
        for image in guest.volumes_with_role(VolumeRole::CloudInit) {
            self.system
                .runner
                .output(&storage::free_volume(&image.name))?;
        }

        match guest.kind {
            GuestKind::Vm => vma::with_accepted_name(root, archive, guest.id, |path| {
                self.unpack_vm(guest.id, path)
            }),
            GuestKind::OpenVz => self.unpack_container(guest, archive),
            GuestKind::Lxc => self.unpack_lxc(guest, archive),
        }
    }

    fn unpack_vm(&self, id: u32, archive: &str) -> Result<()> {
        let root = &self.system.root;
        let storage = if self.gateway == Some(id) {
            Some("local")
        } else {
            None
        };
        let options = RestoreOptions {
            storage,
            new_macs: false,
        };
        let command = commands::restore_vm(archive, id, options).timeout(DISK_COPY_TIMEOUT);
        let run = |command: &Command| self.run_qmrestore(id, command);
        let file = config::vm_config_file(self.node_name, id);
        restore_over_placeholder(root, &file, id, command, run)
    }

    fn run_qmrestore(&self, id: u32, command: &Command) -> Result<()> {
        let root = &self.system.root;
        let output = self.system.runner.output(command)?;
        if output.code == 0 {
            return Ok(());
        }

        // qmrestore cleans up after every failure but this one, which means that another node has
        // the id by now.
        if output
            .stderr
            .contains("unable to commit configuration file")
        {
            for file in created_images(&output).filter(|file| !file.starts_with("/dev/")) {
                files::remove(&root.path(file))?;
            }
            for file in unfinished_configurations(self.system, self.node_name, id)? {
                files::remove(&root.path(&file))?;
            }
        }
        bail!(
            "`{}` ended with exit code {}: {}",
            command.line(),
            output.code,
            command.failure(&output)
        )
    }

    fn unpack_container(&self, guest: &GuestConfig, archive: &str) -> Result<()> {
        let root = &self.system.root;
        let id = guest.id;
        let storages = config::read_storages(root)?;
        let own_storage = guest
            .volumes_with_role(VolumeRole::Disk)
            .find_map(|directory| {
                let name = directory.storage.as_deref()?;
                let storage = storages.get(name)?;
                let excludes_this_node = storage
                    .property("nodes")
                    .is_some_and(|nodes| !nodes.split(',').any(|node| node == self.node_name));
                if excludes_this_node || !storage.property("content")?.contains("rootdir") {
                    return None;
                }
                Some((name, storage.directory()?))
            });
        let (storage, storage_path) = own_storage.unwrap_or(("local", LOCAL_STORAGE_PATH));

        let private = format!("{storage_path}/private/{id}");
        let mount_point = format!("{LOCAL_STORAGE_PATH}/root/{id}");
        // The empty mount point stays behind when a container leaves a node, and vzrestore refuses
        // it.
        files::remove_dir_if_empty(&root.path(&mount_point))?;
        for directory in [private, mount_point] {
            if root.try_exists(&directory)? {
                return Err(ErrorClass::Refused.error(format!(
                "{directory} exists on {}, and a restore writes into no existing directory: move it away",
                self.node_name
            )));
            }
        }

        let command = commands::restore_container(archive, id, storage).timeout(DISK_COPY_TIMEOUT);
        self.system.runner.run(&command)?;
        Ok(())
    }

    /// `pct restore` creates new volumes, so it overwrites nothing.
    fn unpack_lxc(&self, guest: &GuestConfig, archive: &str) -> Result<()> {
        if !guest.volumes_with_role(VolumeRole::Disk).all(self.is_lost) {
            return Err(ErrorClass::Refused.error(
                "only some of its volumes are lost, and `pct restore` would replace them all: restore it by hand",
            ));
        }

        let root_volume = guest.volumes.iter().find(|volume| volume.key == "rootfs");
        let storage = root_volume.and_then(|volume| volume.storage.as_deref());
        let command = commands::restore_lxc(archive, guest.id, storage.unwrap_or("local"))
            .timeout(DISK_COPY_TIMEOUT);
        let System { root, runner, .. } = self.system;
        let run = |command: &Command| runner.run(command).map(drop);
        let file = guest.kind.config_file(self.node_name, guest.id);
        restore_over_placeholder(root, &file, guest.id, command, run)
    }

    /// Replaces the scripts beside the `restored_config` of an `OpenVZ` container by its current ones.
    /// Root runs them on the node, so they must not come from an unsigned archive.
    fn keep_current_scripts(&self, id: u32, restored_config: &str) -> Result<()> {
        let root = &self.system.root;
        for extension in CONTAINER_SCRIPT_EXTENSIONS {
            let beside = |config| {
                root.path(config)
                    .with_file_name(format!("{id}.{extension}"))
            };
            let current = files::read_editable(&beside(self.previous_config))?;
            write_or_remove(&beside(restored_config), current.as_deref())?;
        }
        Ok(())
    }

    /// Replaces the archive's settings by the current ones. `archived` is known only right after
    /// the disks were written.
    fn apply_settings(
        &self,
        text: &str,
        guest: &GuestConfig,
        archived: Option<&GuestConfig>,
    ) -> Result<Vec<String>> {
        let root = &self.system.root;
        let file = guest.kind.config_file(self.node_name, guest.id);
        if guest.kind.is_container() {
            let restored = root.read_text(&file)?;
            let merged = if guest.kind == GuestKind::Lxc {
                reattach::merge_lxc(text, &restored)
            } else {
                self.keep_current_scripts(guest.id, &file)?;
                reattach::merge_container(text, &restored)
            };
            write_text(root, &file, &merged)?;
            let restored = GuestConfig::read(root, &file)?;
            return Ok(reattach::mount_points_without_data(guest, &restored));
        }

        let mut restored = GuestConfig::read(root, &file)?;
        // Without OVMF, `vzdump` leaves out the EFI disk. `qmrestore` still keeps its line, which
        // then names a missing volume, or the copy of another disk.
        if GuestSettings::read(root, guest.kind, &file)?.get("bios") != Some("ovmf") {
            restored.volumes.retain(|volume| volume.key != "efidisk0");
        }

        let merged = reattach::merge_vm(text, guest, archived, &restored, self.is_lost);
        write_text(root, &file, &merged.text)?;
        for copy in &merged.needless_copies {
            files::remove(&root.path(copy))?;
        }
        Ok(merged.notes)
    }
}

fn write_or_remove(path: &Path, text: Option<&str>) -> Result<()> {
    match text {
        Some(text) => write_shared(path, files::encode_lossless(text)),
        None => files::remove(path),
    }
}

/// The files that qmrestore has created, from its lines
/// `map 'drive-virtio0' to 'FILE' (write zeros = 0)`.
fn created_images(output: &Output) -> impl Iterator<Item = &str> {
    let maps = output
        .stdout
        .lines()
        .filter(|line| line.starts_with("map '"));
    maps.filter_map(|line| line.split('\'').nth(3))
        .filter(|file| file.starts_with('/'))
}

/// The temporary configurations that qmrestore has on a node while it restores the VM `id`.
pub(crate) fn unfinished_configurations(
    system: &System,
    node: &str,
    id: u32,
) -> Result<Vec<String>> {
    let directory = GuestKind::Vm.config_dir(node);
    let is_temporary = |name: &&String| {
        name.starts_with(&format!("{id}.conf.")) && name.rsplit('.').next() == Some("tmp")
    };
    let names = system.root.try_list_dir(&directory)?;
    Ok(names
        .iter()
        .filter(is_temporary)
        .map(|name| format!("{directory}/{name}"))
        .collect())
}
