//! The size and free space of this node's own file systems.

use std::time::Duration;

use anyhow::Result;
use cias_host::mounts::{self, Mount};
use cias_host::system::Sysroot;
use cias_site::Site;
use cias_status_page::readings::{DisksReading, Reading};
use cias_status_page::snapshot::{Disk, DiskState};
use nix::sys::statvfs::statvfs;

use super::Source;
use crate::services::disks;

/// The file systems that Proxmox VE puts on the system disk.
const SYSTEM_MOUNT_POINTS: [&str; 2] = ["/", "/var/lib/vz"];

pub(super) struct LocalDisks;

impl Source for LocalDisks {
    const SUBJECT: &'static str = "the disks";
    const INTERVAL: Duration = Duration::from_secs(15);

    fn collect(&mut self, root: &Sysroot, _: &Site) -> Result<()> {
        let mounts = mounts::all(root);
        let mount_at = |point: &str| mounts.iter().rfind(|mount| mount.point == point);

        let mut found = Vec::new();
        for mount in SYSTEM_MOUNT_POINTS.into_iter().filter_map(mount_at) {
            found.push(measure(root, &mount.point, Some(mount)));
        }
        for point in disks::data_mount_points(root)? {
            found.push(measure(root, &point, mount_at(&point)));
        }
        Reading::now(DisksReading(found)).publish(root)
    }
}

/// As in `df`, what is reserved for root counts as neither used nor free. A file system that cannot
/// be measured counts as missing.
fn measure(root: &Sysroot, mount_point: &str, mount: Option<&Mount>) -> Disk {
    let mut disk = Disk {
        mount_point: mount_point.to_owned(),
        state: DiskState::Missing,
        size_bytes: 0,
        free_bytes: 0,
    };

    if let Some(mount) = mount
        && let Ok(space) = statvfs(&root.path(mount_point))
    {
        let used_blocks = space.blocks().saturating_sub(space.blocks_free());
        disk.free_bytes = space.blocks_available() * space.fragment_size();
        disk.size_bytes = used_blocks * space.fragment_size() + disk.free_bytes;
        disk.state = if mount.is_read_only {
            DiskState::ReadOnly
        } else {
            DiskState::Mounted
        };
    }
    disk
}
