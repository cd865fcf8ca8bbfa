//! Whether this node's ZFS pools are sound, and whether each disk of a system on ZFS could boot it.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::site_of_this_server;
use cias_platform::boot_tool;
use cias_platform::zfs::{self, DEGRADED, DatasetProperties, ONLINE, PoolStatus};
use cias_site::SystemFilesystem;
use cias_status_page::promises::{Problem, PromiseState};
use cias_storage::zfs_root::esp::{self, Esp, EspState};

use super::{Outcome, ProbedNode, failed, warning};
use crate::cache::{Cache, IDLE_MAX_AGE};

pub(super) fn check_pools(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let pools = zfs::pools(&system.root)?;
    if pools.is_empty() {
        return Ok(None);
    }

    let root_dataset = zfs::root_dataset(&system.root);
    let root_pool = root_dataset.as_deref().map(zfs::pool_of);
    let mut problems = Vec::new();
    for pool in &pools {
        // One pool that cannot be asked must not hide the faults of another.
        let found = pool_problems(system, node, pool, root_pool == Some(pool));
        for problem in found.unwrap_or_else(|error| vec![unreadable(pool, &error)]) {
            problems.push(problem.with_command(format!("zpool status -v {pool}")));
        }
    }

    if let Some(dataset) = root_dataset
        && DatasetProperties::read(system, &dataset)?.ignores_syncs
    {
        let message = format!(
            "{dataset} has sync=disabled: a power cut can undo this node's votes, and changes to the metadata of MooseFS"
        );
        let command = format!("zfs set sync=standard {dataset}");
        problems.push(warning("zfs-sync", message).with_command(command));
    }
    Ok(Some(problems))
}

fn unreadable(pool: &str, error: &anyhow::Error) -> Problem {
    let message = format!("the state of the ZFS pool {pool} is unknown: {error:#}");
    Problem::new(PromiseState::Unknown, format!("zfs-pool:{pool}"), message)
}

fn pool_problems(
    system: &System,
    node: &ProbedNode,
    pool: &str,
    holds_system: bool,
) -> Result<Vec<Problem>> {
    let id = format!("zfs-pool:{pool}");
    let state = zfs::pool_state(&system.root, pool)?;
    match state.as_str() {
        ONLINE | DEGRADED => {}
        // The pool is being imported or exported.
        "TRANSITIONING" => return Ok(Vec::new()),
        _ => {
            let message = format!(
                "the ZFS pool {pool} has stopped: its state is {state}; reconnect its disks, and run `zpool clear {pool}`"
            );
            return Ok(vec![failed(id, message)]);
        }
    }

    let status = PoolStatus::read(system, pool)?;
    let mut problems = Vec::from_iter(error_problem(pool, &status));
    if state == DEGRADED {
        let remedy = if status.is_resilvering {
            "ZFS is copying data to a disk, so wait for that"
        } else if holds_system {
            "give a new disk the partitions of the remaining system disk, and then use `zpool replace` and `proxmox-boot-tool`"
        } else {
            "replace the failed disk with `zpool replace`"
        };
        let message = format!(
            "the ZFS pool {pool} is degraded: it may not survive the loss of another disk; {remedy}"
        );
        problems.push(warning(id, message));
    }

    if holds_system && !status.has_mirror() && wants_mirror(system, node)? {
        let message = format!(
            "the ZFS pool {pool} is not a mirror: the site asks for one, so give it a second disk with `zpool attach`"
        );
        problems.push(warning("zfs-mirror", message));
    }
    Ok(problems)
}

/// Finding this server's entry asks each NIC for its address, so the answer is kept.
fn wants_mirror(system: &System, node: &ProbedNode) -> Result<bool> {
    static WANTED: Cache<SystemFilesystem> = Cache::new();
    let subject = format!(
        "{:?}",
        (node.site.install.filesystem, &node.site.nodes.machine)
    );
    let ask = || Ok(site_of_this_server(system, &node.site)?.install.filesystem);
    let wanted = WANTED.get(&system.root, &subject, IDLE_MAX_AGE, ask)?;
    Ok(wanted.is_mirror())
}

fn error_problem(pool: &str, status: &PoolStatus) -> Option<Problem> {
    let id = format!("zfs-errors:{pool}");
    if status.has_lost_data {
        let message = format!(
            "the ZFS pool {pool} has lost data: restore or delete what the command lists, and run `zpool scrub {pool}`"
        );
        return Some(failed(id, message));
    }

    let mut counts = Vec::new();
    for device in status.devices.iter().filter(|it| it.errors != [0; 3]) {
        let [read, write, checksum] = device.errors;
        counts.push(format!(
            "{read} read, {write} write and {checksum} checksum errors on {}",
            device.name
        ));
    }
    if counts.is_empty() {
        return None;
    }
    let message = format!(
        "the ZFS pool {pool} has had errors: {}; no data is lost. Check the disk and its cable, and then replace it or run `zpool clear {pool}`",
        counts.join("; ")
    );
    Some(warning(id, message))
}

pub(super) fn check_esps(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    let Some(dataset) = zfs::root_dataset(root) else {
        return Ok(None);
    };
    let mut esps = esp::inspect_all(root)?;
    // The loss of a disk is the pool's problem, and one alert is enough.
    if zfs::is_root_degraded(root)? {
        esps.retain(|esp| esp.state != EspState::Missing);
    }
    let mut problems: Vec<Problem> = esps.iter().filter_map(esp_problem).collect();

    let disks_with_esp: Vec<String> = esps
        .iter()
        .filter_map(|esp| disk_of(root, &esp.partition(root)?))
        .collect();
    let status = PoolStatus::read(system, zfs::pool_of(&dataset))?;
    // A new disk gets its ESP after its data.
    if status.is_resilvering {
        return Ok(Some(problems));
    }
    for device in status.devices {
        if device.state == ONLINE
            && !device.is_auxiliary
            && let Some(disk) = disk_of(root, &device.name)
            && !disks_with_esp.contains(&disk)
        {
            let cause = format!(
                "/dev/{disk} has no ESP that gets the kernels; make one of its second partition with `proxmox-boot-tool format` and `init`"
            );
            problems.push(cannot_boot(&disk, &cause));
        }
    }
    Ok(Some(problems))
}

fn esp_problem(Esp { uuid, state }: &Esp) -> Option<Problem> {
    let (fault, command) = match state {
        EspState::InStep => return None,
        EspState::Missing => (
            "is gone; if you have replaced its disk, the command forgets it".to_owned(),
            boot_tool::CLEAN_COMMAND,
        ),
        EspState::Unreadable(why) => (format!("cannot be checked ({why})"), "dmesg"),
        EspState::Lacks(file) => (
            format!("lacks the current {file}"),
            boot_tool::REFRESH_COMMAND,
        ),
        EspState::Unmarked(_) => (
            "lacks the marker by which the install media find the system".to_owned(),
            "cias run",
        ),
    };
    Some(cannot_boot(uuid, &format!("the ESP {uuid} {fault}")).with_command(command))
}

fn cannot_boot(subject: &str, cause: &str) -> Problem {
    let message = format!("not every system disk can boot this node: {cause}");
    warning(format!("esp:{subject}"), message)
}

/// The disk that is `device`, or has a partition of that name.
fn disk_of(root: &Sysroot, device: &str) -> Option<String> {
    let mut disks = root.list_dir("/sys/block").into_iter();
    disks.find(|disk| disk == device || root.exists(&format!("/sys/block/{disk}/{device}")))
}
