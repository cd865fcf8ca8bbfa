//! `cias status-collector`: reads, as root, what the status page shows, and publishes it in `/run`.
//!
//! Each source has its own thread and its own file, so one that hangs holds up nothing else. The
//! collector takes none of the cluster's locks. It also runs the health monitor, even while the
//! page is turned off.

mod arrivals;
mod cluster;
mod disks;
mod election;
mod events;
mod load;
mod node;
mod settings;
mod storage;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_host::{clock, startup};
use cias_site::Site;
use cias_state::repeated_error::RepeatedError;
use cias_status_page::readings::{NodeReading, Published, VIEWED_MARKER};

use self::settings::SiteLoader;
use super::announcement::ANNOUNCEMENT_INTERVAL;
use super::page::{PageProcess, SETTINGS_POLL_INTERVAL};
use crate::monitor::HealthMonitor;

/// A pause lasts this many times the processor time of the reading before it, so that a large
/// cluster is read less often instead of costing more.
const PAUSE_TO_WORK_RATIO: u32 = 600;

/// A pause is at most this many times its source's interval, or readings would become stale.
const MAX_SLOWDOWN: u32 = 3;

/// How long after the server's last sign of a viewer the page counts as watched.
const VIEW_LIFETIME: Duration = Duration::from_secs(30);

/// Collects until the program is replaced.
pub fn run(root: &Sysroot) -> Result<()> {
    let _process = PageProcess::start(root, "status-collector")?;
    let mut loader = SiteLoader::default();
    let mut errors = RepeatedError::default();
    let sources = Sources {
        root: root.clone(),
        site: Arc::default(),
    };
    let monitor = HealthMonitor::start(root);
    let mut monitor_errors = RepeatedError::default();
    let mut follow_site = || {
        // A site file may be missing, or in the middle of an edit. The agent reports that.
        errors.observe_expected(&loader.reload_and_publish(root));
        *sources.site.lock().unwrap_or_else(PoisonError::into_inner) = loader.enabled_site();
        monitor_errors.observe_expected(&monitor.follow_node(loader.site()));
    };
    follow_site();

    sources.spawn_with("this node", ANNOUNCEMENT_INTERVAL, node::ThisNode::collect);
    sources.spawn_with(
        "the election",
        Duration::from_secs(1),
        election::ElectionWatcher::collect,
    );
    sources.spawn_with(
        "the events",
        Duration::from_secs(1),
        events::EventLog::collect,
    );
    sources.spawn_with(
        "arriving servers",
        Duration::from_secs(1),
        arrivals::ArrivalListener::collect,
    );
    sources.spawn("the disks", Duration::from_secs(15), disks::collect);
    sources.spawn(
        "the cluster's nodes",
        Duration::from_secs(3),
        cluster::collect_nodes,
    );
    sources.spawn_with(
        "the cluster's guests",
        Duration::from_secs(5),
        cluster::ClusterGuests::collect,
    );
    sources.spawn("MooseFS", Duration::from_secs(5), storage::collect_moosefs);
    sources.spawn_with(
        "the backups",
        Duration::from_secs(5),
        storage::Backups::collect,
    );

    while !startup::is_executable_replaced() {
        std::thread::sleep(SETTINGS_POLL_INTERVAL);
        follow_site();
    }
    Ok(())
}

/// What the collector reads again and again.
struct Sources {
    root: Sysroot,
    /// `None` unless the site's status page is enabled.
    site: Arc<Mutex<Option<Arc<Site>>>>,
}

impl Sources {
    /// Like [`Self::spawn`], for a source that remembers something between its readings.
    fn spawn_with<State: Default + Send + 'static>(
        &self,
        subject: &'static str,
        interval: Duration,
        collect: fn(&mut State, &Sysroot, &Site) -> Result<()>,
    ) {
        let mut state = State::default();
        let collect = move |root: &Sysroot, site: &Site| collect(&mut state, root, site);
        self.spawn(subject, interval, collect);
    }

    /// Reads a source in a thread that ends with the process. `subject` names it in the log, and
    /// `interval` is the shortest pause between two readings.
    fn spawn(
        &self,
        subject: &'static str,
        interval: Duration,
        mut collect: impl FnMut(&Sysroot, &Site) -> Result<()> + Send + 'static,
    ) {
        let root = self.root.clone();
        let site = Arc::clone(&self.site);
        std::thread::spawn(move || {
            let mut errors = RepeatedError::default();
            loop {
                let cpu_time_before = clock::thread_cpu_time();
                let current_site = site.lock().unwrap_or_else(PoisonError::into_inner).clone();
                let result = current_site.map_or(Ok(()), |site| collect(&root, &site));
                // Sources fail whenever a node boots or the Master moves, and the page says so. A
                // success may be a skipped turn, so it does not make the last error new again.
                if result.is_err() {
                    errors.observe_expected(&result.context(subject));
                }

                let work = clock::thread_cpu_time().saturating_sub(cpu_time_before);
                let pause = work * PAUSE_TO_WORK_RATIO;
                std::thread::sleep(pause.clamp(interval, interval * MAX_SLOWDOWN));
            }
        });
    }
}

/// Is this node the Master, and not busy with its own setup?
fn is_serving_master(root: &Sysroot) -> bool {
    read_settled_node(root).is_some_and(|node| node.is_master)
}

/// Have this node's steps ended, in success or failure?
fn has_finished_setup(root: &Sysroot) -> bool {
    read_settled_node(root).is_some()
}

/// This node's last reading, unless that is stale or its steps are running.
fn read_settled_node(root: &Sysroot) -> Option<NodeReading> {
    let node = NodeReading::fresh(root)?;
    let setup = node.progress.setup.as_ref();
    let is_settled = setup.is_none_or(|setup| setup.has_failed);
    is_settled.then_some(node)
}

/// Notices whether somebody watches the page of any node. Only changes of the marker's time count,
/// because the clock may be set.
#[derive(Default)]
struct ViewerWatch {
    marker_time: Option<SystemTime>,
    viewed_at: Option<Instant>,
}

impl ViewerWatch {
    fn poll_is_viewed(&mut self, root: &Sysroot) -> bool {
        let marker = root.path(VIEWED_MARKER).metadata();
        let marker_time = marker.and_then(|marker| marker.modified()).ok();
        if self.marker_time.is_some() && marker_time != self.marker_time {
            self.viewed_at = Some(Instant::now());
        }

        self.marker_time = marker_time;
        self.viewed_at
            .is_some_and(|at| at.elapsed() < VIEW_LIFETIME)
    }
}
