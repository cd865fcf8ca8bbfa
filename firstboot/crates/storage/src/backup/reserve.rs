//! Stops a backup before it fills the system disk, which guests, pmxcfs and the election need, or
//! `MooseFS`, where guests would wait with it. The size of an archive cannot be known beforehand.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::guests::{BACKUP_PROGRAM, GuestKind};
use cias_platform::programs::quiet_runner;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;

use super::skipped::{self, MIN_FREE_PERCENT};
use crate::definitions::config::{LOCAL_BACKUP_DIR, LOCAL_BACKUP_STORAGE};
use crate::moosefs::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};

/// Short enough that a fast disk cannot use up the reserve between two checks.
pub(crate) const RESERVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The network is slower than a disk, and this check lists the processes.
pub(crate) const SHARED_RESERVE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The directories of our storages on `MooseFS`.
const SHARED_STORAGE_DIRS: [&str; 2] = ["/mnt/mfs/a", "/mnt/mfs/backup"];

/// The reserve is a tenth of the file system, up to this many bytes.
const MAX_RESERVE_BYTES: u64 = 16 << 30;

/// Names the backup and the task that were stopped last. A second signal would interrupt its cleanup.
const STOPPED_BACKUP_FILE: &str = "/run/cias/stopped-backup";

pub(crate) fn keep_reserve_free(root: &Sysroot) -> Result<()> {
    if !root.exists(LOCAL_BACKUP_DIR) {
        return Ok(());
    }
    let has_skipped = skipped::skip_guest_if_space_is_short(root, MIN_FREE_PERCENT)?;
    if has_skipped || has_reserve(root, LOCAL_BACKUP_DIR)? {
        return Ok(());
    }

    // An uncompressed archive, such as the gateway VM's, can only be stopped with its whole job.
    let Some((task, name)) = backup_to_stop(root, LOCAL_BACKUP_DIR, |_| true) else {
        return Ok(());
    };
    let subject =
        format!("a backup to {LOCAL_BACKUP_STORAGE} was stopped before it filled the system disk");
    stop_backup(root, task, name, &subject)
}

/// Touches the mount only during a backup, because it may hang. `was_short` is the last result.
pub(crate) fn keep_shared_reserve_free(root: &Sysroot, was_short: &Cell<bool>) -> Result<()> {
    let is_short = is_moosefs_mounted(root)
        && running_backup(root).is_some()
        && !has_reserve(root, MFS_MOUNT_POINT)?;
    let is_lasting = record_shortage(was_short, is_short);
    if is_lasting && let Some((task, name)) = shared_backup_to_stop(root) {
        let subject = "a backup was stopped before it filled MooseFS";
        stop_backup(root, task, name, subject)?;
    }
    Ok(())
}

/// Returns whether space was short twice in a row. One measurement proves nothing: it waits during a
/// takeover, and then counts only the chunkservers that have connected first.
fn record_shortage(was_short: &Cell<bool>, is_short: bool) -> bool {
    was_short.replace(is_short) && is_short
}

pub(crate) fn has_reserve(root: &Sysroot, directory: &str) -> Result<bool> {
    let space = statvfs(&root.path(directory)).with_context(|| format!("measuring {directory}"))?;
    let reserve = (space.blocks() * space.fragment_size() / 10).min(MAX_RESERVE_BYTES);
    Ok(space.blocks_available() * space.fragment_size() >= reserve)
}

fn stop_backup(root: &Sysroot, task: Pid, name: String, subject: &str) -> Result<()> {
    // A task leads its own process group, which includes the compressor but no guest.
    killpg(task, Signal::SIGTERM).with_context(|| format!("stopping the backup {name}"))?;
    files::write(
        &root.path(STOPPED_BACKUP_FILE),
        format!("{name} {task}"),
        0o644,
    )?;

    let remedy = "add a data disk, back up to a NAS, or free some space";
    report_stopped_backup(root, name, subject, remedy)
}

/// Sends `SIGTERM` to a process that may have ended by now.
pub(super) fn terminate(process: Pid) -> nix::Result<()> {
    match kill(process, Signal::SIGTERM) {
        Err(Errno::ESRCH) => Ok(()),
        result => result,
    }
}

pub(crate) fn report_stopped_backup(
    root: &Sysroot,
    name: String,
    subject: &str,
    remedy: &str,
) -> Result<()> {
    let site = cias_site::installed::load(root)?;
    log::warn!("{subject}: {name}");
    let event = Event::report(
        EventKind::Findings,
        &site,
        &cias_notify::local_node(root),
        subject,
        remedy,
        &[name],
    );
    // A slow webhook must not delay the next check.
    let root = root.clone();
    std::thread::spawn(move || {
        cias_notify::send_event_rate_limited(&System::new(root, &quiet_runner()), &site, event)
    });
    Ok(())
}

