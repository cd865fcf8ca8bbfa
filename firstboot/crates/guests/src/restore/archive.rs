//! The backup archives of a guest: which exist, how old they are, and which one may be restored.

use std::cmp::Reverse;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use cias_host::mounts;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::backup_server::ServerBackup;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::volume::{NAS_MOUNT_DIR, VolumeRole};
use cias_platform::guests::{GuestKind, vma};
use cias_storage::backup::{self, LOCAL_GATEWAY_ARCHIVE, archive_names, site_storage};
use cias_storage::moosefs::mount_point::MFS_MOUNT_POINT;

use crate::gateway::monitor;

/// How long reading the configuration at the start of a VM's archive may take.
const HEADER_TIMEOUT: Duration = Duration::from_mins(2);

/// The slowest acceptable read of a whole archive, in bytes per second. A read of a lost chunk
/// hangs for ever.
const MIN_READ_RATE: u64 = 1_000_000;

/// The pause before a failed step of a restore or start is repeated: `MooseFS` is slow right after
/// a takeover.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Where vzdump puts a container's configuration in its archive.
const CONTAINER_CONFIG: &str = "./etc/vzdump/vps.conf";

/// The same for an LXC container.
const LXC_CONFIG: &str = "./etc/vzdump/pct.conf";

/// Who wants a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTrigger {
    /// No administrator is involved, so any doubt about an archive is a refusal.
    Automatic,
    /// The administrator has run `cias dead`, `cias remove` or `cias rebuild`.
    Requested,
}

/// An archive that belongs to the guest.
#[derive(Clone, Debug)]
pub struct BackupArchive {
    /// For a backup server, the volume.
    pub path: String,
    /// The guest as it was backed up.
    pub(crate) guest: GuestConfig,
    /// The text of that configuration.
    pub(crate) config_text: String,
    /// What the administrator should know about this choice.
    pub notes: Vec<String>,
}

/// The finished archives with a guest's id on `MooseFS` and on each NAS that answers, the newest
/// first. Only file names are read.
fn candidates(root: &Sysroot, kind: GuestKind, id: u32) -> Vec<String> {
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);
    let site_directory = site_storage::shared_directory(root).unwrap_or_default();
    let is_reachable_nas = |path: &str| {
        is_nas(path, site_directory.as_deref())
            && mounts::is_responsive(&system, path, Duration::from_secs(5))
    };

    let mut paths = Vec::new();
    for storage in config::read_storages(root).unwrap_or_default().values() {
        let Some(path) = storage.directory() else {
            continue;
        };
        if Path::new(path).starts_with(MFS_MOUNT_POINT) || is_reachable_nas(path) {
            let names = root.list_dir(&format!("{path}/dump"));
            let finished = archive_names::finished_archives(&names, kind, id);
            paths.extend(
                finished
                    .into_iter()
                    .map(|name| format!("{path}/dump/{name}")),
            );
        }
    }
    sort_newest_first(root, &mut paths);

    paths
}

/// The directory that `backup.storage` names counts as a NAS, wherever it is mounted.
pub fn is_nas(path: &str, site_directory: Option<&str>) -> bool {
    path.starts_with(NAS_MOUNT_DIR) || site_directory == Some(path)
}

/// The volumes of a guest's backups on the site's backup server.
fn server_candidates(system: &System, kind: GuestKind, id: u32) -> Result<Vec<String>> {
    let mut backups = site_storage::server_backups(system)?;
    backups.retain(|it| it.kind == kind && it.guest == id);
    Ok(backups.into_iter().map(|it| it.volume).collect())
}

