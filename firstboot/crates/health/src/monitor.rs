//! Runs the probes, publishes their results, and has the changes mailed.
//!
//! Each probe has one thread, and no run begins before the last has ended, so a probe that hangs
//! costs that thread and nothing more. The thread that publishes touches only `/run`, and keeps the
//! deadlines.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::takeover::site_maintenance;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, logging};
use cias_platform::pmxcfs;
use cias_platform::programs::quiet_runner;
use cias_site::Site;
use cias_state::repeated_error::RepeatedError;
use cias_status_page::problem::NO_QUORUM_PROBLEM;
use cias_status_page::promises::{HealthReading, ProbeResult, Problem, Promise, PromiseState};
use cias_status_page::readings::Reading;

use crate::causes::{self, Causes};
use crate::mail::{HealthMailer, Unexamined};
use crate::power_cut::PowerCutWatcher;
use crate::probes::{PROBES, Pace, Probe, ProbedNode, Schedule, Scope, members};
use crate::tracker::ProbeTracker;
use crate::{acknowledged, ages};

const PUBLISH_INTERVAL: Duration = Duration::from_secs(3);

/// How often the mails and the acknowledged warnings are brought up to date.
const MAIL_INTERVAL: Duration = Duration::from_secs(5);

const AGES_INTERVAL: Duration = Duration::from_secs(15);

const POWER_CUT_INTERVAL: Duration = Duration::from_secs(10);

struct MonitorState {
    /// `None` while this server is in no cluster, or is being rebuilt.
    node: Option<Arc<ProbedNode>>,
    /// In the order of [`PROBES`].
    trackers: Vec<ProbeTracker>,
    acknowledged: BTreeSet<String>,
    causes: Causes,
}

#[derive(Clone)]
pub(crate) struct HealthMonitor {
    root: Sysroot,
    state: Arc<Mutex<MonitorState>>,
}

impl HealthMonitor {
    /// Starts the threads, which end with the process. They idle until [`Self::follow_node`].
    pub(crate) fn start(root: &Sysroot) -> Self {
        let now = clock::monotonic();
        let monitor = Self {
            root: root.clone(),
            state: Arc::new(Mutex::new(MonitorState {
                node: None,
                trackers: PROBES.iter().map(|it| ProbeTracker::new(it, now)).collect(),
                acknowledged: BTreeSet::new(),
                causes: Causes::default(),
            })),
        };

        for index in (0..PROBES.len()).filter(|index| PROBES[*index].schedule != Schedule::Never) {
            let monitor = monitor.clone();
            std::thread::spawn(move || monitor.repeat_probe(index));
        }
        let mut power_cuts = PowerCutWatcher::new(root);
        monitor.spawn_periodic(POWER_CUT_INTERVAL, move |monitor, node| {
            let runner = quiet_runner();
            let system = System::new(monitor.root.clone(), &runner);
            power_cuts.poll(&system, node, clock::unix_now())
        });
        monitor.spawn_periodic(PUBLISH_INTERVAL, Self::publish);
        monitor.spawn_periodic(MAIL_INTERVAL, |monitor, _| {
            let ids = acknowledged::read(&monitor.root)?;
            monitor.lock().acknowledged = ids;
            Ok(())
        });
        // The site's record is on `/etc/pve`, which must not hold up the node's own mails.
        for scope in [Scope::Node, Scope::Site] {
            let mut mailer = HealthMailer::new(scope);
            monitor.spawn_periodic(MAIL_INTERVAL, move |monitor, node| {
                monitor.mail(node, &mut mailer)
            });
            monitor.spawn_periodic(AGES_INTERVAL, move |monitor, node| {
                monitor.record_ages(node, scope)
            });
        }
        monitor
    }

    /// Reads this node's role and progress again. After an error nothing is probed or published.
    pub(crate) fn follow_node(&self, site: Option<Arc<Site>>) -> Result<()> {
        let root = &self.root;
        let is_member = crate::is_unpaused_member(root);
        let node = site
            .filter(|_| is_member)
            .map(|site| ProbedNode::read(root, site, Pace::Patient).map(Arc::new))
            .transpose();
        self.lock().node = node.as_ref().ok().cloned().flatten();
        node.map(drop)
    }

    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node(&self) -> Option<Arc<ProbedNode>> {
        self.lock().node.clone()
    }

    fn runs(&self, probe: &Probe, node: &ProbedNode) -> bool {
        match probe.schedule {
            Schedule::InScope => node.probes(probe.scope),
            Schedule::OnRealMachine => node.probes(probe.scope) && self.root.is_real(),
            Schedule::OnEveryNode => true,
            Schedule::OnOtherNodes => !node.is_master,
            Schedule::Never => false,
        }
    }

