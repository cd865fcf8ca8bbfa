//! Keeps the bundles current. Each data disk and each NAS has its own thread in the agent, because
//! any of them may hang.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, mounts, parallel, wait};
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_platform::guests::volume::NAS_MOUNT_DIR;
use cias_platform::{pmxcfs, storage};
use cias_state::repeated_error::RepeatedError;
use cias_state::role::MasterRole;
use cias_state::shared_storage::SharedStorage;
use cias_state::{journal, pause};

use super::bundle::{self, BundleWriter};
use super::confirm::Confirmer;
use super::hold::RECOVERING_MARKER;
use super::settings::SiteSettings;
use super::status::{CopyStatus, STATUS_FILE};
use super::store;
use crate::disks;
use crate::moosefs::daemon::{MfsDaemon, services_were_stopped};
use crate::moosefs::{MASTER_METALOGGER_PORT, history, quorum};

/// The seconds between two bundles vary, so that one disk can confirm while another is written.
const BUNDLE_INTERVAL: std::ops::Range<u64> = 3300..3600;
/// Metadata up to this size is also copied whenever a setting changes.
const SMALL_METADATA_BYTES: u64 = 16 << 20;
/// How often the disks, the NAS and the settings are checked.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);
/// How often a data disk gets the changes that nobody waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The first pause while a requested change has not reached the metadata server's own log.
const FIRST_LOG_PAUSE: Duration = Duration::from_micros(250);
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);
/// How long a shutdown waits for the data disks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

pub fn start(root: &Sysroot) {
    let mut copier = Copier {
        root: root.clone(),
        ..Copier::default()
    };
    thread::spawn(move || {
        let mut errors = RepeatedError::default();
        loop {
            thread::sleep(SURVEY_INTERVAL);
            errors.observe(&copier.survey());
        }
    });
}

/// Writes the last bundles of a node that shuts down. Its agent has ended before its guests.
pub fn write_at_shutdown(system: &System) -> Result<()> {
    let root = system.root.clone();
    let write_all = move || -> Result<()> {
        if !has_something_to_copy(&root) {
            return Ok(());
        }
        let settings = SiteSettings::read(&root)?;
        let points = writable_disks(&root)?;
        let results = parallel::parallel_map(&points, points.len().max(1), |point| {
            let _lock = store::lock(&root, point)?;
            store::write(&root, point, &settings).map(drop)
        });
        results.into_iter().collect()
    };

    match wait::within(SHUTDOWN_TIMEOUT, write_all) {
        Some(Ok(())) => {}
        Some(Err(error)) => log::warn!("a recovery bundle lacks the last changes: {error:#}"),
        None => log::warn!("a recovery bundle lacks the last changes: its disk hangs"),
    }
    Ok(())
}

fn has_something_to_copy(root: &Sysroot) -> bool {
    !root.exists(RECOVERING_MARKER)
        && pause::ensure_not_paused(root).is_ok()
        && PmxcfsSnapshot::saved_at(root).is_some()
        && (history::base_size(root) > 0 || history::is_unfinished(root) || has_ceph(root))
}

fn has_ceph(root: &Sysroot) -> bool {
    SharedStorage::installed(root).has_ceph()
}

/// A disk that is missing or read-only has a finding of its own.
fn writable_disks(root: &Sysroot) -> Result<Vec<String>> {
    let mounts = mounts::all(root);
    let mut points = disks::data_mount_points(root)?;
    points.retain(|point| {
        mounts
            .iter()
            .any(|mount| mount.point == *point && !mount.is_read_only)
    });
    Ok(points)
}

/// The mount points of the network storages that take the backups of `node`.
pub(super) fn nas_mount_points(storage_cfg: &str, node: &str) -> Vec<String> {
    let mut points = Vec::new();
    for storage in storage::parse_storage_cfg(storage_cfg).values() {
        let content = storage.property("content");
        if matches!(storage.kind.as_str(), "nfs" | "cifs")
            && content.is_some_and(|content| content.contains("backup"))
            && storage.is_usable_on(node)
        {
            points.extend(storage.properties.get("path").cloned());
        }
    }
    points.retain(|point| point.starts_with(NAS_MOUNT_DIR));
    points
}

