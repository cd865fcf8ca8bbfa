//! `MooseFS` and the guests' backups. Only the Master reads them, and the other nodes ask it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cias_guests::restore::archive;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, logging, mounts};
use cias_platform::backup_server::PBS_TYPE;
use cias_platform::guests::local::is_moosefs_storage;
use cias_platform::guests::volume::VolumeLocation;
use cias_platform::guests::{GuestKind, config};
use cias_platform::programs::quiet_runner;
use cias_site::Site;
use cias_state::journal;
use cias_state::shared_storage::SharedStorage;
use cias_status_page::readings::{BackupsReading, Published, Reading};
use cias_status_page::snapshot::Storage;
use cias_storage::backup::archive_names;
use cias_storage::backup::stop_mode::enabled_jobs;
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::daemon::services_were_stopped;
use cias_storage::moosefs::full;

use super::{ViewerWatch, is_serving_master};
use crate::cache::{self, IDLE_MAX_AGE};
use crate::probes::backups::local_backups;

const VIEWED_BACKUPS_INTERVAL: Duration = Duration::from_mins(1);

const MOUNT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn collect_moosefs(root: &Sysroot, site: &Site) -> Result<()> {
    if !is_serving_master(root) || !SharedStorage::of(root, site).has_moosefs() {
        return Ok(());
    }
    let server = MetadataClient::at_vip(root, site)?;
    let chunkservers = server.usage()?;
    let chunks = server.chunk_matrix(true)?;

    let in_service = chunkservers
        .iter()
        .filter(|it| it.is_connected && it.size > 0);
    let usable_bytes = full::usable_bytes(in_service.map(|it| it.free), site.moosefs.goal);
    let mut storage = Storage {
        usable_bytes: Some(usable_bytes),
        chunkservers: chunkservers.len(),
        undergoal_chunks: chunks.under_replicated(usize::MAX),
        missing_chunks: chunks.missing(),
        ..Storage::default()
    };
    for chunkserver in chunkservers.iter().filter(|it| it.is_connected) {
        storage.chunkservers_connected += 1;
        storage.size_bytes += chunkserver.size;
        storage.free_bytes += chunkserver.free;
    }
    Reading::now(storage).publish(root)
}

#[derive(Default)]
pub(super) struct Backups {
    viewers: ViewerWatch,
    listed_at: Option<Instant>,
}

impl Backups {
    pub(super) fn collect(&mut self, root: &Sysroot, _: &Site) -> Result<()> {
        let is_viewed = self.viewers.poll_is_viewed(root);
        let interval = if is_viewed {
            VIEWED_BACKUPS_INTERVAL
        } else {
            IDLE_MAX_AGE
        };
        if self.listed_at.is_some_and(|at| at.elapsed() < interval) || !is_serving_master(root) {
            return Ok(());
        }
        self.listed_at = Some(Instant::now());

        let me = journal::read_identity(root)?.name;
        let jobs = enabled_jobs(root)?;
        let mut newest = BTreeMap::new();
        for (name, storage) in config::read_storages(root)? {
            if !storage.is_usable_on(&me) {
                continue;
            }
            if let Err(error) = add_storage(root, &name, &storage, interval, &mut newest) {
                let mut targets = jobs.iter().filter_map(|(_, job)| job.get("storage"));
                if is_moosefs_storage(&storage) || targets.any(|it| *it == name) {
                    return Err(error);
                }
                // A storage without a job may be off for weeks, and still has its backups.
                for (id, time) in BackupsReading::last(root).unwrap_or_default().0 {
                    note_backup(&mut newest, id, time);
                }
            }
        }
        for (id, time) in local_backups(root)? {
            note_backup(&mut newest, id, time);
        }
        Reading::now(BackupsReading(newest)).publish(root)
    }
}

/// Adds the backups on a backup server, or in a directory that all nodes reach.
fn add_storage(
    root: &Sysroot,
    name: &str,
    storage: &cias_platform::storage::Storage,
    max_age: Duration,
    newest: &mut BTreeMap<u32, u64>,
) -> Result<()> {
    if storage.kind == PBS_TYPE {
        let runner = quiet_runner();
        let system = System::new(root.clone(), &runner);
        for backup in cache::server_backups(&system, name, max_age)?.iter() {
            note_backup(newest, backup.guest, clock::to_unix(backup.time));
        }
    }

    let content = storage.property("content");
    if let Some(path) = storage.directory()
        && content.is_some_and(|it| it.contains("backup"))
        && (VolumeLocation::of(storage) != VolumeLocation::Local
            || is_moosefs_storage(storage)
            || archive::is_nas(path, None))
    {
        add_backups(root, path, newest)?;
    }
    Ok(())
}

fn note_backup(newest: &mut BTreeMap<u32, u64>, id: u32, seconds: u64) {
    let known = newest.entry(id).or_default();
    *known = seconds.max(*known);
}

/// Raises each guest's time in `newest` to that of its newest finished archive on `storage`.
fn add_backups(root: &Sysroot, storage: &str, newest: &mut BTreeMap<u32, u64>) -> Result<()> {
    require_responsive(root, storage)?;
    let directory = format!("{storage}/dump");

    for (id, names) in file_names_by_guest(root, &directory)? {
        for kind in GuestKind::ALL {
            let archives = archive_names::finished_archives(&names, kind, id);
            let Some(name) = archives.first() else {
                continue;
            };

            // An access would keep the mount busy.
            ensure!(
                !services_were_stopped(root),
                "this node is stopping MooseFS"
            );
            if let Some(time) = archive::backup_time(root, &format!("{directory}/{name}")) {
                note_backup(newest, id, clock::to_unix(time));
            }
        }
    }
    Ok(())
}

/// A thread that hangs in a mount cannot end, so a child process tries first. An empty mount point
/// must not pass for a storage without backups.
fn require_responsive(root: &Sysroot, storage: &str) -> Result<()> {
    let is_mounted = mounts::all(root)
        .iter()
        .any(|mount| mount.point != "/" && Path::new(storage).starts_with(&mount.point));
    ensure!(
        is_mounted && !services_were_stopped(root),
        "{storage} is not mounted"
    );

    let _muted = logging::mute();
    let runner = quiet_runner();
    let system = System::new(root.clone(), &runner);
    ensure!(
        mounts::is_responsive(&system, storage, MOUNT_RESPONSE_TIMEOUT),
        "{storage} does not answer"
    );
    Ok(())
}

/// Groups names such as `vzdump-qemu-101-...` by their VMID, which keeps the search linear.
fn file_names_by_guest(root: &Sysroot, directory: &str) -> Result<BTreeMap<u32, Vec<String>>> {
    let mut names: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for name in root.try_list_dir(directory)? {
        if let Some(id) = name.split('-').nth(2).and_then(|id| id.parse().ok()) {
            names.entry(id).or_default().push(name);
        }
    }
    Ok(names)
}
