//! Whether this node's disks work, as the chunkserver and the kernel see them.

use anyhow::Result;
use cias_host::mounts::{self, Mount};
use cias_host::system::System;
use cias_machine::facts::disks::DiskSource;
use cias_platform::capabilities;
use cias_site::SystemFilesystem;
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::disks;
use cias_storage::moosefs::disk_faults::{self, DiskFault};

use super::{ProbedNode, failed, pending};

/// The file systems that Proxmox VE puts on the system disk.
pub(crate) const SYSTEM_MOUNT_POINTS: [&str; 2] = ["/", "/var/lib/vz"];

/// The probes that can see a disk fail share this id, so that the failure is one problem.
fn failure_id(mount_point: &str) -> String {
    format!("disk:{mount_point}")
}

/// Touches no disk, so it answers while one hangs.
pub(super) fn ask_chunkserver(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let problem = |fault: &DiskFault| {
        let id = if fault.hangs {
            format!("hangs:{}", fault.mount_point)
        } else {
            failure_id(&fault.mount_point)
        };
        failed(id, fault.describe()).with_command(fault.remedy(root))
    };
    let faults = disk_faults::query(root, node.identity.address)?;
    Ok(faults.iter().map(problem).collect())
}

pub(super) fn check_file_systems(system: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let mounts = mounts::all(root);
    let mut problems = Vec::new();
    for point in read_only_system_mounts(&mounts) {
        let message = format!(
            "{point} on its system disk takes no more writes, as after errors: a boot checks the file system; replace the disk if `dmesg` blames the hardware"
        );
        problems.push(failed(failure_id(point), message).with_command("reboot"));
    }

    for point in &disks::data_mount_points(root)? {
        let Some(mount) = mount_at(&mounts, point) else {
            continue;
        };
        if disks::errors::has_errors(root, &mount.source, mount)
            || std::fs::read_dir(root.path(point)).is_err()
        {
            let message = format!(
                "the data disk {point} has failed: its file system has had errors; the command checks it, and says what to do if it cannot repair them"
            );
            problems.push(
                failed(failure_id(point), message).with_command(disk_faults::check_command(root)),
            );
        }
    }
    Ok(problems)
}

/// The file systems of the system disk that the kernel has made read-only.
fn read_only_system_mounts(mounts: &[Mount]) -> impl Iterator<Item = &'static str> {
    let is_read_only =
        |point: &&str| mount_at(mounts, point).is_some_and(|mount| mount.is_read_only);
    SYSTEM_MOUNT_POINTS.into_iter().filter(is_read_only)
}

/// Of two mounts at the same `point`, the later one hides the other.
pub(crate) fn mount_at<'m>(mounts: &'m [Mount], point: &str) -> Option<&'m Mount> {
    mounts.iter().rfind(|mount| mount.point == point)
}

/// The ext3 driver of kernel 2.6.32 can lose what was synced. A site that names ext3 accepts that.
pub(super) fn check_system_ext3(system: &System, node: &ProbedNode) -> Option<Problem> {
    let root = &system.root;
    let is_guests_ext3 = |mount: &Mount| mount.point == "/var/lib/vz" && mount.fs_type == "ext3";
    let is_exposed = capabilities::of(root).has_separate_ext3_driver
        && node.site.install.filesystem != SystemFilesystem::Ext3
        && mounts::all(root).iter().any(is_guests_ext3);

    let message = "its system disk has ext3, on which a power cut can lose what guests on `local` \
        have synced: run `cias leave` and install it again, or set install.filesystem = \"ext3\" to \
        accept that";
    let problem = Problem::of_kind(FindingKind::Disk, "system-ext3", message);
    is_exposed.then_some(problem)
}

pub(super) fn check_mounted(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let mounts = mounts::all(&system.root);
    let mut points = disks::data_mount_points(&system.root)?;
    points.retain(|point| mount_at(&mounts, point).is_none());

    let problem = |point: &String| {
        if node.is_setting_up {
            let message = format!("the data disk {point} is not mounted yet");
            return pending(failure_id(point), message);
        }
        let message = format!(
            "the data disk {point} is not mounted: if you have replaced it, run `cias disk remove {point}`"
        );
        failed(failure_id(point), message).with_command("cias run")
    };
    Ok(points.iter().map(problem).collect())
}

/// The names of the disks in this server, without removable ones.
pub(super) fn fixed_disks(system: &System) -> Result<Vec<String>> {
    let root = &system.root;
    let source = DiskSource::of_this_server(system.runner).with_root(root);
    let mut names = root.try_list_dir("/sys/block")?;
    names.retain(|name| {
        let removable = root.read_trimmed(&format!("/sys/block/{name}/removable"));
        source.is_local_disk(name) && removable.as_deref() != Some("1")
    });
    Ok(names)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn the_last_mount_tells_whether_the_system_disk_takes_writes() {
        for (table, wanted) in [
            (
                "rootfs / rootfs ro\n/dev/a / ext3 rw,errors=remount-ro\n/dev/c /cdrom iso9660 ro",
                "",
            ),
            (
                "rootfs / rootfs rw\n/dev/a / ext3 ro,errors=remount-ro\n/dev/b /var/lib/vz ext3 rw",
                "/",
            ),
            (
                "/dev/a / ext3 rw\n/dev/b /var/lib/vz ext3 ro",
                "/var/lib/vz",
            ),
        ] {
            let tree = Tree::from_text(&format!("/proc/mounts = {}", table.replace('\n', "\n ")));
            assert_eq!(
                read_only_system_mounts(&mounts::all(&tree.root())).collect::<String>(),
                wanted,
                "{table}"
            );
        }
    }

    #[test]
    fn mapped_and_remote_volumes_are_not_watched_as_disks() {
        let tree = Tree::from_text(
            "/sys/block/sda/device/\n/sys/block/rbd0/device/\n\
             /sys/devices/host7/session1/block/sdb/device/\n\
             /sys/block/sdb -> ../devices/host7/session1/block/sdb\n\
             /sys/block/nvme0n1/nsid = 1\n/sys/block/nvme0n1/device/transport = pcie\n\
             /sys/block/nvme1n1/nsid = 1\n/sys/block/nvme1n1/device/transport = tcp\n",
        );
        let fake = cias_platform::programs::Fake::default();
        let mut names = fixed_disks(&fake.on(tree.root())).unwrap();
        names.sort();
        assert_eq!(names, ["nvme0n1", "sda"]);
    }
}
