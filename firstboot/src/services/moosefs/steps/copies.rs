//! The step *set the copies and the trash time*. Each node raises the number of copies once its chunkserver
//! is connected; the Master does the rest.

use std::time::Duration;

use anyhow::{Context, Result};

use super::super::conf::DataDisk;
use super::super::decide::{self, Chunkserver, trash_time};
use super::super::dialect::Dialect;
use super::super::{ask, goal, metadata};
use super::daemons::wants_chunkserver;
use super::mount::{Mounted, POINT, await_server, is_dead, mounted};
use super::{Node, Part, data_disks};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Runner};
use crate::host::system::System;
use crate::host::wait::await_until;
use crate::state::role::Office;
use crate::state::step::Finding;

/// Folders of `MooseFS` that Proxmox VE and this program use.
const FOLDERS: [&str; 3] = ["a", "backup", "cias"];

/// How long a chunkserver may take to connect to the metadata server: it tries every second.
const KNOWN: Duration = Duration::from_secs(30);

/// How long a question to the mounted file system may take.
const LIMIT: Duration = Duration::from_secs(30);

pub(super) struct Copies;

/// One thing to do.
enum Action {
    Folder(&'static str),
    Goal(u8),
    TrashTime(u32),
    /// Wait until the metadata server knows this node's chunkserver.
    Await,
}

impl Action {
    fn sentence(&self) -> String {
        match self {
            Self::Folder(name) => format!("make {POINT}/{name}"),
            Self::Goal(goal) => {
                format!(
                    "have {goal} {} of each chunk",
                    if *goal == 1 { "copy" } else { "copies" }
                )
            }
            Self::TrashTime(seconds) => format!("keep deleted files for {seconds} s"),
            Self::Await => {
                "wait until the metadata server knows this node's chunkserver".to_owned()
            }
        }
    }
}

fn servers(node: &Node, dialect: &dyn Dialect) -> Result<Vec<Chunkserver>> {
    node.net.chunkservers(dialect, node.site.network.vip)
}

fn is_known(node: &Node, servers: &[Chunkserver]) -> bool {
    servers
        .iter()
        .any(|server| server.address == node.place.address && server.is_connected)
}

/// The value in the answer of `mfsgettrashtime`: `/mnt/mfs: 3600`. In version 4 a notice comes before that line.
fn told(runner: &dyn Runner, call: Command) -> Result<String> {
    let output = runner.run(&call.limit(LIMIT))?;
    Ok(output
        .stdout
        .trim()
        .rsplit(": ")
        .next()
        .unwrap_or_default()
        .to_owned())
}

fn deeds(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<Action>> {
    let point = system.root.path(POINT).display().to_string();
    let servers = servers(node, dialect)?;
    let mut deeds = Vec::new();
    if !is_known(node, &servers) && wants_chunkserver(system, &data_disks(system)?) {
        deeds.push(Action::Await);
    }
    if node.office.is_master() {
        let missing = FOLDERS
            .into_iter()
            .filter(|name| !system.root.has(&format!("{POINT}/{name}")));
        deeds.extend(missing.map(Action::Folder));
        let wanted = trash_time(node.site.moosefs.trash_time, dialect.trash_unit());
        let now = told(system.runner, Command::new("mfsgettrashtime").arg(&point))?;
        deeds.extend((now != wanted.to_string()).then_some(Action::TrashTime(wanted)));
    }
    let now = goal::get(system.runner, dialect, &point)?;
    let is_first = node.office == Office::Founder
        && !metadata::is_a_base(metadata::version_of(&system.root, metadata::RUNNING)?);
    // A storage class that a person has set stays.
    let raised = now.and_then(|now| decide::goal(node.site.moosefs.goal, now, &servers, is_first));
    deeds.extend(raised.map(Action::Goal));
    Ok(deeds)
}

fn can_ask(node: &Node, system: &System) -> bool {
    mounted(&system.root) == Mounted::MooseFs
        && !is_dead(node, system)
        && node.net.answers(node.site.network.vip, ask::PORT)
}

impl Part for Copies {
    fn name(&self) -> &'static str {
        "set the copies and the trash time"
    }

    fn check(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Finding> {
        if !can_ask(node, system) {
            return Ok(Finding::todo(
                "see how many copies of each chunk are possible, once MooseFS is mounted and its metadata server answers",
            ));
        }
        let todo = deeds(node, dialect, system)?
            .iter()
            .map(Action::sentence)
            .collect();
        Ok(Finding {
            todo,
            warnings: Vec::new(),
        })
    }

    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        await_server(node, system)?;
        if wants_chunkserver(system, &data_disks(system)?) {
            let look = || is_known(node, &servers(node, dialect).ok()?).then_some(());
            await_until(system.runner, KNOWN, look)?.ok_or_else(|| {
                Class::TryLater.error(format!(
                    "the metadata server does not know the chunkserver of {} yet: /var/log/syslog tells why{}; it is tried again",
                    node.place.address,
                    marked(system)
                ))
            })?;
        }
        if is_dead(node, system) {
            return Err(gone());
        }
        for deed in deeds(node, dialect, system)? {
            // If the mount has gone since, this would write to the system disk.
            if mounted(&system.root) != Mounted::MooseFs {
                return Err(gone());
            }
            apply_one(&deed, dialect, system).with_context(|| deed.sentence())?;
        }
        Ok(Vec::new())
    }
}

/// A hint about disks with the mark of a file system: 3.0 and 4 refuse them if it was another one.
fn marked(system: &System) -> String {
    let disks = data_disks(system).unwrap_or_default();
    let has_mark = |disk: &DataDisk| system.root.has(&format!("{}/.metaid", disk.point));
    let points: Vec<String> = disks
        .into_iter()
        .filter(has_mark)
        .map(|disk| disk.point)
        .collect();
    if points.is_empty() {
        return String::new();
    }
    format!(
        " (a disk of an earlier file system is refused for its .metaid, which is on {})",
        points.join(", ")
    )
}

fn gone() -> anyhow::Error {
    Class::TryLater.error(format!(
        "MooseFS is no longer mounted at {POINT}: `cias run` mounts it again"
    ))
}

fn apply_one(deed: &Action, dialect: &dyn Dialect, system: &System) -> Result<()> {
    let point = system.root.path(POINT).display().to_string();
    match deed {
        Action::Folder(name) => {
            files::make_folder(&system.root.path(&format!("{POINT}/{name}")), 0o755)
        }
        Action::Goal(copies) => goal::set(system.runner, dialect, &point, *copies),
        Action::TrashTime(seconds) => {
            let call = Command::new("mfssettrashtime").args(["-r", &seconds.to_string(), &point]);
            system.runner.run(&call.limit(LIMIT * 20)).map(drop)
        }
        Action::Await => Ok(()),
    }
}
