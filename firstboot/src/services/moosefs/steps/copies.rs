//! The step *set the copies and the trash time*. Each node raises the number of copies once its
//! chunkserver is connected; the Master does the rest.

use std::time::Duration;

use anyhow::{Context, Result};

use super::super::data_disks::{DataDisk, data_disks};
use super::super::decide::{self, Chunkserver, trash_time};
use super::super::dialect::Dialect;
use super::super::mount_point::{POINT, is_moosefs_mounted};
use super::super::{ask, goal, metadata};
use super::daemons::wants_chunkserver;
use super::mount::{await_server, is_dead};
use super::{Node, Part};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Runner};
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::state::role::Office;
use crate::state::step::Finding;

/// The top-level directories in `MooseFS` that Proxmox VE and this program use.
const FOLDERS: [&str; 3] = ["a", "backup", "cias"];

/// How long a chunkserver may take to connect to the metadata server. It retries every second.
const KNOWN: Duration = Duration::from_secs(30);

/// How long a query of the mounted file system may take.
const LIMIT: Duration = Duration::from_secs(30);

/// How long a recursive change of all files may take.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(10);

pub(super) struct Copies;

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

/// The trash time that `mfsgettrashtime` prints as `/mnt/mfs: 3600`. Version 4 prints a notice
/// first.
fn current_trash_time(runner: &dyn Runner, mount_point: &str) -> Result<String> {
    let output = runner.run(
        &Command::new("mfsgettrashtime")
            .arg(mount_point)
            .limit(LIMIT),
    )?;
    let value = output.stdout.trim().rsplit(": ").next().unwrap_or_default();
    Ok(value.to_owned())
}

fn plan(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<Action>> {
    let mount_point = system.root.path(POINT).display().to_string();
    let servers = servers(node, dialect)?;
    let mut actions = Vec::new();
    if !is_known(node, &servers) && wants_chunkserver(system, &data_disks(system)?) {
        actions.push(Action::Await);
    }

    if node.office.is_master() {
        for name in FOLDERS {
            if !system.root.has(&format!("{POINT}/{name}")) {
                actions.push(Action::Folder(name));
            }
        }
        let wanted = trash_time(node.site.moosefs.trash_time, dialect.trash_unit());
        if current_trash_time(system.runner, &mount_point)? != wanted.to_string() {
            actions.push(Action::TrashTime(wanted));
        }
    }

    // There is no current goal if an administrator has set a custom storage class, which then
    // stays.
    let current_goal = goal::get(system.runner, dialect, &mount_point)?;
    let is_new = node.office == Office::Founder
        && !metadata::is_a_base(metadata::version_of(&system.root, metadata::RUNNING)?);
    if let Some(current) = current_goal
        && let Some(goal) = decide::goal(node.site.moosefs.goal, current, &servers, is_new)
    {
        actions.push(Action::Goal(goal));
    }
    Ok(actions)
}

fn can_ask(node: &Node, system: &System) -> bool {
    is_moosefs_mounted(&system.root)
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
                "see how many copies of each chunk are possible, once MooseFS is mounted and its \
                 metadata server answers",
            ));
        }
        let todo = plan(node, dialect, system)?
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
            wait_for_own_chunkserver(node, dialect, system)?;
        }
        if is_dead(node, system) {
            return Err(gone());
        }

        for action in plan(node, dialect, system)? {
            // If the mount has disappeared in the meantime, the action would write to the system
            // disk.
            if !is_moosefs_mounted(&system.root) {
                return Err(gone());
            }
            apply_one(&action, dialect, system).with_context(|| action.sentence())?;
        }
        Ok(Vec::new())
    }
}

fn wait_for_own_chunkserver(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<()> {
    let is_connected = || servers(node, dialect).is_ok_and(|servers| is_known(node, &servers));
    if Wait::new(system.runner, KNOWN).until(|| Ok(is_connected()))? {
        return Ok(());
    }
    Err(Class::TryLater.error(format!(
        "the metadata server does not know the chunkserver of {} yet: /var/log/syslog tells \
         why{}; it is tried again",
        node.place.address,
        marked(system)
    )))
}

/// A hint that names the disks with a `.metaid`. 3.0 and 4 refuse a disk if that ID belongs to
/// another file system.
fn marked(system: &System) -> String {
    // The hint only adds to another error, so a failure to list the disks just omits it.
    let disks = data_disks(system).unwrap_or_default();
    let has_metaid = |disk: &DataDisk| system.root.has(&format!("{}/.metaid", disk.point));
    let points: Vec<String> = disks
        .into_iter()
        .filter(has_metaid)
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

fn apply_one(action: &Action, dialect: &dyn Dialect, system: &System) -> Result<()> {
    let mount_point = system.root.path(POINT).display().to_string();
    match action {
        Action::Folder(name) => {
            files::make_folder(&system.root.path(&format!("{POINT}/{name}")), 0o755)
        }
        Action::Goal(copies) => goal::set(system.runner, dialect, &mount_point, *copies),
        Action::TrashTime(seconds) => {
            let command =
                Command::new("mfssettrashtime").args(["-r", &seconds.to_string(), &mount_point]);
            system.runner.run(&command.limit(CHANGE_TIMEOUT))?;
            Ok(())
        }
        Action::Await => Ok(()),
    }
}
