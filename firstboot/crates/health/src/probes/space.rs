//! Whether this node's file systems and pools, and `MooseFS`, have free space.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::mounts;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::disks::format_gigabytes;
use cias_platform::storage_status::StorageUsage;
use cias_platform::zfs::{self, DatasetProperties};
use cias_status_page::promises::{Problem, PromiseState};
use cias_storage::disks;
use cias_storage::moosefs::chunks::{ChunkserverUsage, MetadataClient};
use cias_storage::moosefs::full;
use nix::sys::statvfs::statvfs;

use super::disks::mount_at;
use super::{CachedMetadataClient, Check, Outcome, ProbedNode, failed, warning};

/// The file systems that Proxmox VE puts on the system disk, and what fails when each is full.
const FILE_SYSTEMS: [(&str, &str); 2] = [
    (
        "/",
        "its /etc/pve takes no writes, Proxmox's HA manager resets it if it has HA guests, \
         its metalogger ends, and it cannot be the Master",
    ),
    (
        "/var/lib/vz",
        "guests with local disks stop, and no guest can be restored or migrated to it",
    ),
];

/// A file system is reported once more than this share of it is used, in percent.
const WARNING_PERCENT: u64 = 90;

/// With fewer free bytes than this, nothing that writes there can be repaired.
const EXHAUSTED_BYTES: u64 = 16 << 20;

/// The monitor keeps the deadline. A dmsetup that waits for a disk cannot be killed.
const DMSETUP_TIMEOUT: Duration = Duration::from_hours(24);

const MOOSEFS_REMEDY: &str =
    "add a disk or a node, or delete files in /mnt/mfs and empty the trash";

fn percent(used: u64, free: u64) -> u64 {
    (used * 100).div_ceil((used + free).max(1))
}

/// The use of a file system. As in `df`, what is reserved for root counts as neither used nor free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceUsage {
    pub(crate) used_bytes: u64,
    pub(crate) free_bytes: u64,
    used_inodes: u64,
    free_inodes: u64,
}

impl SpaceUsage {
    pub(crate) fn measure(root: &Sysroot, point: &str) -> Result<Self> {
        let stat = statvfs(&root.path(point)).with_context(|| format!("measuring {point}"))?;
        Ok(Self {
            used_bytes: stat.blocks().saturating_sub(stat.blocks_free()) * stat.fragment_size(),
            free_bytes: stat.blocks_available() * stat.fragment_size(),
            used_inodes: stat.files().saturating_sub(stat.files_free()),
            free_inodes: stat.files_free(),
        })
    }

    /// The state and the wording of the problem, if space is short.
    fn shortage(self) -> Option<(PromiseState, String)> {
        let bytes = percent(self.used_bytes, self.free_bytes);
        let inodes = percent(self.used_inodes, self.free_inodes);
        let (is_exhausted, shortage) = if bytes > WARNING_PERCENT {
            let free = format_gigabytes(self.free_bytes);
            let shortage = format!("is {bytes} % full, with {free} free");
            (self.free_bytes < EXHAUSTED_BYTES, shortage)
        } else if inodes > WARNING_PERCENT {
            let shortage = format!("has used {inodes} % of its inodes");
            (self.free_inodes == 0, shortage)
        } else {
            return None;
        };

        let state = if is_exhausted {
            PromiseState::Failed
        } else {
            PromiseState::Warning
        };
        Some((state, shortage))
    }
}

/// The state and the wording of the problem, if a pool or a storage is short of space.
pub(super) fn storage_shortage(usage: StorageUsage) -> Option<(PromiseState, String)> {
    let space = SpaceUsage {
        used_bytes: usage.used_bytes,
        free_bytes: usage.free_bytes,
        used_inodes: 0,
        free_inodes: 0,
    };
    space.shortage()
}

pub(super) fn check_file_systems(system: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let mounts = mounts::all(&system.root);
    let mut problems = Vec::new();
    for (point, effect) in FILE_SYSTEMS {
        if mount_at(&mounts, point).is_none() {
            continue;
        }

        let space = SpaceUsage::measure(&system.root, point)?;
        if let Some((state, shortage)) = space.shortage() {
            let message = format!(
                "{point} on its system disk {shortage}: when it is full, {effect}. \
                 The command lists the largest directories"
            );
            problems.push(
                Problem::new(state, format!("space:{point}"), message)
                    .with_command(format!("du -xm {point} | sort -n | tail -20")),
            );
        }
    }

    // Another probe reports a data disk that is not mounted or cannot be read.
    for point in disks::data_mount_points(&system.root)? {
        if mount_at(&mounts, &point).is_some()
            && let Ok(space) = SpaceUsage::measure(&system.root, &point)
            && let Some((_, shortage)) = space.shortage()
        {
            let message = format!(
                "the data disk {point} {shortage}: when it is full, guests' writes wait; {MOOSEFS_REMEDY}"
            );
            problems.push(warning(format!("data-space:{point}"), message));
        }
    }
    Ok(problems)
}

