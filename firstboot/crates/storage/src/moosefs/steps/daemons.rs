//! The step *run the chunkserver and the metalogger*. Both try to reach the metadata server every
//! second, so that they can start before it.

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_state::step::StepFinding;

use super::super::account::{daemon_account, is_owned_by};
use super::super::daemon::MfsDaemon;
use super::super::data_disks::{DataDisk, DiskAccess, mounted_data_disks};
use super::super::dialect::Dialect;
use super::super::{MFS_DATA_DIR, MFS_USER, rival};
use super::{MooseFsNode, MooseFsStep, require_master_hostname};

pub(super) const RUN_DAEMONS: MooseFsStep = MooseFsStep {
    name: "run the chunkserver and the metalogger",
    check,
    apply,
};

/// What this step still has to do.
struct PendingWork {
    /// Directories that the daemons' account does not own yet.
    directories: Vec<String>,
    /// Each daemon that needs a start or a reload, with that action.
    daemons: Vec<(MfsDaemon, &'static str)>,
}

/// Whether this node should run a chunkserver. One without a disk exits at once.
pub(super) fn wants_chunkserver(system: &System, disks: &[DataDisk]) -> bool {
    disks.iter().any(DataDisk::is_usable) && !rival::is_quarantined(&system.root)
}

fn pending_work(system: &System, disks: &[DataDisk]) -> Result<PendingWork> {
    let account = daemon_account(&system.root)?;

    // 1.6.27's packages leave the data directory to root. Only their init scripts change that, and
    // those are disabled.
    let mut directories = vec![MFS_DATA_DIR.to_owned()];
    directories.extend(
        disks
            .iter()
            .filter(|disk| disk.access == DiskAccess::ReadWrite)
            .map(|disk| disk.mount_point.clone()),
    );
    directories.retain(|directory| !is_owned_by(&system.root, directory, account));

    let wanted: &[MfsDaemon] = if wants_chunkserver(system, disks) {
        &[MfsDaemon::Chunkserver, MfsDaemon::Metalogger]
    } else {
        &[MfsDaemon::Metalogger]
    };
    let mut daemons = Vec::new();
    for &daemon in wanted {
        if let Some(action) = daemon.pending_action(system)? {
            daemons.push((daemon, action));
        }
    }
    Ok(PendingWork {
        directories,
        daemons,
    })
}

/// Warnings about missing and broken disks.
fn disk_warnings(disks: &[DataDisk]) -> Vec<String> {
    if disks.is_empty() {
        return vec![
            "MooseFS: this node has no data disk, so that no chunkserver runs on it: `cias facts` \
             names each disk, and `cias status` why one is not used"
                .to_owned(),
        ];
    }
    disks.iter().filter_map(broken_disk_warning).collect()
}

fn broken_disk_warning(disk: &DataDisk) -> Option<String> {
    let (state, consequence) = match disk.access {
        DiskAccess::ReadWrite => return None,
        DiskAccess::ReadOnly => (
            "read-only",
            "takes no more chunks, and those on it are copied to other disks",
        ),
        DiskAccess::Unreadable => (
            "unreadable",
            "is left out, and its chunks are recreated from their other copies",
        ),
    };
    Some(format!(
        "MooseFS: {} is {state}: it {consequence}; `dmesg` shows why, replace the disk if it is \
         broken",
        disk.mount_point
    ))
}

pub(super) fn check(_: &MooseFsNode, _: &Dialect, system: &System) -> Result<StepFinding> {
    let disks = mounted_data_disks(system)?;
    let pending = pending_work(system, &disks)?;

    let mut todo = Vec::new();
    for directory in &pending.directories {
        todo.push(format!("give {directory} to {MFS_USER}"));
    }
    for (daemon, action) in &pending.daemons {
        todo.push(daemon.describe_action(action));
    }

    let mut warnings = disk_warnings(&disks);
    if let Some(why) = rival::quarantine_warning(&system.root) {
        warnings.push(format!("MooseFS: {why}"));
    }
    Ok(StepFinding { todo, warnings })
}

fn apply(node: &MooseFsNode, _: &Dialect, system: &System) -> Result<Vec<String>> {
    require_master_hostname(&system.root, node.site.network.vip)?;
    let pending = pending_work(system, &mounted_data_disks(system)?)?;
    for directory in &pending.directories {
        files::set_owner(&system.root.path(directory), daemon_account(&system.root)?)?;
    }
    for (daemon, action) in pending.daemons {
        daemon.control_unless_held(system, action)?;
    }
    Ok(Vec::new())
}
