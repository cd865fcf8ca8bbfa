//! How a takeover gets a running metadata server from the freshest metadata.
//!
//! Versions 3.0 and 4 replay the change log when they start, so the metadata is loaded only once.
//! If that fails, and always with 1.6.27, a separate restore comes first.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use nix::sys::signal::Signal;

use super::Takeover;
use crate::host::failpoint::{Precaution, is_left_out};
use crate::host::files;
use crate::master::guard::view::View;
use crate::master::rpc::FetchedMetadata;
use crate::master::steward::sources::{self, Source};
use crate::master::steward::{follow, quarantine};
use crate::services::moosefs::daemon::{Daemon, master_turn};
use crate::services::moosefs::history::{self, Label, Mark, SESSIONS, Summary};
use crate::services::moosefs::metadata::{ENDED, FETCHED, RUNNING};
use crate::services::moosefs::{changes, restore, steps, trial};

/// How long the server may take to log its first change after a mount.
const FIRST_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl Takeover<'_> {
    /// Replaces this node's metadata by the freshest of the `sources`, and starts the metadata
    /// server with it.
    pub(super) fn load_freshest(&mut self, view: &View, sources: &[Source]) -> Result<Summary> {
        let manager = self.steward;
        let system = self.system;
        let term = self.reign;
        for source in sources {
            let Summary { version, label, .. } = &source.summary;
            self.note(&format!(
                "{} has version {version} of term {}",
                source.card.name, label.reign
            ));
        }

        // After `cias promote --alone` the administrator has accepted that newer metadata may be
        // lost.
        let was_promoted_alone = view
            .roster
            .as_ref()
            .is_some_and(|voter_set| voter_set.is_forced);
        let required_version = if was_promoted_alone {
            Mark::default()
        } else {
            view.card.mark
        };
        let freshest = sources::choose(sources, required_version)?;
        let next_label =
            |summary: &Summary| quarantine::next_label(&system.root, view, sources, summary, term);

        self.view()?;
        restore::hide_emergency_files(&system.root)?;

        if manager.dialect.restores_itself()
            && let Some(source) = freshest.first()
        {
            match self.load_directly(source, next_label) {
                Ok(summary) => return Ok(summary),
                // The new history is already in place, so there is nothing to fall back to.
                Err(error) if Label::read(&system.root)?.reign == term => return Err(error),
                Err(error) => self.note(&format!(
                    "the metadata is restored before it is loaded: {error:#}"
                )),
            }
        }

        let summary = self.restore_first_good(&freshest)?;
        let label = next_label(&summary);
        self.view()?;
        follow::prepare_for(manager, system, &label)?;
        manager.replace_files(system, |root| history::replace(root, &label))?;
        self.start_server(&["start"])?;
        Ok(summary)
    }

    /// Lets the server load the metadata of `source` and replay its log. After a failure the old
    /// files are back.
    fn load_directly(
        &mut self,
        source: &Source,
        next_label: impl Fn(&Summary) -> Label,
    ) -> Result<Summary> {
        let manager = self.steward;
        let system = self.system;
        let FetchedMetadata {
            summary, changes, ..
        } = self.fetch(source)?;
        let mut log = changes.log;
        let mut unlocked = 0;
        if !is_left_out(Precaution::UnlockChunks) {
            log.extend(&changes.unlocks);
            unlocked = changes::lines(&changes.unlocks).count() as u64;
        }

        let label = next_label(&summary);
        self.view()?;
        follow::prepare_for(manager, system, &label)?;
        manager.replace_files(system, |root| {
            trial::begin(root, &label, &log)?;
            let loaded = self.start_and_verify(log.len(), changes.next + unlocked);
            if loaded.is_ok() {
                return trial::confirm(root);
            }

            Daemon::Master.end_by(system, Signal::SIGKILL, Duration::from_mins(1))?;
            trial::undo(root)?;
            self.unmount()?;
            loaded
        })?;
        self.note_restored(source, &summary, unlocked);
        Ok(summary)
    }

    /// Starts the server, and checks that it has reached the version `wanted`. The server silently
    /// skips a log that it cannot read. A mount makes it log a change, whose number shows which
    /// version it has.
    fn start_and_verify(&mut self, log_length: usize, wanted: u64) -> Result<()> {
        self.start_server(&["-a", "start"])?;
        self.mount()?;

        let root = &self.system.root;
        let mut found = None;
        self.wait(FIRST_CHANGE_TIMEOUT, |_| {
            found = trial::first_own_change(root, log_length);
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
        let _server_lock = master_turn(&self.system.root)?;
        self.view()?;
        Daemon::Master.has_it_with(self.system, arguments, true)?;
        self.note("the metadata server runs");
        Ok(())
    }

    /// Creates [`history::INCOMING`], with the metadata file of `source` as [`FETCHED`], and with
    /// its sessions.
    fn fetch(&mut self, source: &Source) -> Result<FetchedMetadata> {
        let incoming = history::begin(&self.system.root)?;
        let base = incoming.join(FETCHED);
        let fetched = if source.id == self.steward.node.id {
            sources::link_own(self.steward, &base)?
        } else {
            sources::fetch(self.steward, (source.id, source.card), &base)?
        };

        let mark = fetched.summary.mark();
        let wanted = source.summary.mark();
        ensure!(
            mark >= wanted && mark.history < self.reign,
            "found {mark:?}, wanted {wanted:?} as it had said"
        );

        if !fetched.sessions.is_empty() {
            files::write(&incoming.join(SESSIONS[0]), &fetched.sessions, 0o640)?;
        }

        let base_kib = std::fs::metadata(&base)?.len() >> 10;
        let log_kib = fetched.changes.log.len() >> 10;
        self.note(&format!(
            "{base_kib} KiB of metadata and {log_kib} KiB of changes are here"
        ));
        Ok(fetched)
    }

    /// Restores from the first of the `freshest` sources whose files are good.
    pub(super) fn restore_first_good(&mut self, freshest: &[&Source]) -> Result<Summary> {
        let mut failures = Vec::new();
        for source in freshest {
            // A restore takes long, and would delay this node in following the next Master.
            self.view()?;
            match self.restore(source) {
                Ok(summary) => return Ok(summary),
                Err(error) => {
                    failures.push(format!("the metadata of {}: {error:#}", source.card.name));
                }
            }
        }
        Err(anyhow!(failures.join("; ")))
    }

    /// Restores the metadata of `source`, and leaves the files of the new history in
    /// [`history::INCOMING`].
    fn restore(&mut self, source: &Source) -> Result<Summary> {
        let FetchedMetadata {
            summary, changes, ..
        } = self.fetch(source)?;
        let incoming = self.system.root.path(history::INCOMING);

        let mut unlocked = changes::lines(&changes.unlocks).count() as u64;
        let log_with_unlocks = [&changes.log[..], &changes.unlocks].concat();
        let mut restored = self.replay(&incoming, &log_with_unlocks, changes.next + unlocked);

        // A chunk that has been deleted since cannot be unlocked, which makes the whole replay
        // fail.
        if unlocked > 0 && (restored.is_err() || is_left_out(Precaution::UnlockChunks)) {
            if let Err(error) = &restored {
                log::warn!("takeover: the replay is repeated without unlocking chunks: {error:#}");
            }
            unlocked = 0;
            restored = self.replay(&incoming, &changes.log, changes.next);
        }
        restored?;

        // The metalogger's copy is a hard link to the restored file. Both daemons replace their
        // file, and never write to it.
        files::remove(&incoming.join(FETCHED))?;
        files::link(&incoming.join(ENDED), &incoming.join(FETCHED))?;
        self.note_restored(source, &summary, unlocked);
        Ok(summary)
    }

    /// Replays `log` on [`FETCHED`] in `incoming`. The result is [`ENDED`] in that directory, with
    /// the version `wanted`.
    fn replay(&self, incoming: &Path, log: &[u8], wanted: u64) -> Result<()> {
        const LOG: &str = "changelog.0.mfs";
        let work_directory = incoming.join("restore");
        let account = steps::account(&self.system.root)?;

        files::remove_folder(&work_directory)?;
        files::make_folder(&work_directory, 0o750)?;
        files::link(&incoming.join(FETCHED), &work_directory.join(RUNNING))?;
        files::write(&work_directory.join(LOG), log, 0o640)?;
        // The empty name is the directory itself.
        for name in ["", RUNNING, LOG] {
            files::set_owner(&work_directory.join(name), account)?;
        }

        let logs = if log.is_empty() { &[][..] } else { &[LOG] };
        restore::replay(
            self.system,
            self.steward.dialect,
            &work_directory,
            logs,
            wanted,
        )?
        .map_err(|why| anyhow!(why))?;

        files::rename(&work_directory.join(ENDED), &incoming.join(ENDED))?;
        files::remove_folder(&work_directory)
    }

    fn note_restored(&mut self, source: &Source, summary: &Summary, unlocked: u64) {
        let gap = if summary.is_complete {
            "no change is missing"
        } else {
            "the last Master's last changes may be missing"
        };
        let name = &source.card.name;
        let version = summary.version;
        self.note(&format!(
            "metadata restored from {name} at version {version}, {unlocked} chunks unlocked; {gap}"
        ));
    }
}