/// Measures each pool's top dataset. `zpool list` would count reservations and parity as free.
pub(super) fn check_zfs_pools(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let pools = zfs::pools(&system.root)?;
    let mut problems = Vec::new();
    for pool in &pools {
        // Another probe reports a pool that has stopped, and `zfs` might wait for it.
        let state = zfs::pool_state(&system.root, pool)?;
        if state != zfs::ONLINE && state != zfs::DEGRADED {
            continue;
        }

        let found = DatasetProperties::read(system, pool)?;
        let usage = StorageUsage {
            used_bytes: found.used_bytes,
            free_bytes: found.free_bytes,
        };
        if let Some((state, shortage)) = storage_shortage(usage) {
            let message = format!(
                "the ZFS pool {pool} {shortage}: when it is full, guests with disks on it stop. \
                 The command shows what volumes and snapshots take"
            );
            problems.push(
                Problem::new(state, format!("zfs-space:{pool}"), message)
                    .with_command(format!("zfs list -r -o space {pool}")),
            );
        }
    }
    Ok((!pools.is_empty()).then_some(problems))
}

/// Asks the kernel. `lvs` would read every disk, and take LVM's lock.
pub(super) fn check_thin_pools(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let devices = system.root.try_list_dir("/dev/mapper")?;
    if !devices.iter().any(|name| name.ends_with("_tdata")) {
        return Ok(None);
    }
    let status = Command::new("dmsetup").args(["status", "--target", "thin-pool", "--noflush"]);
    let output = system.runner.run(&status.timeout(DMSETUP_TIMEOUT))?;
    Ok(Some(
        output
            .stdout
            .lines()
            .filter_map(thin_pool_problem)
            .collect(),
    ))
}

/// A line is `NAME: START LENGTH thin-pool TRANSACTION USED/METADATA USED/DATA ROOT MODE ...`.
fn thin_pool_problem(line: &str) -> Option<Problem> {
    let (name, status) = line.split_once(": ")?;
    let name = name.trim_end_matches("-tpool");
    let id = format!("thin-pool:{name}");
    let share = |word: &str| {
        let (used, all) = word.split_once('/')?;
        let used = used.parse().ok()?;
        Some(percent(used, all.parse::<u64>().ok()?.saturating_sub(used)))
    };

    let takes_writes = status.split(' ').any(|word| word == "rw");
    let fullest = status.split(' ').filter_map(share).max();
    let problem = match fullest.filter(|_| takes_writes) {
        Some(..=WARNING_PERCENT) => return None,
        Some(used) => warning(
            id,
            format!(
                "the thin pool {name} is {used} % full: when its data or metadata are full, guests with local disks stop"
            ),
        ),
        None => failed(
            id,
            format!("the thin pool {name} takes no more writes: it is full, or has failed"),
        ),
    };
    Some(problem.with_command("lvs"))
}

#[derive(Default)]
pub(super) struct MooseFsSpace(CachedMetadataClient);

impl Check for MooseFsSpace {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let usage = self.0.query(&system.root, node, MetadataClient::usage)?;
        Ok(usage.map(|usage| Vec::from_iter(moosefs_problem(usage, node.site.moosefs.goal))))
    }
}

