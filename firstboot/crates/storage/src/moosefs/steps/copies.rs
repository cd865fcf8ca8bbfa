//! The step *set the copies and the trash time*. Each node raises the number of copies once its
//! chunkserver is connected; the Master does the rest.

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::pmxcfs;
use cias_platform::storage::DISKLESS_MARKER;
use cias_state::role::MasterRole;
use cias_state::step::StepFinding;

use super::super::data_disks::{DataDisk, mounted_data_disks};
use super::super::decide::{self, Chunkserver, round_trash_time};
use super::super::dialect::Dialect;
use super::super::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use super::super::{goal, metadata, trash_time};
use super::daemons::wants_chunkserver;
use super::mount::{is_mount_dead, succeeds_within, wait_for_metadata_server};
use super::{MooseFsNode, MooseFsStep, first_disk};
use crate::moosefs::password::CLIENTS_DIRECTORY;

/// The top-level directories in `MooseFS` that Proxmox VE and this program use.
const TOP_DIRECTORIES: [&str; 3] = ["a", "backup", "cias"];

/// How often to ask whether this node's chunkserver has connected, which it tries every second.
/// That takes 30 s if the metadata server answers at once.
const CONNECT_ATTEMPTS: u32 = 61;

pub(super) const SET_COPIES: MooseFsStep = MooseFsStep {
    name: "set the copies and the trash time",
    check,
    apply,
};

