//! The step *run the chunkserver and the metalogger*. Both try to reach the metadata server every
//! second, so that they can start before it.

use anyhow::Result;

use super::super::account::{account, is_owned};
use super::super::daemon::Daemon;
use super::super::data_disks::{DataDisk, State, data_disks};
use super::super::dialect::Dialect;
use super::super::{DATA, USER, rival};
use super::{Node, Part, require_master};
use crate::host::files;
use crate::host::system::System;
use crate::state::step::Finding;

pub(super) struct Daemons;

/// What this step still has to do.
struct Missing {
    /// Directories that the daemons' account does not own yet.
    folders: Vec<String>,
    /// Each daemon that needs a start or a reload, with that action.
    daemons: Vec<(Daemon, &'static str)>,
}

/// Whether this node should run a chunkserver. One without a disk exits at once.
pub(super) fn wants_chunkserver(system: &System, disks: &[DataDisk]) -> bool {
    disks.iter().any(DataDisk::is_usable) && !rival::is_kept_out(&system.root)
}

fn look(system: &System, disks: &[DataDisk]) -> Result<Missing> {
    let account = account(&system.root)?;

    // 1.6.27's packages leave the data directory to root. Only their init scripts change that, and
    // those are disabled.
    let mut directories = vec![DATA.to_owned()];
    directories.extend(
        disks
            .iter()
            .filter(|disk| disk.state == State::Good)
            .map(|disk| disk.point.clone()),
    );
    directories.retain(|directory| !is_owned(&system.root, directory, account));

    let wanted: &[Daemon] = if wants_chunkserver(system, disks) {
        &[Daemon::Chunkserver, Daemon::Metalogger]
    } else {
        &[Daemon::Metalogger]
    };
    let mut daemons = Vec::new();
    for &daemon in wanted {
        if let Some(action) = daemon.missing(system)? {
            daemons.push((daemon, action));
        }
    }
    Ok(Missing {
        folders: directories,
        daemons,
    })
}

/// Warnings about missing and broken disks.
fn warnings(disks: &[DataDisk]) -> Vec<String> {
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
    let (found, consequence) = match disk.state {
        State::Good => return None,
        State::ReadOnly => (
            "read-only",
            "takes no more chunks, and those on it are copied to other disks",
        ),
        State::Unreadable => (
            "unreadable",
            "is left out, and its chunks are recreated from their other copies",
        ),
    };
    Some(format!(
        "MooseFS: found {} {found}, wanted it writable: it {consequence}; `dmesg` tells why, \
         replace the disk if it is broken",
        disk.point
    ))
}

impl Part for Daemons {
    fn name(&self) -> &'static str {
        "run the chunkserver and the metalogger"
    }

    fn check(&self, _: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        let disks = data_disks(system)?;
        let pending = look(system, &disks)?;

        let mut todo = Vec::new();
        for directory in &pending.folders {
            todo.push(format!("give {directory} to {USER}"));
        }
        for (daemon, action) in &pending.daemons {
            todo.push(daemon.sentence(action));
        }

        let mut warnings = warnings(&disks);
        if let Some(why) = rival::kept_out(&system.root) {
            warnings.push(format!("MooseFS: {why}"));
        }
        Ok(Finding { todo, warnings })
    }

    fn apply(&self, node: &Node, _: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        require_master(&system.root, node.site.network.vip)?;
        let pending = look(system, &data_disks(system)?)?;
        for directory in &pending.folders {
            files::set_owner(&system.root.path(directory), account(&system.root)?)?;
        }
        for (daemon, action) in pending.daemons {
            daemon.has_it(system, action, true)?;
        }
        Ok(Vec::new())
    }
}