/// Fails if the node `own_name` cannot list the archives on `MooseFS` or on a NAS, so that it proves
/// nothing if none is found.
pub fn require_listable(system: &System, own_name: &str) -> Result<()> {
    let root = &system.root;
    site_storage::server_backups(system)?;
    let site_directory = site_storage::shared_directory(root)?;
    for (name, storage) in config::read_storages(root)? {
        let Some(path) = storage
            .directory()
            .filter(|_| storage.is_usable_on(own_name))
        else {
            continue;
        };
        let dumps = format!("{path}/dump");
        let is_listable = if Path::new(path).starts_with(MFS_MOUNT_POINT) {
            root.exists(path) && root.try_list_dir(&dumps).is_ok()
        } else if is_nas(path, site_directory.as_deref()) && storage.holds_backups() {
            mounts::is_responsive(system, path, Duration::from_secs(5))
                && root.exists(&dumps)
                && root.try_list_dir(&dumps).is_ok()
        } else {
            continue;
        };

        if !is_listable {
            return Err(ErrorClass::TryLater.error(format!(
                "the archives in {path} cannot be listed: see `cias doctor`, or disable the storage {name} if it is lost"
            )));
        }
    }
    Ok(())
}

/// The newest of the [`candidates`] and the backup server's backups. For the gateway VM, this node's
/// own copy comes before them, so that nothing waits for `MooseFS`.
pub(crate) fn newest(root: &Sysroot, kind: GuestKind, id: u32, is_gateway: bool) -> Option<String> {
    if has_local_copy(root, kind, is_gateway) {
        return Some(LOCAL_GATEWAY_ARCHIVE.to_owned());
    }

    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);
    // The restore asks the server again, and stops if that fails.
    let mut paths = server_candidates(&system, kind, id).unwrap_or_default();
    paths.extend(candidates(root, kind, id));
    sort_newest_first(root, &mut paths);
    paths.into_iter().next()
}

fn has_local_copy(root: &Sysroot, kind: GuestKind, is_gateway: bool) -> bool {
    kind == GuestKind::Vm && is_gateway && root.exists(LOCAL_GATEWAY_ARCHIVE)
}

fn sort_newest_first(root: &Sysroot, paths: &mut [String]) {
    // Volumes are named in UTC, and files in local time.
    if paths.iter().any(|path| ServerBackup::parse(path).is_some()) {
        paths.sort_by_cached_key(|path| Reverse(backup_time(root, path)));
        return;
    }
    paths.sort_by(|one, other| {
        Path::new(other)
            .file_name()
            .cmp(&Path::new(one).file_name())
    });
}

/// An archive's path with its age, for a message.
pub fn path_with_age(root: &Sysroot, path: &str) -> String {
    let Some(made) = backup_time(root, path) else {
        return format!("{path} (age unknown)");
    };

    let minutes = made.elapsed().unwrap_or_default().as_secs() / 60;
    match minutes {
        0..2 => format!("{path} (less than 2 minutes old)"),
        2..120 => format!("{path} ({minutes} minutes old)"),
        120..2880 => format!("{path} ({} hours old)", minutes / 60),
        _ => format!("{path} ({} days old)", minutes / 1440),
    }
}

/// When the backup was made. The file's modification time is exact unless the file was copied. The
/// time in its name is in the node's time zone, so it is used only if it is more than a day
/// earlier.
pub fn backup_time(root: &Sysroot, path: &str) -> Option<SystemTime> {
    if let Some(on_server) = ServerBackup::parse(path) {
        return Some(on_server.time);
    }
    let modified = root
        .path(path)
        .metadata()
        .and_then(|file| file.modified())
        .ok()?;
    let original_name = if path == LOCAL_GATEWAY_ARCHIVE {
        backup::source_of_local_copy(root)
    } else {
        Some(path.to_owned())
    };

    match original_name
        .as_deref()
        .and_then(archive_names::time_as_utc)
    {
        Some(time_in_name) if time_in_name + Duration::from_hours(24) < modified => {
            Some(time_in_name)
        }
        _ => Some(modified),
    }
}

/// Chooses among the archives of one guest.
pub struct ArchiveChooser<'a> {
    pub system: &'a System<'a>,
    /// The guest's current configuration.
    pub guest: &'a GuestConfig,
    /// The id of the site's gateway VM, if it has one.
    pub gateway: Option<u32>,
    pub trigger: RestoreTrigger,
}

