//! How a takeover gets a running metadata server from the freshest metadata.
//!
//! 3.0 and 4 replay the change log when they start, so that the metadata is loaded once. If that fails, and with
//! 1.6.27, a separate restore comes first.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use nix::sys::signal::Signal;

use super::Takeover;
use crate::host::failpoint::is_left_out;
use crate::host::files;
use crate::master::guard::view::View;
use crate::master::steward::sources::{self, Fetched, Source};
use crate::master::steward::{follow, quarantine};
use crate::services::moosefs::daemon::{Daemon, master_turn};
use crate::services::moosefs::history::{self, Label, Mark, SESSIONS, Summary};
use crate::services::moosefs::metadata::{ENDED, FETCHED, RUNNING};
use crate::services::moosefs::{changes, restore, steps, trial};

/// How long the server may take to log its first change after a mount.
const FIRST_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl Takeover<'_> {
    /// Replaces this node's metadata by the freshest of the `sources`, and starts the metadata server with it.
    pub(super) fn load_freshest(&mut self, view: &View, sources: &[Source]) -> Result<Summary> {
        let steward = self.steward;
        let system = self.system;
        let term = self.reign;
        for Source { card, summary, .. } in sources {
            self.note(&format!(
                "{} has version {} of reign {}",
                card.name, summary.version, summary.label.reign
            ));
        }
        let is_forced = view.roster.as_ref().is_some_and(|roster| roster.is_forced);
        let freshest = sources::choose(
            sources,
            if is_forced {
                Mark::default()
            } else {
                view.card.mark
            },
        )?;
        let label_after =
            |summary: &Summary| quarantine::next_label(&system.root, view, sources, summary, term);
        self.view()?;
        restore::hide_emergency_files(&system.root)?;

        if let Some(source) = freshest
            .first()
            .filter(|_| steward.dialect.restores_itself())
        {
            match self.load_directly(source, label_after) {
                Ok(summary) => return Ok(summary),
                Err(error) if Label::read(&system.root)?.reign == term => return Err(error),
                Err(error) => self.note(&format!(
                    "the metadata is restored before it is loaded: {error:#}"
                )),
            }
        }

        let summary = self.restore_first_good(&freshest)?;
        let label = label_after(&summary);
        self.view()?;
        follow::prepare_for(steward, system, &label)?;
        steward.replace_files(system, |root| history::replace(root, &label))?;
        self.start_server(&["start"])?;
        Ok(summary)
    }

    /// Has the server load the metadata of `source` and replay its log. After a failure the old files are back.
    fn load_directly(
        &mut self,
        source: &Source,
        label_after: impl Fn(&Summary) -> Label,
    ) -> Result<Summary> {
        let steward = self.steward;
        let system = self.system;
        let Fetched {
            summary, changes, ..
        } = self.fetch(source)?;
        let mut log = changes.log;
        let mut unlocked = 0;
        if !is_left_out("unlock") {
            log.extend(&changes.unlocks);
            unlocked = changes::lines(&changes.unlocks).count() as u64;
        }

        let label = label_after(&summary);
        self.view()?;
        follow::prepare_for(steward, system, &label)?;
        steward.replace_files(system, |root| {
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

    /// The server skips a log that it cannot read without an error. A mount makes it log a change, whose number
    /// proves that it has the version `wanted`.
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
        let _turn = master_turn(&self.system.root)?;
        self.view()?;
        Daemon::Master.has_it_with(self.system, arguments, true)?;
        self.note("the metadata server runs");
        Ok(())
    }

    /// Makes [`history::INCOMING`] with the base of `source` as [`FETCHED`], and with its sessions.
    fn fetch(&mut self, source: &Source) -> Result<Fetched> {
        let folder = history::begin(&self.system.root)?;
        let base = folder.join(FETCHED);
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
            files::write(&folder.join(SESSIONS[0]), &fetched.sessions, 0o640)?;
        }
        let base_size = std::fs::metadata(&base)?.len() >> 10;
        let log_size = fetched.changes.log.len() >> 10;
        self.note(&format!(
            "{base_size} KiB of metadata and {log_size} KiB of changes are here"
        ));
        Ok(fetched)
    }

    /// Restores from the first of the `freshest` sources whose files are good.
    pub(super) fn restore_first_good(&mut self, freshest: &[&Source]) -> Result<Summary> {
        let mut failures = Vec::new();
        for source in freshest {
            // A restore takes long, and would keep this node from following the next Master.
            self.view()?;
            match self.restore(source) {
                Ok(summary) => return Ok(summary),
                Err(error) => {
                    failures.push(format!("the metadata of {}: {error:#}", source.card.name))
                }
            }
        }
        Err(anyhow!(failures.join("; ")))
    }

    /// Leaves the files of the new history in [`history::INCOMING`].
    fn restore(&mut self, source: &Source) -> Result<Summary> {
        let Fetched {
            summary, changes, ..
        } = self.fetch(source)?;
        let folder = self.system.root.path(history::INCOMING);
        let mut unlocked = changes::lines(&changes.unlocks).count() as u64;
        let whole = [&changes.log[..], &changes.unlocks].concat();
        let mut restored = self.replay(&folder, &whole, changes.next + unlocked);
        // A chunk that was deleted since cannot be unlocked, and that ends the restore.
        if (restored.is_err() || is_left_out("unlock")) && std::mem::take(&mut unlocked) > 0 {
            restored = self.replay(&folder, &changes.log, changes.next);
        }
        restored?;

        // The metalogger's copy is the restored one, too. Both daemons replace their file instead of writing to it.
        files::remove(&folder.join(FETCHED))?;
        files::link(&folder.join(ENDED), &folder.join(FETCHED))?;
        self.note_restored(source, &summary, unlocked);
        Ok(summary)
    }

    /// Makes [`ENDED`] of the version `wanted` in `folder`, from [`FETCHED`] there and `log`.
    fn replay(&self, folder: &Path, log: &[u8], wanted: u64) -> Result<()> {
        const LOG: &str = "changelog.0.mfs";
        let stage = folder.join("restore");
        let account = steps::account(&self.system.root)?;
        files::remove_folder(&stage)?;
        files::make_folder(&stage, 0o750)?;
        files::link(&folder.join(FETCHED), &stage.join(RUNNING))?;
        files::write(&stage.join(LOG), log, 0o640)?;
        ["", RUNNING, LOG]
            .iter()
            .try_for_each(|name| files::set_owner(&stage.join(name), account))?;
        let logs = if log.is_empty() { &[][..] } else { &[LOG] };
        restore::replay(self.system, self.steward.dialect, &stage, logs, wanted)?
            .map_err(|why| anyhow!(why))?;
        files::rename(&stage.join(ENDED), &folder.join(ENDED))?;
        files::remove_folder(&stage)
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
