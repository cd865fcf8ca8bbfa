//! The failover manager (`cias steward`): the daemon that carries out what the election daemon has
//! decided. It moves the metadata, starts and stops keepalived and the metadata server, and moves
//! guests.
//!
//! The failover manager keeps no queue of work. Each of its threads compares the election daemon's
//! [`ElectorView`] with the actual state again and again, so the process may be killed at any
//! moment.
//!
//! Standard error is the console, where a write can block for as long as output is paused. So the
//! steps that move the metadata log at the debug level, which goes only to the file.

mod cleanup;
mod final_copy;
mod follow;
mod guest_takeover;
mod health;
mod metadata_sources;
mod quarantine;
mod quorum;
mod reconnect;
mod report;
mod rpc_server;
mod stalled_elector;
mod stop_server;
mod takeover;
mod vip;

use std::net::TcpListener;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers;
use cias_cluster::voting::FAILOVER_PORT;
use cias_cluster::voting::node::VotingNode;
use cias_cluster::voting::view::{
    self, CALM_TICK_INTERVAL, ELECTOR_ERROR_FILE, ElectorView, FailoverReport, TakeoverStage,
};
use cias_election::master::message::Term;
use cias_election::master::metadata::{MetadataPosition, QuorumState};
use cias_election::master::state::ElectorPhase;
use cias_guests::failover_context::{FailoverContext, GUEST_POLL_INTERVAL, SECOND, lock};
use cias_guests::hosting;
use cias_guests::takeover::absence::AbsenceTracker;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_notify::{Event, alerts};
use cias_platform::capabilities;
use cias_state::repeated_error::RepeatedError;
use cias_storage::moosefs::daemon::{MfsDaemon, services_were_stopped};
use cias_storage::moosefs::dialect::Dialect;
use cias_storage::moosefs::log_index::LogIndex;
use cias_storage::moosefs::{detect, history, trial, web};
use nix::sys::signal::Signal;

use self::guest_takeover::{fenced_gateway, lease_recovery};
use self::stop_server::stop_metadata_server;
use crate::daemon;
use crate::shutdown::FINAL_COPY_REQUEST;

/// The pause after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// The state that the daemon's threads share.
struct FailoverManager {
    context: Arc<FailoverContext>,
    /// `None` in a site without `MooseFS`.
    dialect: Option<&'static Dialect>,
    /// Held while the metadata files are read or replaced.
    metadata_lock: Mutex<()>,
    /// Nothing else is locked while this is held.
    log_index: Mutex<LogIndex>,
    quorum: Mutex<quorum::QuorumPolicy>,
    /// How far a patched metadata server has its changes synced. No data depends on later ones.
    needed_position: Mutex<MetadataPosition>,
    /// Held while a guest is taken from a node, or a node is told which guests it owns.
    ownership_lock: Mutex<()>,
    absences: Mutex<AbsenceTracker>,
    /// The timeline of a takeover whose mail waits for the lines about guests.
    pending_timeline: Mutex<Option<PendingTimeline>>,
}

impl Deref for FailoverManager {
    type Target = Arc<FailoverContext>;

    fn deref(&self) -> &Self::Target {
        &self.context
    }
}

/// What happened in the takeover of one term.
struct PendingTimeline {
    term: Term,
    lines: Vec<String>,
}

/// Runs the daemon until its program or the site file is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    daemon::run(root, "steward", |node| {
        let dialect = if node.storage().has_moosefs() {
            Some(detect::installed_dialect(root)?.context("MooseFS is not installed")?)
        } else {
            None
        };
        let address = node.identity.address;
        let listener = TcpListener::bind((address, FAILOVER_PORT))
            .with_context(|| format!("listening on {address} port {FAILOVER_PORT}"))?;

        // A takeover that the previous process had begun is not continued.
        let mut report = FailoverReport::read_last(root);
        if let Some((_, stage @ (TakeoverStage::Begun | TakeoverStage::Started))) =
            &mut report.takeover_stage
        {
            *stage = TakeoverStage::Lost;
        }
        if quorum::is_possible(dialect) && report.quorum == QuorumState::Unused {
            report.quorum = QuorumState::Pending;
        }

        let manager = FailoverManager::new(node.clone(), dialect, report);
        if history::is_unfinished(root) || root.exists(&MfsDaemon::Metalogger.hold_marker()) {
            manager.with_log(|system| {
                manager.replace_metadata_files(system, history::finish_replacement)
            })?;
        }
        files::remove(&root.path(view::FAILOVER_ERROR_FILE))?;

        spawn_workers(&manager, listener);
        manager.poll_election("metadata", |view| match dialect {
            Some(dialect) => manager.reconcile_metadata(dialect, view),
            None => manager.reconcile_role(view),
        });
        let released = quorum::data_disk::set_waiting(&manager, false);
        manager.log_if_new(&mut RepeatedError::default(), "data disk", released);
        Ok(())
    })
}