impl ArchiveChooser<'_> {
    /// The newest archive that belongs to the guest, for a plan. A VM's archive is not read to its
    /// end.
    pub fn newest_matching(&self) -> Result<BackupArchive> {
        self.newest_passing(None, |path| self.read_and_match(path))
    }

    /// The newest archive that belongs to the guest and is intact. `planned` is the one that
    /// another node has found.
    pub(crate) fn newest_verified(&self, planned: &str) -> Result<BackupArchive> {
        self.newest_passing(Some(planned), |path| {
            // A transient read error must not make an older archive the choice.
            with_retries(self.system, || {
                let archive = self.read_and_match(path)?;
                // A restore from a backup server verifies each chunk by itself.
                if self.guest.kind == GuestKind::Vm && ServerBackup::parse(path).is_none() {
                    let verify = vma::verify(path).timeout(read_timeout(&self.system.root, path));
                    self.system
                        .runner
                        .run(&verify)
                        .and_then(|output| vma::require_all_clusters(&output.stdout))
                        .context("it is damaged or truncated")?;
                }
                Ok(archive)
            })
        })
    }

    /// The newest archive that passes `check`. Its notes say why each newer one was rejected.
    fn newest_passing(
        &self,
        planned: Option<&str>,
        check: impl Fn(&str) -> Result<BackupArchive>,
    ) -> Result<BackupArchive> {
        let root = &self.system.root;
        let GuestConfig { kind, id, .. } = self.guest;
        require_restorable(self.guest)?;

        let mut rejected = Vec::new();
        let mut accept = |path: &str| match check(path) {
            Ok(mut archive) => {
                archive.notes.append(&mut rejected);
                Some(archive)
            }
            Err(error) => {
                rejected.push(format!(
                    "{} is not used: {error:#}",
                    path_with_age(root, path)
                ));
                None
            }
        };

        // The gateway's restore must not depend on MooseFS.
        if has_local_copy(root, *kind, self.gateway == Some(*id))
            && let Some(archive) = accept(LOCAL_GATEWAY_ARCHIVE)
        {
            return Ok(archive);
        }

        let mut paths = candidates(root, *kind, *id);
        paths.extend(server_candidates(self.system, *kind, *id)?);
        if let Some(planned) = planned
            && planned != LOCAL_GATEWAY_ARCHIVE
            && !paths.iter().any(|path| path == planned)
        {
            paths.push(planned.to_owned());
        }
        sort_newest_first(root, &mut paths);
        if let Some(archive) = paths.iter().find_map(|path| accept(path)) {
            return Ok(archive);
        }

        if rejected.is_empty() {
            rejected.push("no archive of it was found on MooseFS or a NAS".to_owned());
        }
        Err(ErrorClass::Refused.error(rejected.join("; ")))
    }

    /// Reads the configuration in an archive, and checks that it is the guest's. For a container
    /// `tar` reads the whole archive, which also verifies it.
    fn read_and_match(&self, path: &str) -> Result<BackupArchive> {
        let GuestConfig { kind, id, .. } = self.guest;
        let text = read_config(self.system, *kind, path, &[]).context("it cannot be read")?;

        let archived = GuestConfig::parse(
            *kind,
            *id,
            &text,
            &config::read_storages(&self.system.root)?,
        );
        let notes = check_same_guest(self.guest, &archived, self.trigger)
            .map_err(|why| ErrorClass::Refused.error(why))?;
        Ok(BackupArchive {
            path: path.to_owned(),
            guest: archived,
            config_text: text,
            notes,
        })
    }
}

fn read_timeout(root: &Sysroot, path: &str) -> Duration {
    let size = root.path(path).metadata().map_or(0, |file| file.len());
    // A compressed archive may hold terabytes of empty blocks.
    Duration::from_mins(15) + Duration::from_secs(size / MIN_READ_RATE)
}

/// The guest's configuration in an archive, or in a backup server's volume.
pub(super) fn read_config(
    system: &System,
    kind: GuestKind,
    path: &str,
    tar_options: &[&str],
) -> Result<String> {
    let extract = |member| {
        Command::new("tar")
            .args(tar_options.iter().copied())
            .args(["-x", "-O", "-f", path, member])
            .timeout(read_timeout(&system.root, path))
    };
    let read = match (ServerBackup::parse(path), kind) {
        (Some(on_server), _) => on_server.print_config().timeout(HEADER_TIMEOUT),
        (None, GuestKind::Vm) => vma::print_config(path).timeout(HEADER_TIMEOUT),
        (None, GuestKind::OpenVz) => extract(CONTAINER_CONFIG),
        (None, GuestKind::Lxc) => extract(LXC_CONFIG),
    };
    Ok(system.runner.run(&read)?.stdout)
}

