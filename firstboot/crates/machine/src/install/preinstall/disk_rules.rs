//! What Proxmox's installer and the firmware demand of a system disk. The installer finds out only
//! after it has wiped the disk.

use cias_host::system::Sysroot;
use cias_platform::Platform;
use cias_platform::installer::{self, Installer};
use cias_site::{Site, SystemFilesystem};

use crate::facts::disks::{Disk, STANDARD_SECTOR_SIZE, format_gigabytes};
use crate::facts::minimum::MIN_SYSTEM_DISK;
use crate::install::system_volume::SystemVolumeLayout;

/// The installer takes less, such as a cache module of 14 GB, but updates would soon fill that.
const MIN_DISK_FOR_UPDATES: u64 = 16_000_000_000;

/// The demands on one server, as it was booted.
#[derive(Clone, Copy, Debug)]
pub struct DiskRules {
    pub installer: &'static Installer,
    /// Whether the installer runs under UEFI, as the installed system then will.
    pub by_uefi: bool,
    /// The site's `install.swapsize`.
    pub swap_gib: Option<u32>,
    pub filesystem: SystemFilesystem,
    ashift: Option<u32>,
    /// The site gives priorities itself, so a server may become Master whatever its disk's size.
    has_own_priorities: bool,
    allows_small_master: bool,
    system_volume: Option<SystemVolumeLayout>,
}

impl DiskRules {
    /// The rules of `platform` on a server that boots by UEFI if it can and `has_uefi` is set.
    pub fn new(platform: Platform, has_uefi: bool, site: &Site) -> Self {
        let installer = installer::of(platform);
        Self {
            installer,
            by_uefi: has_uefi && installer.boots_by_uefi,
            swap_gib: site.install.size_gib("swapsize"),
            filesystem: site.install.filesystem,
            ashift: site.install.zfs.ashift,
            has_own_priorities: site.role.priority.is_some()
                || site
                    .nodes
                    .machine
                    .iter()
                    .any(|entry| entry.priority.is_some()),
            allows_small_master: site.role.allow_small_master,
            system_volume: SystemVolumeLayout::of(site),
        }
    }

    /// The rules of the installer whose root is `root`.
    pub(crate) fn of_running_installer(root: &Sysroot, site: &Site) -> Self {
        Self::new(Platform::of(root), is_booted_by_uefi(root), site)
    }

    /// The size below which a disk is passed over for a larger spare one, and the reason.
    pub(super) fn preferred_min_size(&self) -> Option<(u64, &'static str)> {
        if self.has_own_priorities {
            None
        } else if self.allows_small_master {
            Some((
                MIN_DISK_FOR_UPDATES,
                "a node should have 16 GB; install.disk.min_gib allows less",
            ))
        } else {
            Some((
                MIN_SYSTEM_DISK,
                "a Master needs 80 GB; role.allow_small_master allows less",
            ))
        }
    }

    /// Why no system can be installed on `disk`, or boot from it.
    pub(crate) fn obstacle(&self, disk: &Disk) -> Option<String> {
        let min_size = self.installer.min_disk_size;
        if !self.installer.accepts_disk_name(&disk.name) {
            Some("Proxmox's installer knows no device of that name".into())
        } else if disk.size < min_size {
            Some(format!("it is smaller than {}", format_gigabytes(min_size)))
        } else if disk.sector_size != STANDARD_SECTOR_SIZE && !self.by_uefi {
            Some(format!(
                "its sectors have {} bytes, and a BIOS boots only from those of {STANDARD_SECTOR_SIZE}",
                disk.sector_size
            ))
        } else if let Some(ashift) = self.ashift
            && disk.sector_size > 1 << ashift
        {
            Some(format!(
                "its sectors have {} bytes, for which install.zfs.ashift = {ashift} is too small",
                disk.sector_size
            ))
        } else if let Some(swap_gib) = self.swap_gib
            && self.installer.takes_answer_file
            && u64::from(swap_gib) << 30 > disk.size / 2
        {
            Some(format!(
                "install.swapsize wants {swap_gib} GiB, which is more than half of it"
            ))
        } else if let Some(layout) = self.system_volume
            && let Some(limit) = layout.exceeded_limit(self.installer, disk.size)
        {
            Some(format!(
                "disks.system_volume_gib wants {} GiB, and only {limit} fit beside the system",
                layout.volume
            ))
        } else {
            None
        }
    }
}

pub(crate) fn is_booted_by_uefi(root: &Sysroot) -> bool {
    root.exists("/sys/firmware/efi")
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_with;

    use super::*;
    use crate::facts::disks::testing::disk;

    #[test]
    fn a_disk_on_which_the_installer_would_fail_after_its_wipe_is_refused() {
        use Platform::{Pve3, Pve9};
        let with_4k = Disk {
            sector_size: 4096,
            ..disk("sda", 20)
        };
        let site = example_with("swapsize = 5");
        for (platform, has_uefi, disk, wanted) in [
            (Pve9, false, disk("nvme0n1", 10), None),
            (Pve9, false, disk("sdaa", 10), None),
            (Pve3, false, disk("nvme0n1", 10), Some("no device of that")),
            (Pve9, true, disk("mmcblk0", 64), Some("no device of that")),
            (Pve3, false, disk("sda", 7), None),
            (Pve9, true, disk("sda", 7), Some("smaller than 8.5 GB")),
            (Pve9, true, disk("sda", 9), Some("swapsize wants 5 GiB")),
            (Pve9, true, with_4k.clone(), None),
            (Pve9, false, with_4k.clone(), Some("have 4096 bytes")),
            (Pve3, true, with_4k, Some("have 4096 bytes")),
        ] {
            let found = DiskRules::new(platform, has_uefi, &site).obstacle(&disk);
            let what = format!("{platform:?} {has_uefi} {}: {found:?}", disk.describe());
            match wanted {
                Some(wanted) => assert!(found.is_some_and(|why| why.contains(wanted)), "{what}"),
                None => assert!(found.is_none(), "{what}"),
            }
        }
    }
}
