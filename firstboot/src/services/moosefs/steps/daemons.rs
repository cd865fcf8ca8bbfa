//! The step *run the chunkserver and the metalogger*. Both try to reach the metadata server every second, so
//! that they can start before it.

use anyhow::Result;

use super::super::conf::{DataDisk, State};
use super::super::daemon::Daemon;
use super::super::dialect::Dialect;
use super::super::{DATA, USER, rival};
use super::{Node, Part, account, data_disks, is_owned, require_master};
use crate::host::files;
use crate::host::system::System;
use crate::state::step::Finding;

pub(super) struct Daemons;

/// What is missing.
struct Missing {
    /// Folders that the daemons' account does not own yet.
    folders: Vec<String>,
    daemons: Vec<(Daemon, &'static str)>,
}

/// Should this node run a chunkserver? One without a disk exits at once.
pub(super) fn wants_chunkserver(system: &System, disks: &[DataDisk]) -> bool {
    disks.iter().any(DataDisk::is_usable) && !rival::is_kept_out(&system.root)
}

fn look(system: &System, disks: &[DataDisk]) -> Result<Missing> {
    let account = account(&system.root)?;
    // 1.6.27's packages leave this folder to root. Only their boot scripts change that, and they are
    // disabled.
    let mut folders = vec![DATA.to_owned()];
    folders.extend(
        disks
            .iter()
            .filter(|disk| disk.state == State::Good)
            .map(|disk| disk.point.clone()),
    );
    folders.retain(|folder| !is_owned(&system.root, folder, account));
    let wanted = wants_chunkserver(system, disks).then_some(Daemon::Chunkserver);
    let mut daemons = Vec::new();
    for daemon in wanted.into_iter().chain([Daemon::Metalogger]) {
        daemons.extend(daemon.missing(system)?.map(|word| (daemon, word)));
    }
    Ok(Missing { folders, daemons })
}

/// Warnings about missing and broken disks.
fn warnings(disks: &[DataDisk]) -> Vec<String> {
    if disks.is_empty() {
        return vec!["MooseFS: this node has no data disk, so that no chunkserver runs on it: `cias facts` names each disk, and `cias status` why one is not used".to_owned()];
    }
    let sentence = |disk: &DataDisk| {
        let (found, so) = match disk.state {
            State::Good => return None,
            State::ReadOnly => (
                "read-only",
                "takes no more chunks, and those on it are copied to other disks",
            ),
            State::Unreadable => (
                "unreadable",
                "is left out, and its chunks are made anew from their other copies",
            ),
        };
        Some(format!(
            "MooseFS: found {} {found}, wanted it writable: it {so}; `dmesg` tells why, replace the disk if it is broken",
            disk.point
        ))
    };
    disks.iter().filter_map(sentence).collect()
}

impl Part for Daemons {
    fn name(&self) -> &'static str {
        "run the chunkserver and the metalogger"
    }

    fn check(&self, _: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        let disks = data_disks(system)?;
        let missing = look(system, &disks)?;
        let owning = missing
            .folders
            .iter()
            .map(|folder| format!("give {folder} to {USER}"));
        let running = missing
            .daemons
            .iter()
            .map(|(daemon, word)| daemon.sentence(word));
        let mut warnings = warnings(&disks);
        warnings.extend(rival::kept_out(&system.root).map(|why| format!("MooseFS: {why}")));
        Ok(Finding {
            todo: owning.chain(running).collect(),
            warnings,
        })
    }

    fn apply(&self, node: &Node, _: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        require_master(&system.root, node.site.network.vip)?;
        let missing = look(system, &data_disks(system)?)?;
        for folder in &missing.folders {
            files::set_owner(&system.root.path(folder), account(&system.root)?)?;
        }
        for (daemon, word) in missing.daemons {
            daemon.has_it(system, word, true)?;
        }
        Ok(Vec::new())
    }
}
