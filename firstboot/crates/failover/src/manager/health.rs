//! Checks whether this node can do the Master's job, and makes it step aside if another node is
//! better off.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::defect::NodeDefect;
use cias_guests::failover_context::{SECOND, lock};
use cias_host::clock;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::system::Sysroot;
use cias_master::keepalived::service::{self, KeepalivedState};
use cias_master::keepalived::suspension;
use cias_state::pause;
use cias_storage::moosefs::daemon::{MfsDaemon, services_were_stopped};
use cias_storage::moosefs::{MFS_DATA_DIR, history, protocol};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, Pid, access};

use super::FailoverManager;
use crate::fitness::HandoverPolicy;

/// How long the metadata server may leave probes unanswered before it is killed.
const SERVER_HANG_TIMEOUT: Duration = Duration::from_mins(1);

const SERVER_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// For how long after a hang this node leaves the role to others.
const STEP_ASIDE_AFTER_HANG: Duration = Duration::from_secs(20);

/// For how long the other nodes are told of a hang, so that a server that hangs on every node is
/// not passed around.
const REPORT_HANG_FOR: Duration = Duration::from_mins(10);

/// How long `/etc/pve` may be unusable before the others are told.
const ETC_PVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The free space that a Master needs on top of two more copies of the metadata: its hourly save,
/// and its metalogger's copy.
const SPARE_BYTES: u64 = 16 << 20;

/// The directories that a Master writes to.
const WRITTEN_DIRECTORIES: [&str; 2] = [MFS_DATA_DIR, "/var/lib/cias"];

/// The results of the probes that may block, each of which has its own thread.
#[derive(Clone, Copy)]
struct ProbeResults {
    /// When `/etc/pve` was last usable.
    etc_pve_usable_at: Duration,
    /// The last metadata server that hung.
    hang: Option<Hang>,
}

#[derive(Clone, Copy)]
struct Hang {
    server: Pid,
    detected_at: Duration,
}

impl ProbeResults {
    /// The metadata server that was found to hang within the last `period`.
    fn hung_server(self, period: Duration) -> Option<Pid> {
        let hang = self.hang?;
        (clock::since(hang.detected_at) < period).then_some(hang.server)
    }
}

pub(super) fn spawn_threads(manager: &Arc<FailoverManager>) {
    let probes = Arc::new(Mutex::new(ProbeResults {
        etc_pve_usable_at: clock::monotonic(),
        hang: None,
    }));
    let for_etc_pve = probes.clone();
    let for_server = probes.clone();

    manager.spawn(move |manager| probe_etc_pve(manager, &for_etc_pve));
    manager.spawn(move |manager| probe_server(manager, &for_server));
    manager.spawn(move |manager| {
        let mut handover = HandoverPolicy::default();
        manager.poll_election("health", |view| {
            let probes = *lock(&probes);
            assess(manager, view, probes, &mut handover)
        });
    });
}

fn probe_etc_pve(manager: &FailoverManager, probes: &Mutex<ProbeResults>) {
    while !manager.node.must_exit() {
        if manager.recent_quorate_members().is_ok() {
            lock(probes).etc_pve_usable_at = clock::monotonic();
        }
        std::thread::sleep(SECOND * 2);
    }
}

fn probe_server(manager: &FailoverManager, probes: &Mutex<ProbeResults>) {
    let root = &manager.node.root;
    let mut unanswered: Option<(Pid, Duration)> = None;
    while !manager.node.must_exit() {
        std::thread::sleep(SERVER_PROBE_INTERVAL);

        // A server that loads or saves its metadata answers nobody, and may rightly take longer.
        let is_in_service = ElectorView::read_fresh(root)
            .is_some_and(|view| view.serving_term.is_some())
            && !services_were_stopped(root);
        let server = MfsDaemon::Master.pid(root);
        let probed_at = clock::monotonic();
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, protocol::MASTER_CLIENT_PORT);
        let server = match server {
            Some(server) if is_in_service && !protocol::is_master_responsive(address) => server,
            _ => {
                unanswered = None;
                continue;
            }
        };

        let since = match unanswered {
            Some((same_server, since)) if same_server == server => since,
            _ => probed_at,
        };
        unanswered = Some((server, since));

        // One long probe proves nothing, because the whole machine may have stalled. A second one
        // must fail, too.
        if clock::since(since) >= SERVER_HANG_TIMEOUT && probed_at > since {
            lock(probes).hang = Some(Hang {
                server,
                detected_at: clock::monotonic(),
            });
        }
    }
}