    fn repeat_probe(&self, index: usize) {
        let _muted = logging::mute();
        let runner = quiet_runner();
        let system = System::new(self.root.clone(), &runner);
        let probe = &PROBES[index];
        let mut check = (probe.create)();

        loop {
            let Some(node) = self.node().filter(|node| self.runs(probe, node)) else {
                self.lock().trackers[index].forget();
                check = (probe.create)();
                std::thread::sleep(PUBLISH_INTERVAL);
                continue;
            };
            let started_at = clock::monotonic();
            self.lock().trackers[index].begin_run(started_at, node.is_setting_up);
            let outcome = if probe.needs_quorum && !pmxcfs::claims_writable(&self.root) {
                let message = "/etc/pve is checked once it has quorum";
                Ok(Some(vec![
                    Problem::new(PromiseState::Pending, probe.name, message)
                        .with_cause(NO_QUORUM_PROBLEM),
                ]))
            } else {
                check.run(&system, &node)
            };
            self.lock().trackers[index].skipped_ids = check.skipped_ids();
            self.lock().trackers[index].end_run(outcome, clock::monotonic());
            let pause = self.lock().trackers[index].pause(clock::since(started_at));
            std::thread::sleep(pause);
        }
    }

    fn spawn_periodic(
        &self,
        interval: Duration,
        mut work: impl FnMut(&Self, &ProbedNode) -> Result<()> + Send + 'static,
    ) {
        let monitor = self.clone();
        std::thread::spawn(move || {
            let mut errors = RepeatedError::default();
            loop {
                std::thread::sleep(interval);
                if let Some(node) = monitor.node() {
                    errors.observe_expected(&work(&monitor, &node));
                }
            }
        });
    }

    fn results(&self, node: &ProbedNode, is_wanted: impl Fn(&Probe) -> bool) -> Vec<ProbeResult> {
        let mut state = self.lock();
        let now = clock::monotonic();
        let mut results = Vec::new();
        for (probe, tracker) in PROBES.iter().zip(&state.trackers) {
            if self.runs(probe, node) {
                results.extend(probe.result(node, tracker.outcome_at(now)));
            }
        }
        acknowledged::apply(
            &state.acknowledged,
            results.iter_mut().flat_map(|result| &mut result.problems),
        );
        state.causes.explain(&mut results, now);

        results.retain(|result| {
            PROBES
                .iter()
                .any(|it| it.name == result.probe && is_wanted(it))
        });
        results
    }

    fn publish(&self, node: &ProbedNode) -> Result<()> {
        let acknowledged = self.lock().acknowledged.clone();
        let view = self.results(node, |probe| probe.schedule == Schedule::OnEveryNode);
        let mut results = self.results(node, |probe| probe.schedule != Schedule::OnEveryNode);
        results.retain(|result| result.promise != Promise::Cluster || !result.problems.is_empty());
        Reading::now(HealthReading {
            results,
            view: view
                .into_iter()
                .flat_map(|result| result.problems)
                .collect(),
            covers_site: node.is_master,
            acknowledged,
        })
        .publish(&self.root)
    }

    fn record_ages(&self, node: &ProbedNode, scope: Scope) -> Result<()> {
        if !node.probes(scope) {
            return Ok(());
        }
        ages::update(&self.root, scope, |record| {
            for (probe, tracker) in PROBES.iter().zip(&mut self.lock().trackers) {
                if probe.scope == scope {
                    let ages = record.entry(probe.name.to_owned()).or_default();
                    tracker.merge_ages(ages, clock::monotonic());
                }
            }
        })
    }

    fn mail(&self, node: &ProbedNode, mailer: &mut HealthMailer) -> Result<()> {
        let scope = mailer.scope;
        let members = peers::all_or_warn(&self.root);
        let is_in_maintenance = scope == Scope::Node
            && members
                .iter()
                .any(|peer| peer.in_maintenance && peer.name == node.identity.name);
        let is_site_in_maintenance = site_maintenance::is_active(&self.root);
        if is_in_maintenance || is_site_in_maintenance || node.is_setting_up {
            mailer.postpone_ends(clock::monotonic());
        }

        let runner = quiet_runner();
        let system = System::new(self.root.clone(), &runner);
        if is_in_maintenance || !node.probes(scope) {
            return mailer.finish_sending(&system, &node.site);
        }

        let mut results = self.results(node, |probe| probe.scope == scope);
        causes::hold_back_alerts(&mut results, is_site_in_maintenance);
        let mut unexamined = Unexamined {
            nodes: members::absent_nodes(&self.root, &members),
            ids: BTreeSet::new(),
        };
        for tracker in &self.lock().trackers {
            unexamined.ids.extend(tracker.skipped_ids.clone());
        }
        let now = clock::monotonic();
        mailer.send_changes(&system, &node.site, &results, &unexamined, now)
    }
}
