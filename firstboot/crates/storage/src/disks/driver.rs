//! Which driver mounts a data disk. With the ext3 driver of kernel 2.6.32, a sync can return before
//! its data is safe (docs/dev/design.md). The ext4 driver mounts ext3 without changing its format.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::capabilities;
use cias_site::DataFilesystem;

use super::data_mount_points;
use crate::moosefs::mount_point::visible_mount;

/// The type as which a data disk with this `format` is mounted.
pub(crate) fn mount_type(root: &Sysroot, format: DataFilesystem) -> DataFilesystem {
    if capabilities::of(root).has_separate_ext3_driver {
        DataFilesystem::Ext4
    } else {
        format
    }
}

/// A sentence for each data disk that the faulty driver serves now.
pub fn warnings(root: &Sysroot) -> Result<Vec<String>> {
    let kernel = root.read_trimmed("/proc/sys/kernel/osrelease");
    if !kernel.is_some_and(|release| release.starts_with("2.6.")) {
        return Ok(Vec::new());
    }

    let mut warnings = Vec::new();
    for point in data_mount_points(root)? {
        if visible_mount(root, &point).is_some_and(|mount| mount.fs_type == "ext3") {
            warnings.push(format!(
                "{point} is mounted by the ext3 driver, with which a power cut can lose flushed \
                 writes: the ext4 driver takes it at the next boot, if /etc/fstab has the type \
                 ext4 and `modprobe ext4` works"
            ));
        }
    }
    Ok(warnings)
}