/// Reports this node's defect to the election daemon, and kills a metadata server that cannot stop
/// by itself.
fn assess(
    manager: &FailoverManager,
    view: &ElectorView,
    probes: ProbeResults,
    handover: &mut HandoverPolicy,
) -> Result<()> {
    if is_left_out(Precaution::Handover) {
        return Ok(());
    }

    let root = &manager.node.root;
    let (reported_defect, reported_steps_aside_for) = {
        let report = lock(&manager.report);
        (report.defect, report.steps_aside_for)
    };

    let disk = disk_defect(root, reported_defect == Some(NodeDefect::DiskFull));
    let etc_pve =
        (clock::since(probes.etc_pve_usable_at) > ETC_PVE_TIMEOUT).then_some(NodeDefect::NoEtcPve);
    let hang_within = |period| probes.hung_server(period).and(Some(NodeDefect::ServerHung));
    // A keepalived that was stopped for the sake of another Master starts again without that one.
    let yields = reported_steps_aside_for.is_some() || suspension::stands_by(root, view);
    let starts_when_needed = yields && root.exists(suspension::RESTART_MARKER);
    let lacks_keepalived = view.status.priority > 0
        && service::keepalived_state(root) != KeepalivedState::Running
        && !starts_when_needed;
    let defect = disk
        .or(lacks_keepalived.then_some(NodeDefect::Unavailable))
        .or(etc_pve)
        .or(hang_within(REPORT_HANG_FOR));

    // Only some defects are a reason to hand the role over. `cias rebuild` takes `/etc/pve` apart
    // on purpose.
    let unplanned_etc_pve = if etc_pve.is_some() && pause::ensure_not_paused(root).is_ok() {
        etc_pve
    } else {
        None
    };
    let acute_defect = disk
        .or(unplanned_etc_pve)
        .or(hang_within(STEP_ASIDE_AFTER_HANG));
    let steps_aside = handover.update(view, acute_defect);
    let steps_aside_for = if steps_aside { acute_defect } else { None };

    if defect != reported_defect || steps_aside_for != reported_steps_aside_for {
        manager.update_report(|report| {
            report.defect = defect;
            report.steps_aside_for = steps_aside_for;
        })?;
        manager.log_line(&describe_health(defect, steps_aside));
    }

    kill_stuck_server(manager, view, probes, disk.is_some())
}

fn describe_health(defect: Option<NodeDefect>, steps_aside: bool) -> String {
    let state = match defect {
        Some(defect) => defect.to_string(),
        None => "this node is fit to be the Master".to_owned(),
    };
    let consequence = if steps_aside {
        ", so it leaves the role to another node"
    } else {
        ""
    };
    format!("health: {state}{consequence}")
}

fn kill_stuck_server(
    manager: &FailoverManager,
    view: &ElectorView,
    probes: ProbeResults,
    has_disk_defect: bool,
) -> Result<()> {
    let root = &manager.node.root;

    // A server that cannot save its metadata retries for ever, and the next Master would wait for
    // it.
    let must_stop = view.leading_term().is_none() || services_were_stopped(root);
    let cannot_stop = has_disk_defect && must_stop && !has_space_for_a_copy(root);

    let Some(server) = MfsDaemon::Master.pid(root) else {
        return Ok(());
    };
    let reason = if cannot_stop {
        "it must stop and cannot save its metadata"
    } else if probes.hung_server(STEP_ASIDE_AFTER_HANG) == Some(server) {
        "it does not answer"
    } else {
        return Ok(());
    };

    manager.with_log(|system| {
        log::debug!("health: the metadata server is killed, because {reason}");
        MfsDaemon::Master.stop_with_signal(system, Signal::SIGKILL, SECOND * 5)
    })
}

/// The defect of the system disk. A disk that `was_full` needs twice the free space, so that the
/// result does not flap.
fn disk_defect(root: &Sysroot, was_full: bool) -> Option<NodeDefect> {
    if WRITTEN_DIRECTORIES
        .iter()
        .any(|directory| is_read_only(root, directory))
    {
        return Some(NodeDefect::DiskReadOnly);
    }

    let mut needed = SPARE_BYTES + 2 * history::base_size(root);
    if was_full {
        needed *= 2;
    }
    match free_bytes(root) {
        Some(free) if free < needed => Some(NodeDefect::DiskFull),
        _ => None,
    }
}

/// Can one more copy of the metadata be written?
pub(super) fn has_space_for_a_copy(root: &Sysroot) -> bool {
    let needed = SPARE_BYTES / 4 + history::base_size(root);
    !is_read_only(root, MFS_DATA_DIR) && free_bytes(root).is_none_or(|free| free >= needed)
}

/// Uses `access`, because kernel 2.6.32 does not report a mount's flags in `statvfs`.
fn is_read_only(root: &Sysroot, directory: &str) -> bool {
    access(&root.path(directory), AccessFlags::W_OK) == Err(Errno::EROFS)
}

/// The space that the daemons, which are not root, can use for metadata. Without a free inode there
/// is none.
fn free_bytes(root: &Sysroot) -> Option<u64> {
    let space = statvfs(&root.path(MFS_DATA_DIR)).ok()?;
    let has_inodes = space.files() == 0 || space.files_available() > 0;
    Some(if has_inodes {
        space.blocks_available() * space.fragment_size()
    } else {
        0
    })
}
