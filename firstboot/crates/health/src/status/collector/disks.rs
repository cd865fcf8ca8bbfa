//! The size and free space of this node's own file systems.

use anyhow::Result;
use cias_host::mounts::{self, Mount};
use cias_host::system::Sysroot;
use cias_site::Site;
use cias_state::journal;
use cias_status_page::readings::{DisksReading, Reading};
use cias_status_page::snapshot::{Disk, DiskState};
use cias_storage::disks;
use cias_storage::moosefs::disk_faults::{self, DiskFault};

use super::has_finished_setup;
use crate::probes::disks::{SYSTEM_MOUNT_POINTS, mount_at};
use crate::probes::space::SpaceUsage;

pub(super) fn collect(root: &Sysroot, _: &Site) -> Result<()> {
    // The doctor reports a chunkserver that does not answer.
    let faults = journal::read_identity(root)
        .and_then(|identity| disk_faults::query(root, identity.address))
        .unwrap_or_default();
    Reading::now(DisksReading(measure_all(root, &faults)?)).publish(root)
}

fn measure_all(root: &Sysroot, faults: &[DiskFault]) -> Result<Vec<Disk>> {
    let mounts = mounts::all(root);

    let mut found = Vec::new();
    for point in SYSTEM_MOUNT_POINTS {
        found.extend(mount_at(&mounts, point).map(|mount| measure(root, point, Some(mount))));
    }

    // A disk that the boot is about to mount would stay missing until the next reading.
    let is_booting = !has_finished_setup(root);
    for point in disks::data_mount_points(root)? {
        let mount = mount_at(&mounts, &point);
        if mount.is_some() || !is_booting {
            // A disk that is out of service counts as missing: the report has no other state for it.
            let is_in_service = faults.iter().all(|fault| fault.mount_point != point);
            let mount = mount.filter(|mount| is_in_service || mount.is_read_only);
            found.push(measure(root, &point, mount));
        }
    }
    Ok(found)
}

/// A file system that cannot be measured counts as missing.
fn measure(root: &Sysroot, mount_point: &str, mount: Option<&Mount>) -> Disk {
    let mut disk = Disk {
        mount_point: mount_point.to_owned(),
        state: DiskState::Missing,
        size_bytes: 0,
        free_bytes: 0,
    };

    if let Some(mount) = mount
        && let Ok(space) = SpaceUsage::measure(root, mount_point)
    {
        disk.free_bytes = space.free_bytes;
        disk.size_bytes = space.used_bytes + space.free_bytes;
        disk.state = if mount.is_read_only {
            DiskState::ReadOnly
        } else {
            DiskState::Mounted
        };
    }
    disk
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_status_page::readings::{NodeReading, READINGS_DIR};

    use super::*;

    #[test]
    fn a_mounted_disk_that_is_out_of_service_is_not_up() {
        let tree = Tree::from_text(
            "/data/disk1/\n/proc/mounts = /dev/sdb /data/disk1 ext3 rw 0 0\n\
             /etc/fstab = UUID=0a1b2c3d-0000-4000-8000-000000000001 /data/disk1 ext3 noauto 0 0\n",
        );
        for (point, hangs, wanted) in [
            ("/data/disk1", true, DiskState::Missing),
            ("/data/disk1", false, DiskState::Missing),
            ("/data/disk2", true, DiskState::Mounted),
        ] {
            let mount_point = point.to_owned();
            let disks = measure_all(&tree.root(), &[DiskFault { mount_point, hangs }]).unwrap();
            assert_eq!(disks[0].state, wanted, "{point} {hangs}");
        }
    }

    #[test]
    fn a_data_disk_is_missing_only_once_the_boot_has_had_its_turn() {
        let tree = Tree::from_text(&format!("{READINGS_DIR}/\n/etc/\n"));
        let root = tree.root();
        let fstab = "UUID=0a1b2c3d-0000-4000-8000-000000000001 /data/disk1 ext3 noauto 0 0\n";
        std::fs::write(root.path("/etc/fstab"), fstab).unwrap();

        assert_eq!(measure_all(&root, &[]).unwrap(), []);

        Reading::now(NodeReading::default()).publish(&root).unwrap();
        assert_eq!(
            measure_all(&root, &[]).unwrap()[0].state,
            DiskState::Missing
        );
    }
}
