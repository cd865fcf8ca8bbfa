//! The steward: the process that brings about what the guard has decided. It moves the metadata, and starts and
//! stops keepalived and the metadata server. It also moves guests.
//!
//! It remembers no orders. Each of its threads compares the guard's [`View`] with what is there, again and
//! again, so that it may be killed at any moment.

mod address;
pub mod channel;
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
pub mod serve;
mod sources;
mod takeover;

pub use final_copy::await_final_copy;
pub use rehome::room;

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
use crate::cluster::liveness;
use crate::cluster::members::Members;
use crate::host::system::{Sysroot, System};
use crate::host::{clock, command, files};
use crate::notify::{self, Event};
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::dialect::Dialect;
use crate::services::moosefs::{detect, history, shutdown, trial, web};
use crate::state::pause;

/// Its log, which also tells what the guard does.
pub const LOG: &str = "/var/log/cias/master.log";

/// The pause after an error.
const RETRY: Duration = Duration::from_secs(3);

const SECOND: Duration = Duration::from_secs(1);

/// How often `/etc/pve` is read while no node is silent.
const OWNERS: Duration = Duration::from_secs(8);

/// How long to wait for a proof that `/etc/pve` is live. All callers try again, and a node that asks for its
/// guests needs the answer well within its lease.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);

/// What its threads share.
struct Steward {
    node: Node,
    dialect: &'static dyn Dialect,
    report: Mutex<Report>,
    /// Held while the files of metadata are read or replaced.
    files: Mutex<()>,
    /// Held while a guest is taken from a node, or a node is told which guests it has.
    owners: Mutex<()>,
    silence: Mutex<Silence>,
    /// The timeline of a takeover, while it waits for the lines about guests.
    untold: Mutex<Option<(Reign, Vec<String>)>>,
}