fn moosefs_problem(mut servers: Vec<ChunkserverUsage>, goal: u8) -> Option<Problem> {
    servers.retain(|server| server.is_connected && server.size > 0);
    if let Some(ChunkserverUsage { address, .. }) = servers.iter().find(|it| full::is_full(it)) {
        let message =
            format!("MooseFS is full on {address}, so guests' writes may wait: {MOOSEFS_REMEDY}");
        return Some(failed("moosefs", message));
    }

    let size = full::usable_bytes(servers.iter().map(|server| server.size), goal);
    let free = full::usable_bytes(servers.iter().map(|server| server.free), goal);
    let used = percent(size.saturating_sub(free), free);
    if used > WARNING_PERCENT {
        let free = format_gigabytes(free);
        let message =
            format!("MooseFS is {used} % full, with space for {free} of data: {MOOSEFS_REMEDY}");
        return Some(warning("moosefs", message));
    }

    // With no more nodes than copies, each node has all data already.
    if servers.len() <= goal.into() {
        return None;
    }
    // The largest chunkserver is the hardest to do without.
    let data = servers.iter().map(|server| server.stored).sum::<u64>() / u64::from(goal.max(1));
    let capacity = |server: &ChunkserverUsage| server.stored + server.free;
    servers.sort_by_key(capacity);
    let address = servers.pop()?.address;
    if data <= full::usable_bytes(servers.iter().map(capacity), goal) {
        return None;
    }
    let message = format!(
        "the data would not fit into MooseFS after the loss of {address}: {MOOSEFS_REMEDY}"
    );
    Some(warning("moosefs-reserve", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moosefs_warns_before_it_is_full_and_before_a_node_is_indispensable() {
        for (used_gib, wanted) in [
            (&[66, 66, 66][..], "ok"),
            (&[67, 67, 67], "warning moosefs-reserve"),
            (&[90, 90], "ok"),
            (&[91], "warning moosefs"),
            (&[100, 10, 10], "failed moosefs"),
        ] {
            let server = |used: &u64| ChunkserverUsage {
                address: [10, 0, 0, 1].into(),
                is_connected: true,
                stored: used << 30,
                size: 100 << 30,
                free: (100 - used) << 30,
            };
            let problem = moosefs_problem(used_gib.iter().map(server).collect(), 2);
            let found = problem.map(|it| format!("{} {}", it.state.as_str(), it.id));
            assert_eq!(found.as_deref().unwrap_or("ok"), wanted, "{used_gib:?}");
        }
    }

    #[test]
    fn space_on_one_large_node_hides_no_shortage() {
        for (used_and_size_gib, wanted) in [
            (&[(95, 100), (95, 4000)][..], "moosefs"),
            (&[(10, 100), (200, 4000), (200, 4000)], "moosefs-reserve"),
        ] {
            let server = |(used, size): &(u64, u64)| ChunkserverUsage {
                address: [10, 0, 0, 1].into(),
                is_connected: true,
                stored: used << 30,
                size: size << 30,
                free: (size - used) << 30,
            };
            let problem = moosefs_problem(used_and_size_gib.iter().map(server).collect(), 2);
            assert_eq!(problem.unwrap().id, wanted);
        }
    }

    #[test]
    fn a_thin_pool_needs_space_for_data_and_metadata() {
        for (status, wanted) in [
            ("1 9/100 900/1000 - rw discard_passdown", "ok"),
            ("1 9/100 901/1000 - rw discard_passdown", "warning"),
            ("1 95/100 1/1000 - rw discard_passdown", "warning"),
            ("1 9/100 1000/1000 - out_of_data_space", "failed"),
            ("Fail", "failed"),
        ] {
            let problem = thin_pool_problem(&format!("pve-data-tpool: 0 8192 thin-pool {status}"));
            assert_eq!(
                problem.map_or("ok", |it| it.state.as_str()),
                wanted,
                "{status}"
            );
        }
    }

    #[test]
    fn more_than_90_percent_of_the_bytes_or_of_the_inodes_is_a_finding() {
        const GIB: u64 = 1 << 30;
        for (used_bytes, free_bytes, used_inodes, free_inodes, wanted) in [
            (90 * GIB, 10 * GIB, 90, 10, None),
            (
                90 * GIB + 1,
                10 * GIB,
                0,
                100,
                Some((PromiseState::Warning, "is 91 % full")),
            ),
            (
                100 * GIB,
                0,
                0,
                100,
                Some((PromiseState::Failed, "is 100 % full")),
            ),
            (
                GIB,
                GIB,
                95,
                5,
                Some((PromiseState::Warning, "has used 95 % of its inodes")),
            ),
            (
                GIB,
                GIB,
                100,
                0,
                Some((PromiseState::Failed, "has used 100 %")),
            ),
            // Some file systems do not count inodes.
            (GIB, GIB, 0, 0, None),
        ] {
            let space = SpaceUsage {
                used_bytes,
                free_bytes,
                used_inodes,
                free_inodes,
            };
            let (state, text) = space.shortage().unzip();
            assert_eq!(state, wanted.map(|(state, _)| state), "{space:?}");
            assert!(
                text.unwrap_or_default()
                    .starts_with(wanted.map_or("", |(_, text)| text)),
                "{space:?}"
            );
        }
    }
}
