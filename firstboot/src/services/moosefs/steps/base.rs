//! The steps that make new metadata restorable.
//!
//! No restore can start from a file system's first metadata file, and a metalogger keeps its copy
//! of that file for an hour or a day. So the founder restarts its metadata server once after the
//! first change, and a node is done only when its metalogger has a restorable copy
//! (docs/facts.md 18).

use std::time::Duration;

use anyhow::{Context, Result};

use super::super::daemon::{Daemon, master_turn};
use super::super::dialect::Dialect;
use super::super::metadata::{self, is_a_base, version_of};
use super::super::{DATA, MASTER, found};
use super::{Node, Part};
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::state::step::Finding;

/// How long a metalogger may take to fetch the metadata, which it does when it connects.
const FETCH: Duration = Duration::from_secs(30);

/// On the founder: gets the first changes into the file that metaloggers fetch.
pub(super) struct FirstChanges;

fn has_changes(system: &System) -> Result<bool> {
    let version = |name| version_of(&system.root, name);
    Ok(is_a_base(version(metadata::RUNNING)?) || is_a_base(version(metadata::ENDED)?))
}

/// Stops and starts the metadata server, which makes it save its changes to the metadata file.
fn restart_to_save_changes(system: &System) -> Result<()> {
    let _lock = master_turn(&system.root)?;
    // If the server was stopped because the VIP is gone, only its own step may start it again.
    if !Daemon::Master.runs(system.runner)? {
        return Err(Class::TryLater.error(
            "mfsmaster has ended before its restart, wanted it to run: `cias run` starts it again \
             where the Master's address is",
        ));
    }

    Daemon::Master.stop(system)?;
    let version = version_of(&system.root, metadata::ENDED)?;
    if !is_a_base(version) {
        let found = version.map_or("no file".to_owned(), |version| format!("version {version}"));
        return Err(Class::Failed.error(format!(
            "{DATA}/{}: found {found} after mfsmaster has ended, wanted the first changes in it: \
             /var/log/syslog tells why",
            metadata::ENDED
        )));
    }
    Daemon::Master.start(system)
}

impl Part for FirstChanges {
    fn name(&self) -> &'static str {
        "have the first changes in the metadata's file"
    }

    fn check(&self, _: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        let mut finding = Finding::done();
        if !has_changes(system)? {
            finding.todo.push(
                "restart mfsmaster once, so that its metalogger has something to restore from"
                    .to_owned(),
            );
        }
        if system.root.has(found::BEGUN) {
            finding.todo.push(format!("remove {}", found::BEGUN));
        }
        Ok(finding)
    }

    fn apply(&self, _: &Node, _: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        if !has_changes(system)? {
            restart_to_save_changes(system)?;
        }
        found::end(&system.root).context("completing the creation of the file system")?;
        Ok(Vec::new())
    }
}

/// On every node: has the metalogger fetch a restorable copy of the metadata.
pub(super) struct Fetched;

impl Part for Fetched {
    fn name(&self) -> &'static str {
        "have the metadata on this node"
    }

    fn check(&self, _: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        if is_a_base(version_of(&system.root, metadata::FETCHED)?) {
            return Ok(Finding::done());
        }
        Ok(Finding::todo(
            "have mfsmetalogger fetch the metadata, and wait for it",
        ))
    }

    fn apply(&self, _: &Node, _: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        // The metalogger fetches when it connects, and after that only once an hour.
        Daemon::Metalogger.has_it(system, "restart", true)?;

        // A file that the metalogger is still writing may be unreadable, so errors are retried.
        let has_fetched = || version_of(&system.root, metadata::FETCHED).is_ok_and(is_a_base);
        if !Wait::new(system.runner, FETCH).until(|| Ok(has_fetched()))? {
            return Err(Class::TryLater.error(format!(
                "{DATA}/{}: found none with a change in it within {} s, wanted what mfsmetalogger \
                 fetches from {MASTER}: the Master may not be there, or its file system be too \
                 new; it is tried again",
                metadata::FETCHED,
                FETCH.as_secs()
            )));
        }
        Ok(Vec::new())
    }
}