enum Action {
    CreateDirectory(&'static str),
    MarkDiskless,
    UseFirstDisk,
    SetGoal(u8),
    SetTrashTime {
        old: u32,
        new: u32,
    },
    /// Wait until the metadata server knows this node's chunkserver.
    WaitForChunkserver,
}

impl Action {
    fn describe(&self) -> String {
        match self {
            Self::CreateDirectory(name) => format!("make {MFS_MOUNT_POINT}/{name}"),
            Self::MarkDiskless => "record that no node has a data disk yet".to_owned(),
            Self::UseFirstDisk => first_disk::USE_FIRST_DISK.to_owned(),
            Self::SetGoal(1) => "have 1 copy of each chunk".to_owned(),
            Self::SetGoal(goal) => format!("have {goal} copies of each chunk"),
            Self::SetTrashTime { new, .. } => format!("keep deleted files for {new} s"),
            Self::WaitForChunkserver => {
                "wait until the metadata server knows this node's chunkserver".to_owned()
            }
        }
    }
}

fn list_chunkservers(node: &MooseFsNode, dialect: &Dialect) -> Result<Vec<Chunkserver>> {
    node.probe.chunkservers(dialect, node.site.network.vip)
}

fn is_own_chunkserver_connected(node: &MooseFsNode, servers: &[Chunkserver]) -> bool {
    servers
        .iter()
        .any(|server| server.address == node.identity.address && server.is_connected)
}

fn plan(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<Vec<Action>> {
    let mount_point = system.root.path(MFS_MOUNT_POINT).display().to_string();
    let servers = list_chunkservers(node, dialect)?;
    let mut actions = Vec::new();
    if !is_own_chunkserver_connected(node, &servers)
        && wants_chunkserver(system, &mounted_data_disks(system)?)
    {
        actions.push(Action::WaitForChunkserver);
    }

    if node.role.is_master() {
        let has_clients = !node.site.moosefs.clients.is_empty();
        let for_clients = has_clients.then_some(CLIENTS_DIRECTORY);
        for name in TOP_DIRECTORIES.into_iter().chain(for_clients) {
            if !system.root.exists(&format!("{MFS_MOUNT_POINT}/{name}")) {
                actions.push(Action::CreateDirectory(name));
            }
        }
        let old = trash_time::get(system.runner, &mount_point)?;
        let new = round_trash_time(node.site.moosefs.trash_time, dialect.trash_unit);
        if old != new {
            actions.push(Action::SetTrashTime { old, new });
        }
    }

    if first_disk::is_missing(node, dialect, system)? {
        actions.push(Action::MarkDiskless);
    } else if first_disk::has_arrived(node, dialect, system)? {
        actions.push(Action::UseFirstDisk);
    }

    // There is no current goal if an administrator has set a custom storage class, which then
    // stays.
    let current_goal = goal::get(system.runner, dialect, &mount_point)?;
    let is_new = node.role == MasterRole::Founder
        && !metadata::is_restorable(metadata::file_version(
            &system.root,
            metadata::RUNNING_FILE,
        )?);
    if let Some(current) = current_goal
        && let Some(goal) = decide::goal_to_set(node.site.moosefs.goal, current, &servers, is_new)
    {
        actions.push(Action::SetGoal(goal));
    }
    Ok(actions)
}

fn can_query(node: &MooseFsNode, system: &System) -> bool {
    is_moosefs_mounted(&system.root) && !is_mount_dead(node, system) && node.is_server_up()
}

fn check(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<StepFinding> {
    if !can_query(node, system) {
        return Ok(StepFinding::todo(
            "see how many copies of each chunk are possible, once MooseFS is mounted and its \
             metadata server answers",
        ));
    }
    let actions = plan(node, dialect, system)?;
    Ok(StepFinding {
        todo: actions.iter().map(Action::describe).collect(),
        warnings: Vec::new(),
    })
}

fn apply(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<Vec<String>> {
    wait_for_metadata_server(node, system)?;
    if wants_chunkserver(system, &mounted_data_disks(system)?) {
        wait_for_own_chunkserver(node, dialect, system)?;
    }
    if is_mount_dead(node, system) {
        return Err(mount_lost_error());
    }

    for action in plan(node, dialect, system)? {
        // If the mount has disappeared in the meantime, the action would write to the system
        // disk.
        if !is_moosefs_mounted(&system.root) {
            return Err(mount_lost_error());
        }
        apply_action(&action, dialect, system).with_context(|| action.describe())?;
    }
    Ok(Vec::new())
}

fn wait_for_own_chunkserver(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<()> {
    let is_connected = || {
        list_chunkservers(node, dialect)
            .is_ok_and(|servers| is_own_chunkserver_connected(node, &servers))
    };
    if succeeds_within(system.runner, CONNECT_ATTEMPTS, is_connected)? {
        return Ok(());
    }
    Err(ErrorClass::TryLater.error(format!(
        "the metadata server does not know the chunkserver of {} yet: {} shows why{}; it is tried again",
        node.identity.address,
        cias_platform::init::program_log_advice(&system.root, "mfschunkserver"),
        metaid_hint(system)
    )))
}

/// A hint that names the disks with a `.metaid`. 3.0 and 4 refuse a disk if that ID belongs to
/// another file system.
fn metaid_hint(system: &System) -> String {
    // The hint only adds to another error, so a failure to list the disks just omits it.
    let disks = mounted_data_disks(system).unwrap_or_default();
    let has_metaid = |disk: &DataDisk| system.root.exists(&format!("{}/.metaid", disk.mount_point));
    let points: Vec<String> = disks
        .into_iter()
        .filter(has_metaid)
        .map(|disk| disk.mount_point)
        .collect();
    if points.is_empty() {
        return String::new();
    }
    format!(
        " (a disk of an earlier file system is refused for its .metaid, which is on {})",
        points.join(", ")
    )
}

fn mount_lost_error() -> anyhow::Error {
    ErrorClass::TryLater.error(format!(
        "MooseFS is no longer mounted at {MFS_MOUNT_POINT}: `cias run` mounts it again"
    ))
}

fn apply_action(action: &Action, dialect: &Dialect, system: &System) -> Result<()> {
    let mount_point = system.root.path(MFS_MOUNT_POINT).display().to_string();
    match action {
        Action::CreateDirectory(name) => files::create_dir(
            &system.root.path(&format!("{MFS_MOUNT_POINT}/{name}")),
            0o755,
        ),
        Action::MarkDiskless => pmxcfs::write_shared(&system.root.path(DISKLESS_MARKER), ""),
        Action::UseFirstDisk => files::remove(&system.root.path(DISKLESS_MARKER)),
        Action::SetGoal(copies) => goal::set(system.runner, dialect, &mount_point, *copies),
        Action::SetTrashTime { old, new } => {
            trash_time::replace(system.runner, &mount_point, *old, *new)
        }
        Action::WaitForChunkserver => Ok(()),
    }
}