/// Each job has its own thread, because any of them may block in `/etc/pve` or on a disk.
fn spawn_workers(manager: &Arc<FailoverManager>, listener: TcpListener) {
    manager.spawn(move |manager| rpc_server::listen(manager, &listener));
    manager.spawn(|manager| report::keep_fresh(manager));
    manager.spawn(|manager| report::keep_members_current(manager));
    manager.spawn(|manager| vip::run(manager));
    if manager.dialect.is_some() {
        manager.spawn(|manager| reconnect::run(manager));
        manager.spawn(|manager| quarantine::run(manager));
        manager.spawn(|manager| cleanup::run(manager));
    }
    if quorum::is_possible(manager.dialect) {
        manager.spawn(|manager| quorum::run(manager));
        manager.spawn(|manager| quorum::data_disk::run(manager));
    }
    if capabilities::of(&manager.node.root).has_ha_manager {
        manager.spawn(|manager| stalled_elector::run(manager));
        manager.spawn(fenced_gateway::run);
    }
    hosting::spawn_threads(manager);
    health::spawn_threads(manager);
    manager.spawn(|manager| {
        let mut takeover = guest_takeover::GuestTakeover::default();
        manager.poll_guests(GUEST_POLL_INTERVAL, |view| takeover.poll(manager, view));
    });
    manager.spawn(|manager| {
        let mut recovery = lease_recovery::LeaseRecovery::default();
        manager.poll_guests(SECOND, |view| recovery.poll(manager, view));
    });
}

