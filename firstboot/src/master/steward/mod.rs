//! The failover manager (`cias steward`): the daemon that carries out what the election daemon has
//! decided. It moves the metadata, starts and stops keepalived and the metadata server, and moves
//! guests.
//!
//! The failover manager keeps no queue of work. Each of its threads compares the election daemon's
//! [`View`] with the actual state again and again, so the process may be killed at any moment.

mod address;
mod cleanup;
mod ending;
mod final_copy;
mod follow;
mod health;
mod hosting;
mod old_copies;
mod quarantine;
mod reconnect;
mod rehome;
mod report;
mod serve;
mod sources;
mod takeover;

pub use rehome::capacity;

use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;

use self::ending::end_server;
use super::guard::message::Reign;
use super::guard::state::Phase;
use super::guard::view::{self, CALM, REPORT, Report, Stage, TROUBLE, View};
use super::guests::silence::Silence;
use super::resident::{self, Node};
use super::shutdown::FINAL_COPY_REQUEST;
use super::{LOG, channel};
use crate::cluster::liveness;
use crate::cluster::members::Members;
use crate::host::system::{Sysroot, System};
use crate::host::{clock, command, files};
use crate::notify::{self, Event};
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::dialect::Dialect;
use crate::services::moosefs::{detect, history, shutdown, trial, web};
use crate::state::pause;

/// The pause after an error.
const RETRY: Duration = Duration::from_secs(3);

const SECOND: Duration = Duration::from_secs(1);

/// How often `/etc/pve` is read while all nodes are reachable.
const OWNERS: Duration = Duration::from_secs(8);

/// How long to wait for a proof that `/etc/pve` is live. All callers try again, and a node that
/// asks for its guests needs the answer well within its lease.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that the daemon's threads share.
struct Steward {
    node: Node,
    dialect: &'static dyn Dialect,
    /// What the election daemon is told.
    report: Mutex<Report>,
    /// Held while the metadata files are read or replaced.
    files: Mutex<()>,
    /// Held while a guest is taken from a node, or a node is told which guests it owns.
    owners: Mutex<()>,
    silence: Mutex<Silence>,
    /// The timeline of a takeover whose mail waits for the lines about guests.
    untold: Mutex<Option<PendingTimeline>>,
}

/// What happened in the takeover of one term.
struct PendingTimeline {
    term: Reign,
    lines: Vec<String>,
}

/// The last error of a polling loop, so that an error that persists is logged only once.
#[derive(Default)]
struct LastError(Option<String>);

impl LastError {
    fn log_if_new(&mut self, manager: &Steward, prefix: &str, result: Result<()>) {
        let message = result.err().map(|error| format!("{prefix}: {error:#}"));
        if message != self.0
            && let Some(message) = &message
        {
            manager.note(message);
        }
        self.0 = message;
    }
}

/// Runs the daemon until its program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    resident::run(root, "steward", |node| {
        let dialect = detect::dialect(root)?.context("MooseFS is not installed")?;
        let address = node.place.address;
        let listener = TcpListener::bind((address, channel::PORT))
            .with_context(|| format!("listening on {address} port {}", channel::PORT))?;

        // A takeover that the previous process had begun is not continued.
        let mut report = Report::last(root);
        if let Some((_, stage @ (Stage::Begun | Stage::Started))) = &mut report.stage {
            *stage = Stage::Lost;
        }

        let manager = Steward::new(node.clone(), dialect, report);
        if history::is_unfinished(root) || root.has(&Daemon::Metalogger.held()) {
            manager.logged(|system| manager.replace_files(system, history::finish))?;
        }
        files::remove(&root.path(view::STEWARD_TROUBLE))?;

        spawn_workers(&manager, listener);
        manager.repeat("metadata", |view| manager.keep_metadata(view));
        Ok(())
    })
}

/// Each job has its own thread, because any of them may block in `/etc/pve` or on a disk.
fn spawn_workers(manager: &Arc<Steward>, listener: TcpListener) {
    manager.beside(move |manager| serve::listen(manager, &listener));
    manager.beside(|manager| report::keep_fresh(manager));
    manager.beside(|manager| report::keep_members(manager));
    manager.beside(|manager| address::keep(manager));
    manager.beside(|manager| reconnect::keep(manager));
    hosting::spawn(manager);
    manager.beside(|manager| quarantine::keep(manager));
    manager.beside(|manager| cleanup::keep(manager));
    health::start(manager);
    manager.beside(|manager| {
        let mut recovery = rehome::Rehoming::default();
        manager.watch(OWNERS, |view| recovery.keep(manager, view));
    });
    manager.beside(|manager| {
        let mut old_copies = old_copies::OldCopies::default();
        manager.watch(OWNERS, |view| old_copies.poll(manager, view));
    });
}