/// Runs until its program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    resident::run(root, "steward", |node| {
        let dialect = detect::dialect(root)?.context("MooseFS is not installed")?;
        let listener =
            TcpListener::bind((node.place.address, channel::PORT)).with_context(|| {
                format!("listening on {} port {}", node.place.address, channel::PORT)
            })?;
        let mut report = Report::last(root);
        if let Some((_, stage @ (Stage::Begun | Stage::Started))) = &mut report.stage {
            *stage = Stage::Lost;
        }
        let steward = Steward::new(node.clone(), dialect, report);
        if history::is_unfinished(root) || root.has(&Daemon::Metalogger.held()) {
            steward.logged(|system| steward.replace_files(system, history::finish))?;
        }
        files::remove(&root.path(view::STEWARD_TROUBLE))?;
        steward.beside(move |steward| serve::listen(steward, &listener));
        steward.beside(|steward| report::keep_fresh(steward));
        steward.beside(|steward| report::keep_members(steward));
        steward.beside(|steward| address::keep(steward));
        steward.beside(|steward| reconnect::keep(steward));
        hosting::spawn(&steward);
        steward.beside(|steward| quarantine::keep(steward));
        steward.beside(|steward| cleanup::keep(steward));
        health::start(&steward);
        steward.beside(|steward| {
            let mut rehoming = rehome::Rehoming::default();
            steward.watch(OWNERS, |view| rehoming.keep(steward, view));
        });
        steward.beside(|steward| {
            let mut old_copies = old_copies::OldCopies::default();
            steward.watch(OWNERS, |view| old_copies.poll(steward, view));
        });
        steward.repeat(|view| steward.keep_metadata(view));
        Ok(())
    })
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
        let steward = self.clone();
        std::thread::spawn(move || work(&steward));
    }

    /// Does `work` with the log, which is open only meanwhile: a shutdown must find no file open for writing.
    fn logged<T>(&self, work: impl FnOnce(&System) -> Result<T>) -> Result<T> {
        command::logged(&self.node.root, "steward", LOG, work)
    }

    /// Adds a line to the log.
    fn note(&self, line: &str) {
        let _ = self.logged(|system| {
            system.log.note(line);
            Ok(())
        });
    }

    /// Calls `keep` with the guard's last view while the nodes vote, until this process must end.
    fn repeat(&self, mut keep: impl FnMut(&View) -> Result<()>) {
        while !self.node.is_outdated() {
            let before = clock::worked();
            let view = View::last(&self.node.root).filter(|view| view.roster.is_some());
            std::thread::sleep(match &view {
                Some(view) if keep(view).is_err() => RETRY,
                Some(view) => view.pause(clock::worked().saturating_sub(before)),
                None => CALM,
            });
        }
    }

    /// The same for guests, and only with a guard that lives: each second, or with the pause `calm` while all
    /// nodes are heard. An error is logged once.
    fn watch(&self, calm: Duration, mut keep: impl FnMut(&View) -> Result<()>) {
        let mut last = None;
        while !self.node.is_outdated() {
            let view = View::read(&self.node.root).filter(|view| view.roster.is_some());
            let is_calm = view
                .as_ref()
                .is_none_or(|view| view.peers.values().all(|peer| peer.lives(view.at)));
            let error = view
                .and_then(|view| keep(&view).err())
                .map(|error| format!("guests: wait: {error:#}"));
            if let Some(new) = error.as_ref().filter(|_| error != last) {
                let _ = self.logged(|system| {
                    system.log.note(new);
                    Ok(())
                });
            }
            last = error;
            std::thread::sleep(if is_calm { calm } else { SECOND });
        }
    }

    /// Who is online in Proxmox VE; an error without quorum, as `/etc/pve` may then be old.
    fn quorate_members(&self) -> Result<Members> {
        pause::check(&self.node.root)?;
        let members = Members::read(&self.node.root)?
            .filter(|members| members.is_quorate_in(&self.node.site.site.cluster_name));
        let members = members.context("/etc/pve has no quorum: `pvecm status` counts the votes")?;
        liveness::poll(&self.node.root)?;
        Ok(members)
    }

    /// The same after a new proof that `/etc/pve` is live. It must precede each start, move or end of a guest.
    fn proven_members(&self) -> Result<Members> {
        pause::check(&self.node.root)?;
        liveness::prove(&self.node.root, PROOF_TIMEOUT)?;
        self.quorate_members()
    }

    /// Changes the report, and hands it to the guard.
    fn tell(&self, change: impl FnOnce(&mut Report)) -> Result<()> {
        let mut report = locked(&self.report);
        change(&mut report);
        report.at = clock::monotonic();
        view::publish(&self.node.root, REPORT, &*report)
    }

    fn reach(&self, reign: Reign, stage: Stage) -> Result<()> {
        self.tell(|report| report.stage = Some((reign, stage)))
    }

    /// Tells the administrator, without waiting for a mail server.
    fn notify(
        self: &Arc<Self>,
        tell: fn(&System, &crate::site::Site, Event) -> Vec<notify::Way>,
        event: Event,
    ) {
        self.beside(move |steward| {
            drop(steward.logged(|system| Ok(tell(system, &steward.node.site, event))));
        });
    }

    /// Has the metadata server run where the guard says, and this node follow the Master's history.
    fn keep_metadata(self: &Arc<Self>, view: &View) -> Result<()> {
        let root = &self.node.root;
        let runs = Daemon::Master.process(root).is_some();
        let end = || self.logged(|system| end_server(system, self.dialect));
        if !view.is_fresh() {
            // A guard that fails may have lost the kernel's rules, and then nothing else closes the ports.
            return if runs && root.has(TROUBLE) {
                end()
            } else {
                Ok(())
            };
        }
        if shutdown::were_ended(root) {
            if root.has(final_copy::REQUEST) {
                return self.logged(|system| final_copy::serve(self, system, view));
            }
            // Until it has given its vote back, a majority may need this node's copy.
            return if view.card.is_leaving && view.is_voter(view.me) {
                follow::keep(self, view)
            } else {
                Ok(())
            };
        }
        let Some(reign) = view.serves.or(view.takes()) else {
            if runs {
                end()?;
                self.beside(|steward| drop(steward.logged(web::end)));
            }
            return follow::keep(self, view);
        };
        if runs && view.card.phase == Phase::Lapsed && self.dialect.logs_at_once() {
            // Behind closed ports 1.6.27 would spoil the chunks that it waits for, and its files may yet be needed.
            return end();
        }
        let stage = locked(&self.report).stage_of(reign);
        match stage {
            None if view.card.phase == Phase::Taker => {
                self.logged(|system| takeover::run(self, system, view, reign))
            }
            None | Some(Stage::Ready) if !runs => self.reach(reign, Stage::Lost),
            _ => Ok(()),
        }
    }

    /// Does a `change` of the files of metadata while the metalogger does not run: it would mix two histories.
    fn replace_files(
        &self,
        system: &System,
        change: impl FnOnce(&Sysroot) -> Result<()>,
    ) -> Result<()> {
        let root = &system.root;
        let _files = locked(&self.files);
        let held = root.path(&Daemon::Metalogger.held());
        files::write(&held, "", 0o644)?;
        // It writes out each second what it got, and its Master has been silent for longer.
        Daemon::Metalogger.end_by(system, Signal::SIGKILL, Duration::from_mins(1))?;
        history::finish(root)?;
        if trial::is_open(root) {
            // No client has reached that server.
            Daemon::Master.end_by(system, Signal::SIGKILL, Duration::from_mins(1))?;
            trial::undo(root)?;
        }

        let changed = change(root);
        if history::is_unfinished(root) {
            return changed;
        }
        let history = history::Label::read(root)?.reign;
        self.tell(|report| report.history = history)?;
        files::remove(&held)?;
        if !shutdown::were_ended(root) {
            Daemon::Metalogger.has_it(system, "start", true)?;
        }
        changed
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