impl FailoverManager {
    fn new(
        node: VotingNode,
        dialect: Option<&'static Dialect>,
        report: FailoverReport,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: FailoverContext::new(node, report),
            dialect,
            metadata_lock: Mutex::default(),
            log_index: Mutex::default(),
            quorum: Mutex::default(),
            needed_position: Mutex::default(),
            ownership_lock: Mutex::default(),
            absences: Mutex::default(),
            pending_timeline: Mutex::default(),
        })
    }

    /// The dialect, for work that only a site with `MooseFS` has.
    fn dialect(&self) -> Result<&'static Dialect> {
        self.dialect.context("this site has no MooseFS")
    }

    fn spawn(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let manager = self.clone();
        std::thread::spawn(move || work(&manager));
    }

    /// Calls `poll` with the election daemon's last view, even a stale one, until this process must
    /// exit. Nothing is called before the nodes vote. `job` names the loop in the log.
    fn poll_election(&self, job: &str, mut poll: impl FnMut(&ElectorView) -> Result<()>) {
        let mut last_error = RepeatedError::default();
        while !self.node.must_exit() {
            let cpu_time_before = clock::thread_cpu_time();
            let Some(view) =
                ElectorView::read_last(&self.node.root).filter(|view| view.voter_set.is_some())
            else {
                std::thread::sleep(CALM_TICK_INTERVAL);
                continue;
            };

            let result = poll(&view);
            let pause = match result {
                Ok(()) => {
                    view.tick_interval(clock::thread_cpu_time().saturating_sub(cpu_time_before))
                }
                Err(_) => RETRY_PAUSE,
            };
            self.log_if_new(&mut last_error, &format!("{job}: will retry"), result);
            std::thread::sleep(pause);
        }
    }

    fn report_takeover_stage(&self, term: Term, stage: TakeoverStage) -> Result<()> {
        self.update_report(|report| report.takeover_stage = Some((term, stage)))
    }

    /// Sends an event about a failover, in one message with the alert about the lost nodes.
    fn notify_of_failover(self: &Arc<Self>, event: Event) {
        let root = &self.node.root;
        let mut lost = Vec::new();
        if let Some(view) = ElectorView::read_fresh(root) {
            let mut members = peers::all_or_warn(root);
            members.retain(|peer| !peer.in_maintenance && !view.is_reachable(&peer.name));
            lost.extend(members.into_iter().map(|peer| peer.name));
        }
        if lost.is_empty() {
            return self.notify(cias_notify::send_event, event);
        }

        self.notify(
            |system, site, event| alerts::send_with_alert(system, site, &event),
            event.after_loss_of(&lost),
        );
    }

    /// Runs the metadata server if this node is elected. Otherwise stops it, and follows the
    /// Master's history.
    fn reconcile_metadata(self: &Arc<Self>, dialect: &Dialect, view: &ElectorView) -> Result<()> {
        let root = &self.node.root;
        let server_runs = MfsDaemon::Master.pid(root).is_some();

        if !view.is_fresh() {
            // A failing election daemon may have lost its firewall rules, and then nothing else
            // closes the ports.
            if server_runs && root.exists(ELECTOR_ERROR_FILE) {
                self.stop_metadata_server("the election daemon has failed")?;
            }
            return Ok(());
        }

        if services_were_stopped(root) {
            return self.reconcile_during_shutdown(view);
        }

        let Some(term) = view.leading_term() else {
            if server_runs {
                self.stop_metadata_server("this node is no longer the Master")?;
                self.spawn(|manager| {
                    // An error is logged, and nothing depends on the web interface.
                    let _ = manager.with_log(web::stop);
                });
            }
            return follow::follow_leader(self, view);
        };

        if server_runs
            && view.status.phase == ElectorPhase::LeaseExpired
            && dialect.logs_synchronously
        {
            // Behind closed ports 1.6.27 would spoil the chunks that it waits for, and its files
            // may yet be needed.
            return self.stop_metadata_server("this node has lost its majority");
        }

        let stage = lock(&self.report).stage_of(term);
        match stage {
            None if view.status.phase == ElectorPhase::TakingOver => {
                self.with_log(|system| takeover::run(self, system, view, term))
            }
            None | Some(TakeoverStage::Ready) if !server_runs => {
                self.report_takeover_stage(term, TakeoverStage::Lost)?;
                self.log_line(&format!(
                    "metadata: term {term} is given up, because its server does not run"
                ));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// In a site without `MooseFS`, takes the role over if this node has just been elected. There is
    /// no metadata to restore, so the winner of the election is ready at once.
    fn reconcile_role(self: &Arc<Self>, view: &ElectorView) -> Result<()> {
        let root = &self.node.root;
        if services_were_stopped(root) {
            // A shutdown of the site has no final metadata to wait for.
            return files::remove(&root.path(FINAL_COPY_REQUEST));
        }

        match view.takeover_term() {
            Some(term) if view.is_fresh() && lock(&self.report).stage_of(term).is_none() => {
                self.with_log(|system| takeover::run(self, system, view, term))
            }
            _ => Ok(()),
        }
    }

    /// What is left to do for the metadata once this node's services have been stopped.
    fn reconcile_during_shutdown(self: &Arc<Self>, view: &ElectorView) -> Result<()> {
        if self.node.root.exists(FINAL_COPY_REQUEST) {
            return self.with_log(|system| final_copy::serve_request(self, system, view));
        }

        // Until this node has given its vote back, a majority may need its copy.
        if view.status.is_leaving && view.is_voter(view.me) {
            follow::follow_leader(self, view)?;
        }
        Ok(())
    }

    fn stop_metadata_server(&self, reason: &str) -> Result<()> {
        self.with_log(|system| {
            log::debug!("metadata: the server is stopped, because {reason}");
            stop_metadata_server(system, self.dialect()?)
        })
    }

    /// Applies `change` to the metadata files while the metalogger is stopped, because it would mix
    /// two histories. If `change` leaves the files half replaced, the metalogger stays stopped.
    fn replace_metadata_files(
        &self,
        system: &System,
        change: impl FnOnce(&Sysroot) -> Result<()>,
    ) -> Result<()> {
        let root = &system.root;
        let _metadata_lock = lock(&self.metadata_lock);

        MfsDaemon::Metalogger.hold(root)?;
        // The metalogger of a node that shuts down runs for as long as the node votes.
        let was_running = MfsDaemon::Metalogger.pid(root).is_some();
        // Killing the metalogger loses nothing: it flushes every second, and its Master has been
        // gone for longer.
        MfsDaemon::Metalogger.stop_with_signal(system, Signal::SIGKILL, Duration::from_mins(1))?;

        // Clean up after a replacement or a trial start that was interrupted.
        history::finish_replacement(root)?;
        if trial::is_trial_open(root) {
            // No client has reached a server that is on trial.
            MfsDaemon::Master.stop_with_signal(system, Signal::SIGKILL, Duration::from_mins(1))?;
            trial::undo(root)?;
        }

        let result = change(root);
        if history::is_unfinished(root) {
            return result;
        }

        let history = history::HistoryLabel::read(root)?.term;
        self.update_report(|report| report.history = history)?;
        // The hold lasts until the metalogger runs, or a step would start it too.
        let started = if was_running || !services_were_stopped(root) {
            MfsDaemon::Metalogger.start(system)
        } else {
            Ok(())
        };
        files::remove(&root.path(&MfsDaemon::Metalogger.hold_marker()))?;
        started.and(result)
    }
}