/// Other nodes' backups lie in the same directories. A name begins like `vzdump-qemu-101-`.
fn shared_backup_to_stop(root: &Sysroot) -> Option<(Pid, String)> {
    let is_of_local_guest = |name: &str| {
        let id = name.split('-').nth(2).unwrap_or_default();
        id.parse().is_ok_and(|id| {
            GuestKind::ALL
                .iter()
                .any(|kind| root.exists(&kind.local_config_file(id)))
        })
    };
    SHARED_STORAGE_DIRS
        .iter()
        .find_map(|storage| backup_to_stop(root, storage, is_of_local_guest))
}

/// The task that writes to the storage now, and its backup's name. Files from before the task's
/// start are the remains of a power cut, and the task then writes to another storage.
fn backup_to_stop(
    root: &Sysroot,
    storage_dir: &str,
    is_ours: impl Fn(&str) -> bool,
) -> Option<(Pid, String)> {
    let directory = format!("{storage_dir}/dump");
    let unfinished = root.list_dir(&directory).into_iter().filter_map(|file| {
        let stem = file.strip_suffix(".dat").or(file.strip_suffix(".tmp"))?;
        let metadata = root.path(&directory).join(&file).metadata().ok()?;
        Some((metadata.mtime(), stem.split('.').next()?.to_owned()))
    });
    let (written_at, name) = unfinished.filter(|(_, name)| is_ours(name)).max()?;

    let (started_at, task) = running_backup(root)?;
    let was_stopped = root.read_trimmed(STOPPED_BACKUP_FILE) == Some(format!("{name} {task}"));
    (written_at >= started_at && !was_stopped).then_some((task, name))
}

/// The Unix time at which this node's backup task began, and its process.
fn running_backup(root: &Sysroot) -> Option<(i64, Pid)> {
    // A node runs one backup at a time, and later tasks wait for the oldest.
    let tasks = root.find_processes(|argv| parse_backup_task(argv[0]).is_some());
    let with_start = tasks.into_iter().filter_map(|pid| {
        let title = root.read_trimmed(&format!("/proc/{pid}/cmdline"))?;
        // A forked child has its parent's title.
        parse_backup_task(&title).filter(|(_, task)| *task == pid)
    });
    with_start.min()
}

/// The Unix time and the process in the title `task UPID:NODE:PID:START:TIME:NAME:ID:USER:`.
fn parse_backup_task(title: &str) -> Option<(i64, Pid)> {
    let fields: Vec<&str> = title.split(':').collect();
    let ["task UPID", _, pid, _, time, BACKUP_PROGRAM, ..] = fields[..] else {
        return None;
    };
    let pid = Pid::from_raw(i32::from_str_radix(pid, 16).ok()?);
    Some((i64::from_str_radix(time, 16).ok()?, pid))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_passing_shortage_on_moosefs_stops_no_backup() {
        let was_short = Cell::new(false);
        let stops = [true, false, true, true].map(|is_short| record_shortage(&was_short, is_short));
        assert_eq!(stops, [false, false, false, true]);
    }

    #[test]
    fn another_nodes_backup_to_moosefs_stops_no_task_here() {
        for (guest, is_stopped) in [(101, true), (102, false)] {
            let tree = Tree::from_text(&format!(
                "/mnt/mfs/a/dump/vzdump-qemu-{guest}-2014.vma.dat = x\n\
                 /etc/pve/local/qemu-server/101.conf = x\n\
                 /proc/77/cmdline = task UPID:me:4D:1:531D8F00:vzdump::root@pam:\n"
            ));
            assert_eq!(shared_backup_to_stop(&tree.root()).is_some(), is_stopped);
        }
    }

    #[test]
    fn only_the_task_that_writes_to_the_storage_is_stopped_and_only_once() {
        for (file, task, stopped, is_stopped) in [
            ("b.vma.dat", "4D:1:531D8F00:vzdump", "a", true),
            ("b.tmp", "4D:1:531D8F00:vzdump", "a", true),
            ("b.vma.dat", "4D:1:531D8F00:vzdump", "b 77", false),
            ("b.vma.dat", "4D:1:531D8F00:vzdump", "b 76", true),
            ("b.vma.gz", "4D:1:531D8F00:vzdump", "a", false),
            ("b.vma.dat", "4D:1:FFFFFFFF:vzdump", "a", false),
            ("b.vma.dat", "4C:1:531D8F00:vzdump", "a", false),
            ("b.vma.dat", "4D:1:531D8F00:qmstart", "a", false),
        ] {
            let tree = Tree::from_text(&format!(
                "{LOCAL_BACKUP_DIR}/dump/{file} = x\n{STOPPED_BACKUP_FILE} = {stopped}\n\
                 /proc/77/cmdline = task UPID:me:{task}::root@pam:\n"
            ));
            let wanted = is_stopped.then(|| (Pid::from_raw(77), "b".to_owned()));
            assert_eq!(
                backup_to_stop(&tree.root(), LOCAL_BACKUP_DIR, |_| true),
                wanted,
                "{file} {task}"
            );
        }
    }
}