impl Steward {
    fn new(node: Node, dialect: &'static dyn Dialect, report: Report) -> Arc<Self> {
        Arc::new(Self {
            node,
            dialect,
            report: report.into(),
            files: Mutex::default(),
            owners: Mutex::default(),
            silence: Mutex::default(),
            untold: Mutex::default(),
        })
    }

    fn beside(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let manager = self.clone();
        std::thread::spawn(move || work(&manager));
    }

    /// Does `work` with the log file open, and logs its error. The file is closed afterwards,
    /// because a shutdown must find no file open for writing.
    fn logged<T>(&self, work: impl FnOnce(&System) -> Result<T>) -> Result<T> {
        command::logged(&self.node.root, "steward", LOG, work)
    }

    /// Adds a line to the log.
    fn note(&self, line: &str) {
        // A log that cannot be opened, as on a full disk, must not hold up a failover.
        let _ = self.logged(|_| {
            log::debug!("{line}");
            Ok(())
        });
    }

    /// Calls `poll` with the election daemon's last view, even a stale one, until this process must
    /// exit. Nothing is called before the nodes vote. `job` names the loop in the log.
    fn repeat(&self, job: &str, mut poll: impl FnMut(&View) -> Result<()>) {
        let mut last_error = LastError::default();
        while !self.node.is_outdated() {
            let cpu_time_before = clock::worked();
            let Some(view) = View::last(&self.node.root).filter(|view| view.roster.is_some())
            else {
                std::thread::sleep(CALM);
                continue;
            };

            let result = poll(&view);
            let pause = match result {
                Ok(()) => view.pause(clock::worked().saturating_sub(cpu_time_before)),
                Err(_) => RETRY,
            };
            last_error.log_if_new(self, &format!("{job}: will retry"), result);
            std::thread::sleep(pause);
        }
    }

    /// The loop for work on guests: calls `poll` until this process must exit, but only with a
    /// fresh view. It pauses for `idle_interval` while all nodes are reachable, and otherwise for a
    /// second.
    fn watch(&self, idle_interval: Duration, mut poll: impl FnMut(&View) -> Result<()>) {
        let mut last_error = LastError::default();
        while !self.node.is_outdated() {
            let mut pause = idle_interval;
            let mut result = Ok(());
            if let Some(view) = View::read(&self.node.root)
                && view.roster.is_some()
            {
                if view.peers.values().any(|peer| !peer.lives(view.at)) {
                    pause = SECOND;
                }
                result = poll(&view);
            }

            last_error.log_if_new(self, "guests: wait", result);
            std::thread::sleep(pause);
        }
    }

    /// The members of the Proxmox VE cluster. Fails without quorum, because `/etc/pve` may then be
    /// stale.
    fn quorate_members(&self) -> Result<Members> {
        pause::check(&self.node.root)?;
        let members = Members::read(&self.node.root)?
            .filter(|members| members.is_quorate_in(&self.node.site.site.cluster_name));
        let members = members.context("/etc/pve has no quorum: `pvecm status` counts the votes")?;
        liveness::poll(&self.node.root)?;
        Ok(members)
    }

    /// Like [`Self::quorate_members`], after a new proof that `/etc/pve` is live. Call this before
    /// a guest is started, moved or stopped.
    fn proven_members(&self) -> Result<Members> {
        pause::check(&self.node.root)?;
        liveness::prove(&self.node.root, PROOF_TIMEOUT)?;
        self.quorate_members()
    }

    /// Changes the report, and publishes it for the election daemon.
    fn tell(&self, change: impl FnOnce(&mut Report)) -> Result<()> {
        let mut report = locked(&self.report);
        change(&mut report);
        report.at = clock::monotonic();
        view::publish(&self.node.root, REPORT, &*report)
    }

    fn reach(&self, term: Reign, stage: Stage) -> Result<()> {
        self.tell(|report| report.stage = Some((term, stage)))
    }

