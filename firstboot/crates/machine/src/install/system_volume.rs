//! Makes space for the system volume, and creates it. The first boot formats it like any data disk.
//!
//! The volume is not thin and has its own file system, so chunks take no space from anything else.

use anyhow::{Context, Result};
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_platform::installer::Installer;
use cias_site::Site;

use super::preinstall::clear;
use super::preinstall::preconditions::PROXMOX_VOLUME_GROUP;
use crate::facts::disks::{SYSTEM_VOLUME_NAME, SYSTEM_VOLUME_PATH};

/// What stays free in the volume group without `install.minfree`, for vzdump's snapshots.
const DEFAULT_FREE_GIB: u32 = 4;

/// LVM's metadata and the rounding to extents come out of the free space.
const ROUNDING_GIB: u32 = 1;

/// The least that Proxmox's own volume `data` keeps, unless `install.maxvz` is lower.
const MIN_LOCAL_STORAGE_GIB: u32 = 8;

/// Proxmox's default of `maxroot`, on both platforms.
const DEFAULT_MAX_ROOT_GIB: u32 = 96;

/// The site's sizes that decide whether its system volume fits on a disk, all in GiB.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SystemVolumeLayout {
    pub(crate) volume: u32,
    /// How much of the disk the installer may use.
    pub(crate) disk_limit: Option<u32>,
    swap: Option<u32>,
    max_root: u32,
    local_storage: u32,
    free: u32,
}

impl SystemVolumeLayout {
    /// `None` for a site without a system volume.
    pub(crate) fn of(site: &Site) -> Option<Self> {
        let size_gib = |name| site.install.size_gib(name);
        let nonzero_size = |name| size_gib(name).filter(|gib| *gib > 0);
        Some(Self {
            volume: site.disks.system_volume_gib?,
            disk_limit: nonzero_size("hdsize"),
            swap: size_gib("swapsize"),
            max_root: nonzero_size("maxroot").unwrap_or(DEFAULT_MAX_ROOT_GIB),
            local_storage: size_gib("maxvz")
                .unwrap_or(u32::MAX)
                .min(MIN_LOCAL_STORAGE_GIB),
            free: size_gib("minfree").unwrap_or(DEFAULT_FREE_GIB) + ROUNDING_GIB,
        })
    }

    /// If the volume does not fit on a disk of `disk_size` bytes, returns how many GiB would. Proxmox's
    /// installer would silently ignore a `minfree` that is too large.
    pub(crate) fn exceeded_limit(&self, installer: &Installer, disk_size: u64) -> Option<u64> {
        let bytes = |gib: u32| u64::from(gib) << 30;
        let used = self.disk_limit.map_or(disk_size, bytes).min(disk_size);
        let space = installer.space_beside_system(used, self.swap.map(bytes), bytes(self.max_root));
        let limit = space.saturating_sub(bytes(self.local_storage + self.free)) >> 30;
        (limit < u64::from(self.volume)).then_some(limit)
    }
}

/// The sizes of `[install]` as Proxmox's installer gets them: `minfree` includes the system volume.
pub(super) fn installer_sizes(site: &Site) -> Vec<(String, u32)> {
    let mut sizes = site.install.sizes.clone();
    if let Some(layout) = SystemVolumeLayout::of(site) {
        sizes.retain(|(name, _)| name != "minfree");
        sizes.push(("minfree".to_owned(), layout.volume + layout.free));
    }
    sizes
}

/// Creates a blank volume of `gib` GiB in the new volume group. If one exists, lvcreate fails and
/// nothing is written.
pub(super) fn create(root: &Sysroot, runner: &dyn Runner, gib: u32) -> Result<()> {
    // Unless its zeroing is off, today's lvcreate asks about old signatures. Debian 7's lacks `--yes`.
    let command = Command::new("lvcreate")
        .args(["-Z", "n", "-L", &format!("{gib}G")])
        .args(["-n", SYSTEM_VOLUME_NAME, PROXMOX_VOLUME_GROUP]);
    runner
        .run(&command)
        .context("creating the volume of disks.system_volume_gib")?;

    // An earlier installation may have had its volume here, and parts of that may be overwritten.
    clear::clear_new_volume(&root.path(SYSTEM_VOLUME_PATH))
}

#[cfg(test)]
mod tests {
    use cias_platform::Platform::{Pve3, Pve9};
    use cias_platform::installer;
    use cias_site::testing::example_with;

    use super::*;

    fn site(sizes: &str, volume_gib: u64) -> Site {
        example_with(&format!(
            "{sizes}\n[disks]\nsystem_volume_gib = {volume_gib}"
        ))
    }

    #[test]
    fn the_volume_may_take_what_the_system_leaves() {
        for (platform, sizes, disk_gb, limit) in [
            (Pve9, "", 128, 57),
            (Pve9, "", 256, 147),
            (Pve9, "", 512, 358),
            (Pve9, "", 1000, 813),
            (Pve9, "hdsize = 41\nswapsize = 2", 1000, 6),
            (Pve9, "maxroot = 30\nminfree = 0\nmaxvz = 5", 256, 193),
            (Pve3, "", 256, 135),
            (Pve3, "swapsize = 8\nmaxroot = 20", 1000, 889),
        ] {
            let exceeded = |gib| {
                let layout = SystemVolumeLayout::of(&site(sizes, gib)).unwrap();
                layout.exceeded_limit(installer::of(platform), disk_gb * 1_000_000_000)
            };
            assert_eq!(
                [limit, limit + 1].map(exceeded),
                [None, Some(limit)],
                "{platform:?} {sizes} {disk_gb}"
            );
        }
    }

    #[test]
    fn the_sites_free_space_stays_free_beside_the_volume() {
        for (sizes, minfree) in [("", 105), ("minfree = 20", 121)] {
            assert_eq!(
                installer_sizes(&site(sizes, 100)),
                [("minfree".to_owned(), minfree)]
            );
        }
    }
}
