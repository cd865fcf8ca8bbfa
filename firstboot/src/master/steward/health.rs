//! Finds out whether this node can do the Master's job, and has it step aside if another one can do it better.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, Pid, access};

use super::{SECOND, Steward, locked};
use crate::host::clock;
use crate::host::failpoint::is_left_out;
use crate::host::system::Sysroot;
use crate::master::fitness::{Defect, Handover};
use crate::master::guard::view::View;
use crate::services::keepalived::service::{self, Running};
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::{DATA, ask, history, shutdown};
use crate::state::pause;

/// How long the metadata server may leave questions unanswered before it is killed.
const SERVER_TIMEOUT: Duration = Duration::from_mins(1);

/// The pause between two such questions.
const SERVER_PROBE_PAUSE: Duration = Duration::from_secs(2);

/// For how long after a hang this node leaves the role to others.
const HANG_STEPS_ASIDE: Duration = Duration::from_secs(20);

/// For how long the others are told of it, so that a server that hangs on every node is not passed around.
const HANG_REMEMBERED: Duration = Duration::from_mins(10);

/// How long `/etc/pve` may be unusable before the others are told.
const ETC_PVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The free space that a Master needs beside two more copies of the metadata: its hourly save, and the copy of
/// its metalogger.
const SPARE_BYTES: u64 = 16 << 20;

/// The directories that a Master writes to.
const DIRECTORIES: [&str; 2] = [DATA, "/var/lib/cias"];

/// What the threads have found whose questions may hang.
#[derive(Clone, Copy)]
struct Probed {
    /// When `/etc/pve` was last usable.
    etc_pve_at: Duration,
    /// The last metadata server that hung, and when that was established.
    hang: Option<(Pid, Duration)>,
}

/// Starts the threads.
pub(super) fn start(steward: &Arc<Steward>) {
    let probed = Arc::new(Mutex::new(Probed {
        etc_pve_at: clock::monotonic(),
        hang: None,
    }));
    let for_etc_pve = probed.clone();
    let for_server = probed.clone();
    steward.beside(move |steward| probe_etc_pve(steward, &for_etc_pve));
    steward.beside(move |steward| probe_server(steward, &for_server));
    steward.beside(move |steward| {
        let mut handover = Handover::default();
        steward.repeat(|view| {
            let probed = *locked(&probed);
            assess(steward, view, probed, &mut handover)
        });
    });
}

fn probe_etc_pve(steward: &Steward, probed: &Mutex<Probed>) {
    while !steward.node.is_outdated() {
        if steward.quorate_members().is_ok() {
            locked(probed).etc_pve_at = clock::monotonic();
        }
        std::thread::sleep(SECOND * 2);
    }
}

fn probe_server(steward: &Steward, probed: &Mutex<Probed>) {
    let root = &steward.node.root;
    let mut unanswered: Option<(Pid, Duration)> = None;
    while !steward.node.is_outdated() {
        std::thread::sleep(SERVER_PROBE_PAUSE);

        // A server that loads or saves its metadata answers nobody, and may rightly take longer.
        let is_in_service = View::read(root).is_some_and(|view| view.serves.is_some())
            && !shutdown::were_ended(root);
        let server = Daemon::Master.process(root).filter(|_| is_in_service);
        let asked = clock::monotonic();
        let Some(server) =
            server.filter(|_| !ask::responds(SocketAddrV4::new(Ipv4Addr::LOCALHOST, ask::PORT)))
        else {
            unanswered = None;
            continue;
        };

        let since = unanswered
            .filter(|(process, _)| *process == server)
            .map_or(asked, |(_, since)| since);
        unanswered = Some((server, since));
        // The second condition takes a question that failed after the first: the whole machine may have stalled.
        if clock::since(since) >= SERVER_TIMEOUT && asked > since {
            locked(probed).hang = Some((server, clock::monotonic()));
        }
    }
}

