//! Keeps `MooseFS` off a reinstalled server's data disks until its site is recovered.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::pmxcfs;
use cias_site::Site;

use super::settings::{self, RecoveryRecord};
use super::{chunks, store};
use crate::disks::data_mount_points;
use crate::moosefs::data_disks::{DataDisk, DiskAccess};
use crate::moosefs::{creation, history};

/// Exists while a recovery keeps this node's `MooseFS` stopped.
pub const STORAGE_HELD_MARKER: &str = "/var/lib/cias/recovery-holds-storage";

/// Exists until a recovery has brought the guests' configurations back. A bundle without them would
/// count as the newest, so none is written meanwhile.
pub const RECOVERING_MARKER: &str = "/var/lib/cias/recovering";

/// Exists from a recovery until `cias recover --accept`, for disks that are added in between.
pub const KEEPS_CHUNKS_MARKER: &str = "/var/lib/cias/recovery-keeps-chunks";

/// Fails while `MooseFS` must not start.
pub(crate) fn check(
    root: &Sysroot,
    site: &Site,
    disks: &[DataDisk],
    is_server_up: impl Fn() -> bool,
) -> Result<()> {
    let usable = disks.iter().filter(|disk| disk.is_usable());
    let points: Vec<String> = usable.map(|disk| disk.mount_point.clone()).collect();
    match find_reason(root, site, &points, is_server_up)? {
        Some(reason) => Err(ErrorClass::TryLater.error(reason)),
        None => Ok(()),
    }
}

/// Explains a missing mount or metadata server, if this node is known to wait for a recovery.
pub fn explanation(root: &Sysroot, site: &Site) -> Option<String> {
    let points = data_mount_points(root).ok()?;
    find_reason(root, site, &points, || false).ok()?
}

fn find_reason(
    root: &Sysroot,
    site: &Site,
    mount_points: &[String],
    is_server_up: impl Fn() -> bool,
) -> Result<Option<String>> {
    let founder = site.describe_founder();
    if root.try_exists(STORAGE_HELD_MARKER)? {
        return Ok(Some(format!(
            "the site is being recovered: if that was cut short, `cias recover` on {founder} goes on"
        )));
    }
    if history::newest_base_file(root).is_some() {
        return Ok(None);
    }

    for point in mount_points {
        let clusters = store::clusters_on(root, point)?;
        if clusters.is_empty() || !creation::has_chunks(root, point)? {
            continue;
        }

        let mut known = RecoveryRecord::read(root)?.ancestors;
        known.extend(settings::own_cluster_id(root)?);
        if clusters.iter().any(|id| known.contains(id)) {
            continue;
        }
        // A founder writes the record before it starts a new file system.
        let was_restored_by_hand = is_server_up() && settings::own_cluster_id(root)?.is_none();
        if !was_restored_by_hand {
            return Ok(Some(format!(
                "{point} has the data and a recovery bundle of an earlier cluster, and is left \
                 untouched: if that cluster is lost, install all its servers, then run \
                 `cias recover` on {founder} (or format the disk, if nothing on it is wanted)"
            )));
        }
    }
    Ok(None)
}

/// The mount points that have come too late for a recovery, and whose chunks must be
/// [kept](chunks::keep) before a chunkserver gets them.
pub(crate) fn late_disks(root: &Sysroot, disks: &[DataDisk]) -> Result<Vec<String>> {
    let is_new_node = history::newest_base_file(root).is_none() && pmxcfs::is_mounted(root);
    let keeps_chunks = root.try_exists(KEEPS_CHUNKS_MARKER)?
        || (is_new_node && RecoveryRecord::read(root)?.keeps_chunks());

    let mut points = Vec::new();
    for disk in disks
        .iter()
        .filter(|disk| disk.access == DiskAccess::ReadWrite)
    {
        if keeps_chunks && !chunks::are_kept(root, &disk.mount_point)? {
            points.push(disk.mount_point.clone());
        }
    }
    Ok(points)
}
