//! Whether files on the mount can be opened with `O_DIRECT`, as Proxmox VE opens every disk that
//! names no `cache=`.
//!
//! The `OpenVZ` kernel of Proxmox VE 3.2 allows that only on a mount with the option
//! `direct_enable`. Current kernels always allow it, and refuse a mount with that option
//! (docs/dev/facts.md 18).

use anyhow::Result;
use cias_host::system::Sysroot;

use super::detect;
use super::dialect::Dialect;
use super::mount_point::{MFS_MOUNT_POINT, visible_mount};

const DIRECT_IO_OPTION: &str = "direct_enable";

/// Only an `OpenVZ` kernel has either of these.
const OPENVZ_FILES: [&str; 2] = ["/proc/vz", "/proc/user_beancounters"];

fn is_openvz(root: &Sysroot) -> bool {
    OPENVZ_FILES.iter().any(|path| root.exists(path))
}

/// The mount option that allows `O_DIRECT`, if this kernel needs it and this `mfsmount` can pass it
/// on.
pub(crate) fn mount_option(root: &Sysroot, dialect: &Dialect) -> Option<&'static str> {
    (is_openvz(root) && dialect.passes_direct_enable).then_some(DIRECT_IO_OPTION)
}

/// Whether `O_DIRECT` works on this node's mount, or on the next one if nothing is mounted. Does
/// not touch the mount, which may hang.
pub fn is_supported(root: &Sysroot) -> Result<bool> {
    if !is_openvz(root) {
        return Ok(true);
    }

    if let Some(mount) = visible_mount(root, MFS_MOUNT_POINT) {
        return Ok(mount
            .options
            .iter()
            .any(|option| option == DIRECT_IO_OPTION));
    }
    Ok(detect::installed_dialect(root)?.is_some_and(|dialect| dialect.passes_direct_enable))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;

    use super::super::dialect::{V3_0, V4};
    use super::*;
    use crate::testing;

    #[test]
    fn openvz_needs_the_option_and_other_kernels_do_not() {
        let plain =
            "mfs#cias-pve-master:9421 /mnt/mfs fuse rw,user_id=0,group_id=0,allow_other 0 0";
        let direct = plain.replace("allow_other", "allow_other,direct_enable");
        let shipped = testing::dpkg_status(&V4, "4.57.5-1+cias1");
        let own = testing::dpkg_status(&V3_0, "3.0.117-1");

        for (kernel, packages, mount, wanted) in [
            ("/proc/sys/", &own, plain, true),
            ("/proc/vz/", &own, plain, false),
            ("/proc/vz/", &own, "", false),
            ("/proc/vz/", &shipped, &direct, true),
            ("/proc/vz/", &shipped, "", true),
            // Somebody has mounted it by hand.
            ("/proc/vz/", &shipped, plain, false),
        ] {
            let tree = Tree::from_text(&format!("{kernel}\n"));
            put(&tree.root().path("/var/lib/dpkg/status"), packages);
            put(&tree.root().path("/proc/mounts"), mount);

            assert_eq!(
                is_supported(&tree.root()).unwrap(),
                wanted,
                "{kernel} {mount} {packages}"
            );
        }
    }
}