/// Refuses a guest whose restore could replace newer data by older.
fn require_restorable(guest: &GuestConfig) -> Result<()> {
    if let Some(why) = guest.refusal_for_binding_keys() {
        return Err(ErrorClass::Refused.error(why));
    }
    if guest.kind == GuestKind::Lxc && guest.disk_sharing == DiskSharing::Mixed {
        return Err(ErrorClass::Refused.error(
            "it has both local and shared volumes, and `pct restore` would replace them all: restore it by hand",
        ));
    }
    Ok(())
}

/// Decides whether an archive belongs to `guest`. Proxmox VE keeps the archives of a destroyed
/// guest, and offers its id again. Returns notes for the administrator, or the reason for a
/// refusal.
fn check_same_guest(
    guest: &GuestConfig,
    archived: &GuestConfig,
    trigger: RestoreTrigger,
) -> Result<Vec<String>, String> {
    if !is_same_guest(guest, archived) {
        return Err(format!(
            "it holds another guest with this number: found {}, wanted {}",
            describe_identity(archived),
            describe_identity(guest)
        ));
    }

    let mut differences = Vec::new();
    if archived.name != guest.name {
        differences.push(format!(
            "the archive has the name {:?}, the guest {:?}",
            archived.name, guest.name
        ));
    }
    if monitor::other_args(&archived.args) != monitor::other_args(&guest.args) {
        differences.push(format!(
            "the archive has `args:` {:?}, the guest {:?}",
            archived.args, guest.args
        ));
    }
    differences.extend(added_privileges(guest, archived));

    if trigger == RestoreTrigger::Automatic && !differences.is_empty() {
        return Err(format!(
            "{}; `cias dead` restores it all the same",
            differences.join(", and ")
        ));
    }
    Ok(differences)
}

/// The access to its node that `guest` would gain by a restore. Archives are not signed, so anybody
/// who can write one could otherwise become root there.
fn added_privileges(guest: &GuestConfig, archived: &GuestConfig) -> Vec<String> {
    let mut added = Vec::new();
    if guest.is_unprivileged && !archived.is_unprivileged {
        added.push("the archive has a privileged container, the guest is unprivileged".to_owned());
    }
    // An `OpenVZ` container gets a new directory, whichever its archive names.
    if guest.kind != GuestKind::OpenVz {
        for disk in archived.volumes_with_role(VolumeRole::Disk) {
            let is_new = guest.volumes.iter().all(|own| own.name != disk.name);
            if is_new && disk.name.starts_with('/') {
                added.push(format!(
                    "only the archive has the node's path {:?}",
                    disk.name
                ));
            }
        }
    }
    added
}

/// Whether two configurations describe the same guest: by a common MAC address, or by name if
/// either has no NIC.
pub fn is_same_guest(one: &GuestConfig, other: &GuestConfig) -> bool {
    if one.kind != other.kind {
        false
    } else if one.macs.is_empty() || other.macs.is_empty() {
        one.name == other.name
    } else {
        !one.macs.is_disjoint(&other.macs)
    }
}

/// A guest's name and MAC addresses, for a message.
pub fn describe_identity(guest: &GuestConfig) -> String {
    let macs: Vec<&str> = guest.macs.iter().map(String::as_str).collect();
    if macs.is_empty() {
        format!("{:?} without a MAC address", guest.name)
    } else {
        format!("{:?} with {}", guest.name, macs.join(" and "))
    }
}

/// Tries `work` up to three times. A refusal is final.
pub(crate) fn with_retries<T>(system: &System, work: impl Fn() -> Result<T>) -> Result<T> {
    for _ in 0..2 {
        match work() {
            Err(error) if ErrorClass::of(&error) != ErrorClass::Refused => {
                log::debug!("guests: will retry: {error:#}");
                system.runner.sleep(RETRY_PAUSE)?;
            }
            result => return result,
        }
    }
    work()
}
