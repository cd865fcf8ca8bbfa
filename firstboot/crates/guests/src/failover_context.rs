//! What every thread of the failover manager needs, whether it works on metadata or on guests.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::voting::node::VotingNode;
use cias_cluster::voting::view::{self, ElectorView, FAILOVER_REPORT_FILE, FailoverReport};
use cias_host::clock;
use cias_host::system::System;
use cias_notify::event::{Event, EventKind};
use cias_platform::cluster::liveness;
use cias_platform::cluster::members::{Members, RecentMembers};
use cias_platform::command;
use cias_state::pause;
use cias_state::repeated_error::RepeatedError;

/// The log of the failover manager and of the commands that move the Master role. The election
/// daemon's changes of state are recorded there, too.
pub const MASTER_LOG: &str = "/var/log/cias/master.log";

pub const SECOND: Duration = Duration::from_secs(1);

/// How often `/etc/pve` is read while all nodes are reachable.
pub const GUEST_POLL_INTERVAL: Duration = Duration::from_secs(8);

/// How long to wait for a proof that `/etc/pve` is live. All callers try again, and a node that
/// asks for its guests needs the answer well within its lease.
const PMXCFS_PROOF_TIMEOUT: Duration = Duration::from_secs(5);

pub struct FailoverContext {
    pub node: VotingNode,
    /// What the election daemon is told.
    pub report: Mutex<FailoverReport>,
    recent_members: RecentMembers,
}

impl FailoverContext {
    pub fn new(node: VotingNode, report: FailoverReport) -> Arc<Self> {
        Arc::new(Self {
            node,
            report: report.into(),
            recent_members: RecentMembers::default(),
        })
    }

    pub fn spawn(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let context = self.clone();
        std::thread::spawn(move || work(&context));
    }

    /// Does `work` with the log file open, and logs its error. The file is closed afterwards,
    /// because a shutdown must find no file open for writing.
    pub fn with_log<T>(&self, work: impl FnOnce(&System) -> Result<T>) -> Result<T> {
        command::logged(&self.node.root, "steward", MASTER_LOG, work)
    }

    /// Adds a line to the log, from a thread that does not have it open.
    pub fn log_line(&self, line: &str) {
        // A log that cannot be opened, as on a full disk, must not hold up a failover.
        let _ = self.with_log(|_| {
            log::debug!("{line}");
            Ok(())
        });
    }

    /// Logs the error of a polling loop after `prefix`, unless it is the `last` one again.
    pub fn log_if_new(&self, last: &mut RepeatedError, prefix: &str, result: Result<()>) {
        let result = result.context(prefix.to_owned());
        last.observe_with(&result, |line| self.log_line(line));
    }

    /// The loop for work on guests: calls `poll` until this process must exit, but only with a
    /// fresh view. It pauses for `idle_interval` while all nodes are reachable, and otherwise for a
    /// second.
    pub fn poll_guests(
        &self,
        idle_interval: Duration,
        mut poll: impl FnMut(&ElectorView) -> Result<()>,
    ) {
        let mut last_error = RepeatedError::default();
        while !self.node.must_exit() {
            let mut pause = idle_interval;
            let mut result = Ok(());
            if let Some(view) = ElectorView::read_fresh(&self.node.root)
                && view.voter_set.is_some()
            {
                if view
                    .peers
                    .values()
                    .any(|peer| !peer.is_reachable(view.written_at))
                {
                    pause = SECOND;
                }
                result = poll(&view);
            }

            self.log_if_new(&mut last_error, "guests: wait", result);
            std::thread::sleep(pause);
        }
    }

    /// The members of the Proxmox VE cluster. Fails without quorum, because `/etc/pve` may then be
    /// stale.
    pub fn quorate_members(&self) -> Result<Members> {
        self.require_quorum(Members::read(&self.node.root)?)
    }

    /// Like [`Self::quorate_members`], for loops to which it does not matter if the list of online
    /// nodes is some seconds old.
    pub fn recent_quorate_members(&self) -> Result<Members> {
        let cluster = self.node.cluster_name();
        self.require_quorum(self.recent_members.read(&self.node.root, cluster)?)
    }

    fn require_quorum(&self, members: Option<Members>) -> Result<Members> {
        pause::ensure_not_paused(&self.node.root)?;
        let members = members.filter(|members| members.is_quorate_in(self.node.cluster_name()));
        let members = members.context("/etc/pve has no quorum: `pvecm status` counts the votes")?;
        liveness::poll(&self.node.root)?;
        Ok(members)
    }

    /// Like [`Self::quorate_members`], after a new proof that `/etc/pve` is live. Call this before
    /// a guest is started, moved or stopped.
    pub fn proven_members(&self) -> Result<Members> {
        pause::ensure_not_paused(&self.node.root)?;
        liveness::prove(&self.node.root, PMXCFS_PROOF_TIMEOUT)?;
        self.quorate_members()
    }

    /// Changes the report, and publishes it for the election daemon.
    pub fn update_report(&self, change: impl FnOnce(&mut FailoverReport)) -> Result<()> {
        let mut report = lock(&self.report);
        change(&mut report);
        report.written_at = clock::monotonic();
        view::publish(&self.node.root, FAILOVER_REPORT_FILE, &*report)
    }

    /// An event about this node. Each of the `lines` is a detail.
    pub fn event(&self, kind: EventKind, subject: &str, remedy: &str, lines: &[String]) -> Event {
        cias_notify::report(&self.node, kind, subject, remedy, lines)
    }

    /// Notifies the administrator from a new thread, so that the caller does not wait for a mail
    /// server.
    pub fn notify<T: 'static>(
        self: &Arc<Self>,
        send: fn(&System, &cias_site::Site, Event) -> T,
        event: Event,
    ) {
        self.spawn(move |context| {
            // `send` logs each channel that fails, so there is nothing more to report.
            let _ = context.with_log(|system| Ok(send(system, &context.node.site, event)));
        });
    }
}

/// Locks `mutex`, even if another thread has panicked while it held the lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
