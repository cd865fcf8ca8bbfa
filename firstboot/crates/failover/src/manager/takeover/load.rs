//! How a takeover gets a running metadata server from the freshest metadata.
//!
//! Versions 3.0 and 4 replay the change log when they start, so the metadata is loaded only once.
//! If that fails, and always with 1.6.27, a separate restore comes first.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::master::metadata::MetadataPosition;
use cias_election::master::voter_set::is_forced_between;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::files;
use cias_storage::moosefs::account::daemon_account;
use cias_storage::moosefs::daemon::{MfsDaemon, lock_metadata_server};
use cias_storage::moosefs::history::{self, HistoryLabel, MetadataSummary, SESSION_FILES};
use cias_storage::moosefs::metadata::{METALOGGER_FILE, RUNNING_FILE, SAVED_FILE};
use cias_storage::moosefs::trial::{self, CURRENT_LOG, TrialLog};
use cias_storage::moosefs::{changelog, restore};
use nix::sys::signal::Signal;

use super::MasterTakeover;
use crate::manager::metadata_sources::{self, MetadataSource};
use crate::manager::{follow, quarantine, quorum};
use crate::rpc::FetchedMetadata;

/// How long the server may take to log its first change after a mount.
const FIRST_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl MasterTakeover<'_> {
    /// Replaces this node's metadata by the freshest of the `sources`, and starts the metadata
    /// server with it.
    pub(super) fn load_freshest(
        &mut self,
        view: &ElectorView,
        sources: &[MetadataSource],
    ) -> Result<MetadataSummary> {
        let manager = self.manager;
        let system = self.system;
        let term = self.term;
        for source in sources {
            let MetadataSummary { version, label, .. } = &source.summary;
            self.add_to_timeline(&format!(
                "{} has version {version} of term {}",
                source.status.name, label.term
            ));
        }

        // After `cias promote --alone` the administrator has accepted that newer metadata may be
        // lost.
        let required_position = if view.was_promoted_alone() {
            MetadataPosition::default()
        } else {
            view.status.position
        };
        let sole_copy = view.voter_set.as_ref().and_then(|set| set.sole_copy);
        metadata_sources::require_sole_copy(sources, sole_copy)?;
        let freshest = metadata_sources::choose_freshest(sources, required_position)?;
        let next_label = |summary: &MetadataSummary| {
            quarantine::next_label(&system.root, view, sources, summary, term)
        };

        self.ensure_still_elected()?;
        restore::hide_emergency_files(&system.root)?;

        if manager.dialect()?.master_can_restore
            && let Some(source) = freshest.first()
        {
            match self.load_without_restore(source, &freshest, next_label) {
                Ok(summary) => return Ok(summary),
                // The new history is already in place, so there is nothing to fall back to.
                Err(error) if HistoryLabel::read(&system.root)?.term == term => return Err(error),
                Err(error) => self.add_to_timeline(&format!(
                    "the metadata is restored before it is loaded: {error:#}"
                )),
            }
        }

        let summary = self.restore_first_good(&freshest)?;
        let label = next_label(&summary)?;
        self.ensure_still_elected()?;
        follow::prepare_for_history(manager, system, &label)?;
        manager
            .replace_metadata_files(system, |root| history::replace_with_incoming(root, &label))?;
        self.start_server(&["start"])?;
        Ok(summary)
    }

    /// Lets the server load the metadata of `source` and replay its log. After a failure the old
    /// files are back.
    fn load_without_restore(
        &mut self,
        source: &MetadataSource,
        freshest: &[&MetadataSource],
        next_label: impl Fn(&MetadataSummary) -> Result<HistoryLabel>,
    ) -> Result<MetadataSummary> {
        let manager = self.manager;
        let system = self.system;
        let FetchedMetadata {
            summary, unlocks, ..
        } = self.fetch_into_incoming(source)?;
        let mut unlocked = 0;
        if !is_left_out(Precaution::UnlockChunks) {
            unlocked = append_unlocks(&system.root.path(history::INCOMING_DIR), &unlocks)?;
        }

        let label = next_label(&summary)?;
        self.ensure_still_elected()?;
        follow::prepare_for_history(manager, system, &label)?;
        manager.replace_metadata_files(system, |root| {
            let log = trial::begin(root, &label)?;
            let loaded = self.start_and_verify(&log, summary.version + unlocked);
            if loaded.is_ok() {
                return trial::confirm(root);
            }

            MfsDaemon::Master.stop_with_signal(system, Signal::SIGKILL, Duration::from_mins(1))?;
            trial::undo(root)?;
            self.unmount()?;
            loaded
        })?;
        self.record_restore(source, freshest, &summary, unlocked);
        Ok(summary)
    }

    /// Starts the server, and checks that it has reached the version `wanted`. The server silently
    /// skips a log that it cannot read. A mount makes it log a change, whose number shows which
    /// version it has.
    fn start_and_verify(&mut self, log: &TrialLog, wanted: u64) -> Result<()> {
        self.start_server(&["-a", "start"])?;
        self.mount()?;

        let root = &self.system.root;
        let mut found = None;
        self.wait_until(FIRST_CHANGE_TIMEOUT, |_| {
            found = log.first_own_change(root);
            found.is_some()
        })?;

        let found = found.ok_or_else(|| anyhow!("the metadata server logs no changes"))?;
        ensure!(
            found == wanted,
            "the metadata server has loaded version {found}, wanted {wanted}"
        );
        Ok(())
    }

    fn start_server(&mut self, arguments: &[&str]) -> Result<()> {
        let _server_lock = lock_metadata_server(&self.system.root)?;
        self.ensure_still_elected()?;
        quorum::reconcile(self.manager)?;
        MfsDaemon::Master.control_with_args(self.system, arguments, true)?;
        self.add_to_timeline("the metadata server runs");
        Ok(())
    }

    /// Creates [`history::INCOMING_DIR`], with the metadata file of `source` as
    /// [`METALOGGER_FILE`], its later changes as [`CURRENT_LOG`], and its sessions.
    fn fetch_into_incoming(&mut self, source: &MetadataSource) -> Result<FetchedMetadata> {
        let incoming = history::create_incoming(&self.system.root)?;
        let base = incoming.join(METALOGGER_FILE);
        let log = incoming.join(CURRENT_LOG);
        let fetched = if source.id == self.manager.node.id {
            metadata_sources::link_own(self.manager, &base, &log)?
        } else {
            metadata_sources::fetch(self.manager, (source.id, source.status), &base, &log)?
        };

        let found = fetched.summary.position();
        let wanted = source.summary.position();
        ensure!(
            found >= wanted && found.history < self.term,
            "found {found:?}, wanted {wanted:?} as it had said"
        );

        if !fetched.sessions.is_empty() {
            files::write(&incoming.join(SESSION_FILES[0]), &fetched.sessions, 0o640)?;
        }

        let base_kib = std::fs::metadata(&base)?.len() >> 10;
        let log_kib = std::fs::metadata(&log)?.len() >> 10;
        self.add_to_timeline(&format!(
            "{base_kib} KiB of metadata and {log_kib} KiB of changes are here"
        ));
        Ok(fetched)
    }

    /// Restores from the first of the `freshest` sources whose files are good.
    pub(super) fn restore_first_good(
        &mut self,
        freshest: &[&MetadataSource],
    ) -> Result<MetadataSummary> {
        let mut failures = Vec::new();
        for source in freshest {
            // A restore takes long, and would delay this node in following the next Master.
            self.ensure_still_elected()?;
            match self.restore(source, freshest) {
                Ok(summary) => return Ok(summary),
                Err(error) => {
                    failures.push(format!("the metadata of {}: {error:#}", source.status.name));
                }
            }
        }
        Err(anyhow!(failures.join("; ")))
    }

    /// Restores the metadata of `source`, and leaves the files of the new history in
    /// [`history::INCOMING_DIR`].
    fn restore(
        &mut self,
        source: &MetadataSource,
        freshest: &[&MetadataSource],
    ) -> Result<MetadataSummary> {
        let FetchedMetadata {
            summary, unlocks, ..
        } = self.fetch_into_incoming(source)?;
        let incoming = self.system.root.path(history::INCOMING_DIR);

        let log = incoming.join(CURRENT_LOG);
        let length_without_unlocks = std::fs::metadata(&log)?.len();
        let mut unlocked = append_unlocks(&incoming, &unlocks)?;
        let mut restored = self.replay(&incoming, summary.version + unlocked);

        // A chunk that has been deleted since cannot be unlocked, which makes the whole replay
        // fail.
        if unlocked > 0 && (restored.is_err() || is_left_out(Precaution::UnlockChunks)) {
            if let Err(error) = &restored {
                log::debug!("takeover: the replay is repeated without unlocking chunks: {error:#}");
            }
            unlocked = 0;
            files::truncate(&log, length_without_unlocks)?;
            restored = self.replay(&incoming, summary.version);
        }
        restored?;
        files::remove(&log)?;

        // The metalogger's copy is a hard link to the restored file. Both daemons replace their
        // file, and never write to it.
        files::remove(&incoming.join(METALOGGER_FILE))?;
        files::hard_link(&incoming.join(SAVED_FILE), &incoming.join(METALOGGER_FILE))?;
        self.record_restore(source, freshest, &summary, unlocked);
        Ok(summary)
    }

    /// Replays [`CURRENT_LOG`] on [`METALOGGER_FILE`] in `incoming`. The result is [`SAVED_FILE`] in that
    /// directory, with the version `wanted`.
    fn replay(&self, incoming: &Path, wanted: u64) -> Result<()> {
        let work_directory = incoming.join("restore");
        let account = daemon_account(&self.system.root)?;

        files::remove_dir_all(&work_directory)?;
        files::create_dir(&work_directory, 0o750)?;
        files::hard_link(
            &incoming.join(METALOGGER_FILE),
            &work_directory.join(RUNNING_FILE),
        )?;
        let log = work_directory.join(CURRENT_LOG);
        files::hard_link(&incoming.join(CURRENT_LOG), &log)?;
        // The empty name is the directory itself.
        for name in ["", RUNNING_FILE, CURRENT_LOG] {
            files::set_owner(&work_directory.join(name), account)?;
        }

        let is_empty = std::fs::metadata(&log)?.len() == 0;
        let logs = if is_empty { &[][..] } else { &[CURRENT_LOG] };
        restore::replay(
            self.system,
            self.manager.dialect()?,
            &work_directory,
            logs,
            wanted,
        )?
        .map_err(|why| anyhow!(why))?;

        files::rename(&work_directory.join(SAVED_FILE), &incoming.join(SAVED_FILE))?;
        files::remove_dir_all(&work_directory)
    }

    fn record_restore(
        &mut self,
        source: &MetadataSource,
        freshest: &[&MetadataSource],
        summary: &MetadataSummary,
        unlocked: u64,
    ) {
        // An upgrade restarts the metadata server before any chunkserver, so this node's daemons
        // show whether the last Master had the patches.
        let was_patched = self
            .manager
            .dialect
            .is_some_and(|dialect| dialect.is_durable)
            && MfsDaemon::outdated_names(&self.system.root).is_empty();
        let gap = if metadata_sources::lacks_no_change(summary, freshest) {
            "no change is missing"
        } else if was_patched && !is_forced_between(summary.label.term, self.term) {
            // Only `cias promote --alone` takes over without a copy of each confirmed change.
            "no confirmed change is missing"
        } else {
            "the last Master's last changes may be missing"
        };
        let name = &source.status.name;
        let version = summary.version;
        self.add_to_timeline(&format!(
            "metadata restored from {name} at version {version}, {unlocked} chunks unlocked; {gap}"
        ));
    }
}

/// Appends the `unlocks` to [`CURRENT_LOG`] in `incoming`, and returns their count.
fn append_unlocks(incoming: &Path, unlocks: &[u8]) -> Result<u64> {
    if !unlocks.is_empty() {
        let log = incoming.join(CURRENT_LOG);
        files::overwrite(&log, std::fs::metadata(&log)?.len(), unlocks)?;
    }
    Ok(changelog::intact_lines(unlocks).count() as u64)
}