/// What a [`Copier`] shares with a [`CopyWorker`], which ends when this is dropped.
struct Assignment {
    fingerprint: [u8; 32],
    status: CopyStatus,
}

fn lock(assignment: &Mutex<Assignment>) -> MutexGuard<'_, Assignment> {
    assignment.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts and ends the workers. It touches none of their file systems.
#[derive(Default)]
struct Copier {
    root: Sysroot,
    /// The saved copy of `/etc/pve` that the next two fields come from.
    settings_saved_at: Option<SystemTime>,
    fingerprint: [u8; 32],
    nas_points: Vec<String>,
    assignments: BTreeMap<String, Arc<Mutex<Assignment>>>,
    confirmer: Arc<Confirmer>,
    session: Option<JoinHandle<Result<()>>>,
}

impl Copier {
    fn survey(&mut self) -> Result<()> {
        let points = self.wanted_points()?;
        self.assignments.retain(|point, _| points.contains(point));
        for point in points {
            if !self.assignments.contains_key(&point) {
                self.spawn_worker(point);
            }
        }
        self.connect_to_metadata_server();

        let mut statuses = BTreeMap::new();
        for (point, assignment) in &self.assignments {
            let mut assignment = lock(assignment);
            assignment.fingerprint = self.fingerprint;
            statuses.insert(point.clone(), assignment.status.clone());
        }
        STATUS_FILE.write_if_changed(&self.root, &statuses)?;
        Ok(())
    }

    fn wanted_points(&mut self) -> Result<Vec<String>> {
        let root = &self.root;
        if !has_something_to_copy(root) || services_were_stopped(root) {
            return Ok(Vec::new());
        }

        // If the settings cannot be read, each worker reports why.
        let saved_at = PmxcfsSnapshot::saved_at(root);
        if saved_at != self.settings_saved_at
            && let Ok(settings) = SiteSettings::read(root)
        {
            let storages = settings.text_of(pmxcfs::STORAGE_CFG).unwrap_or_default();
            self.nas_points = nas_mount_points(storages, &journal::read_identity(root)?.name);
            if let Some(storage) = store::ceph_backup_storage(root, &settings) {
                self.nas_points
                    .extend(storage.directory().map(str::to_owned));
            }
            self.fingerprint = settings.fingerprint();
            self.settings_saved_at = saved_at;
        }

        let mut points = writable_disks(root)?;
        if !self.nas_points.is_empty() && MasterRole::read(root)?.is_master() {
            points.extend_from_slice(&self.nas_points);
        }
        Ok(points)
    }

    fn spawn_worker(&mut self, point: String) {
        let assignment = Arc::new(Mutex::new(Assignment {
            fingerprint: self.fingerprint,
            status: CopyStatus {
                current_at: clock::monotonic(),
                ..CopyStatus::default()
            },
        }));
        let worker = CopyWorker {
            root: self.root.clone(),
            point: point.clone(),
            confirmer: (!self.nas_points.contains(&point)).then(|| self.confirmer.clone()),
            current: None,
        };

        let weak = Arc::downgrade(&assignment);
        thread::spawn(move || worker.run(&weak));
        self.assignments.insert(point, assignment);
    }

    fn connect_to_metadata_server(&mut self) {
        let is_needed = self.session.as_ref().is_none_or(JoinHandle::is_finished)
            && !self.assignments.is_empty()
            && self.root.exists(quorum::RULE_FILE)
            && MfsDaemon::Master.pid(&self.root).is_some();
        if is_needed && let Ok(term) = bundle::settled_term(&self.root) {
            let confirmer = self.confirmer.clone();
            let server = SocketAddrV4::new(Ipv4Addr::LOCALHOST, MASTER_METALOGGER_PORT);
            // Every stop of the server ends the session with an error, which says nothing new.
            self.session = Some(thread::spawn(move || confirmer.serve(server, term)));
        }
    }
}