/// Tells the election daemon of this node's defect, and kills a metadata server that cannot end by itself.
fn assess(steward: &Steward, view: &View, probed: Probed, handover: &mut Handover) -> Result<()> {
    if is_left_out("handover") {
        return Ok(());
    }
    let root = &steward.node.root;
    let before = {
        let report = locked(&steward.report);
        (report.defect, report.steps_aside_for)
    };

    let hung_within = |time| {
        probed
            .hang
            .is_some_and(|(_, at)| clock::since(at) < time)
            .then_some(Defect::ServerHung)
    };
    let disk = disk_defect(root, before.0 == Some(Defect::DiskFull));
    let etc_pve = (clock::since(probed.etc_pve_at) > ETC_PVE_TIMEOUT).then_some(Defect::NoEtcPve);
    let has_no_keepalived =
        view.card.priority > 0 && !matches!(service::running(root), Running::Yes);
    let defect = disk
        .or(etc_pve)
        .or(hung_within(HANG_REMEMBERED))
        .or(has_no_keepalived.then_some(Defect::Unavailable));

    // `cias rebuild` takes `/etc/pve` apart on purpose.
    let unplanned_etc_pve = etc_pve.filter(|_| pause::check(root).is_ok());
    let acute = disk.or(unplanned_etc_pve).or(hung_within(HANG_STEPS_ASIDE));
    let steps_aside = handover.decide(view, acute);
    let steps_aside_for = acute.filter(|_| steps_aside);
    if (defect, steps_aside_for) != before {
        steward
            .tell(|report| (report.defect, report.steps_aside_for) = (defect, steps_aside_for))?;
        let state = defect.map_or("this node is fit to be the Master".to_owned(), |defect| {
            defect.to_string()
        });
        let consequence = if steps_aside {
            ", so it leaves the role to another node"
        } else {
            ""
        };
        steward.note(&format!("health: {state}{consequence}"));
    }

    // A server that cannot save its metadata tries again for ever, and the next Master would wait for it.
    let is_unwanted = view.serves.or(view.takes()).is_none() || shutdown::were_ended(root);
    let cannot_end = disk.is_some() && is_unwanted && !has_room_for_a_copy(root);
    let hangs = |server| {
        hung_within(HANG_STEPS_ASIDE).is_some()
            && probed.hang.is_some_and(|(hung, _)| hung == server)
    };
    if Daemon::Master
        .process(root)
        .is_some_and(|server| cannot_end || hangs(server))
    {
        steward.logged(|system| Daemon::Master.end_by(system, Signal::SIGKILL, SECOND * 5))?;
    }
    Ok(())
}

/// What is wrong with the system disk. One that `was_full` needs twice the space, so that the verdict is steady.
fn disk_defect(root: &Sysroot, was_full: bool) -> Option<Defect> {
    if DIRECTORIES
        .iter()
        .any(|directory| is_read_only(root, directory))
    {
        return Some(Defect::DiskReadOnly);
    }
    let needed = (SPARE_BYTES + 2 * history::base_size(root)) * if was_full { 2 } else { 1 };
    free_bytes(root)
        .is_some_and(|free| free < needed)
        .then_some(Defect::DiskFull)
}

/// Can one more copy of the metadata be written?
pub(super) fn has_room_for_a_copy(root: &Sysroot) -> bool {
    let needed = SPARE_BYTES / 4 + history::base_size(root);
    !is_read_only(root, DATA) && free_bytes(root).is_none_or(|free| free >= needed)
}

/// Kernel 2.6.32 does not tell the flags of a mount in `statvfs`.
fn is_read_only(root: &Sysroot, directory: &str) -> bool {
    access(&root.path(directory), AccessFlags::W_OK) == Err(Errno::EROFS)
}

/// The space that the daemons, which are not root, can use for metadata. Without a free inode there is none.
fn free_bytes(root: &Sysroot) -> Option<u64> {
    let space = statvfs(&root.path(DATA)).ok()?;
    let has_inodes = space.files() == 0 || space.files_available() > 0;
    Some(if has_inodes {
        space.blocks_available() * space.fragment_size()
    } else {
        0
    })
}