    /// Notifies the administrator from a new thread, so that the caller does not wait for a mail
    /// server.
    fn notify(
        self: &Arc<Self>,
        send: fn(&System, &crate::site::Site, Event) -> Vec<notify::Way>,
        event: Event,
    ) {
        self.beside(move |manager| {
            // `send` logs each channel that fails, so the only error here is a log that cannot be
            // opened.
            let _ = manager.logged(|system| Ok(send(system, &manager.node.site, event)));
        });
    }

    /// Runs the metadata server if this node is elected. Otherwise stops it, and follows the
    /// Master's history.
    fn keep_metadata(self: &Arc<Self>, view: &View) -> Result<()> {
        let root = &self.node.root;
        let server_runs = Daemon::Master.process(root).is_some();

        if !view.is_fresh() {
            // A failing election daemon may have lost its firewall rules, and then nothing else
            // closes the ports.
            if server_runs && root.has(TROUBLE) {
                self.stop_metadata_server("the election daemon has failed")?;
            }
            return Ok(());
        }

        if shutdown::were_ended(root) {
            return self.reconcile_during_shutdown(view);
        }

        let Some(term) = view.serves.or(view.takes()) else {
            if server_runs {
                self.stop_metadata_server("this node is no longer the Master")?;
                self.beside(|manager| {
                    // An error is logged, and nothing depends on the web interface.
                    let _ = manager.logged(web::end);
                });
            }
            return follow::keep(self, view);
        };

        if server_runs && view.card.phase == Phase::Lapsed && self.dialect.logs_at_once() {
            // Behind closed ports 1.6.27 would spoil the chunks that it waits for, and its files
            // may yet be needed.
            return self.stop_metadata_server("this node has lost its majority");
        }

        let stage = locked(&self.report).stage_of(term);
        match stage {
            None if view.card.phase == Phase::Taker => {
                self.logged(|system| takeover::run(self, system, view, term))
            }
            None | Some(Stage::Ready) if !server_runs => {
                self.reach(term, Stage::Lost)?;
                self.note(&format!(
                    "metadata: term {term} is given up, because its server does not run"
                ));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// What is left to do for the metadata once this node's services have been stopped.
    fn reconcile_during_shutdown(self: &Arc<Self>, view: &View) -> Result<()> {
        if self.node.root.has(FINAL_COPY_REQUEST) {
            return self.logged(|system| final_copy::serve(self, system, view));
        }

        // Until this node has given its vote back, a majority may need its copy.
        if view.card.is_leaving && view.is_voter(view.me) {
            follow::keep(self, view)?;
        }
        Ok(())
    }

    fn stop_metadata_server(&self, reason: &str) -> Result<()> {
        self.logged(|system| {
            log::debug!("metadata: the server is stopped, because {reason}");
            end_server(system, self.dialect)
        })
    }

    /// Applies `change` to the metadata files while the metalogger is stopped, because it would mix
    /// two histories. If `change` leaves the files half replaced, the metalogger stays stopped.
    fn replace_files(
        &self,
        system: &System,
        change: impl FnOnce(&Sysroot) -> Result<()>,
    ) -> Result<()> {
        let root = &system.root;
        let _metadata_lock = locked(&self.files);

        let hold_marker = root.path(&Daemon::Metalogger.held());
        files::write(&hold_marker, "", 0o644)?;
        // Killing the metalogger loses nothing: it flushes every second, and its Master has been
        // gone for longer.
        Daemon::Metalogger.end_by(system, Signal::SIGKILL, Duration::from_mins(1))?;

        // Clean up after a replacement or a trial start that was interrupted.
        history::finish(root)?;
        if trial::is_open(root) {
            // No client has reached a server that is on trial.
            Daemon::Master.end_by(system, Signal::SIGKILL, Duration::from_mins(1))?;
            trial::undo(root)?;
        }

        let result = change(root);
        if history::is_unfinished(root) {
            return result;
        }

        let history = history::Label::read(root)?.reign;
        self.tell(|report| report.history = history)?;
        files::remove(&hold_marker)?;
        if !shutdown::were_ended(root) {
            Daemon::Metalogger.start(system)?;
        }
        result
    }
}

/// Locks `mutex`, even if another thread has panicked while it held the lock.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