/// Keeps the bundle on one file system current.
struct CopyWorker {
    root: Sysroot,
    point: String,
    /// `None` on a NAS, which gets no changes between two bundles.
    confirmer: Option<Arc<Confirmer>>,
    current: Option<CurrentBundle>,
}

struct CurrentBundle {
    writer: BundleWriter,
    fingerprint: [u8; 32],
    /// By the monotonic clock.
    expires_at: Duration,
}

impl CurrentBundle {
    fn is_outdated(&self, root: &Sysroot, fingerprint: [u8; 32]) -> bool {
        let is_small = self.writer.header.metadata_bytes <= SMALL_METADATA_BYTES;
        clock::monotonic() >= self.expires_at
            || (is_small && fingerprint != self.fingerprint)
            || self.writer.has_long_log(root)
    }
}

impl CopyWorker {
    fn run(mut self, assignment: &Weak<Mutex<Assignment>>) {
        let mut log_pause = FIRST_LOG_PAUSE;
        let mut retry_pause = LOG_INTERVAL;
        let mut retry_at = Duration::ZERO;

        while let Some(assignment) = assignment.upgrade() {
            let fingerprint = lock(&assignment).fingerprint;
            let version_before = self.next_version();
            let may_rewrite = clock::monotonic() >= retry_at;
            let result = self.update(may_rewrite.then_some(fingerprint));
            if may_rewrite {
                self.record(&result, &mut lock(&assignment).status);
            }
            if result.is_err() {
                retry_at = clock::monotonic() + retry_pause;
                retry_pause = (retry_pause * 2).min(MAX_RETRY_PAUSE);
            } else if may_rewrite {
                retry_pause = LOG_INTERVAL;
            }

            let version = self.next_version();
            let Some(confirmer) = &self.confirmer else {
                thread::sleep(SURVEY_INTERVAL);
                continue;
            };
            if version == version_before && confirmer.wait_for_request(version, Duration::ZERO) {
                thread::sleep(log_pause);
                log_pause = (log_pause * 5 / 4).min(LOG_INTERVAL);
            } else {
                log_pause = FIRST_LOG_PAUSE;
                confirmer.wait_for_request(version, LOG_INTERVAL);
            }
        }
    }

    fn next_version(&self) -> u64 {
        self.current
            .as_ref()
            .map_or(0, |current| current.writer.next_version)
    }

    fn record(&self, result: &Result<()>, status: &mut CopyStatus) {
        status.error = result.as_ref().err().map(|error| format!("{error:#}"));
        if let (Ok(()), Some(current)) = (result, &self.current) {
            status.current_at = clock::monotonic();
            status.written_at = Some(current.writer.header.written_at);
        }
    }

    /// The changes come first: the server waits for them, and a full disk may still take them.
    /// Without a `fingerprint` no new bundle is written.
    fn update(&mut self, fingerprint: Option<[u8; 32]>) -> Result<()> {
        let _lock = store::lock(&self.root, &self.point)?;
        if self.root.try_exists(RECOVERING_MARKER)? || self.root.exists(pause::MERGING_MARKER) {
            self.current = None;
            return Ok(());
        }

        self.add_changes()?;
        if let Some(fingerprint) = fingerprint
            && self
                .current
                .as_ref()
                .is_none_or(|current| current.is_outdated(&self.root, fingerprint))
        {
            let settings = SiteSettings::read(&self.root)?;
            self.current = Some(CurrentBundle {
                writer: store::write(&self.root, &self.point, &settings)?,
                fingerprint,
                expires_at: clock::monotonic()
                    + Duration::from_secs(fastrand::u64(BUNDLE_INTERVAL)),
            });
            self.add_changes()?;
        }
        Ok(())
    }

    /// Gives the bundle up if it cannot take the changes. After a failed sync nobody knows what it has.
    fn add_changes(&mut self) -> Result<()> {
        let Some(confirmer) = &self.confirmer else {
            return Ok(());
        };
        let Some(mut current) = self.current.take() else {
            return Ok(());
        };

        let is_complete = current.writer.add_changes(&self.root)?;
        if is_complete {
            confirmer.confirm(current.writer.header.term, current.writer.next_version);
            self.current = Some(current);
        }
        Ok(())
    }
}
