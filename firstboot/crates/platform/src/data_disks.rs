//! What a node's kernel and init system need of a data disk.

use crate::Platform;

/// The support for data disks on one platform.
pub trait DataDiskSupport: Sync {
    /// Whether ext4 may be larger than the 16 TiB at which ext3 ends.
    fn has_large_ext4(&self) -> bool;

    /// Whether ext3 flushes the disk's cache without the mount option `barrier=1`.
    fn has_ext3_barriers_by_default(&self) -> bool;

    /// Whether the type `ext3` names a driver of its own. From Linux 4.3 on it is that of ext4.
    fn has_separate_ext3_driver(&self) -> bool;

    /// The options of a data disk's line in fstab. With them a missing disk does not stop the boot.
    fn fstab_options(&self) -> &'static str;
}

/// The support for data disks on `platform`.
pub fn of(platform: Platform) -> &'static dyn DataDiskSupport {
    match platform {
        Platform::Pve3 => &Debian7,
        Platform::Pve9 => &Debian13,
    }
}

struct Debian7;

impl DataDiskSupport for Debian7 {
    fn has_large_ext4(&self) -> bool {
        false
    }

    /// Proxmox's kernel turns them off (docs/dev/facts.md 1.4).
    fn has_ext3_barriers_by_default(&self) -> bool {
        false
    }

    fn has_separate_ext3_driver(&self) -> bool {
        true
    }

    /// `mount -a` of util-linux 2.20, which mountall.sh calls, silently skips a missing disk that
    /// has `nofail`.
    fn fstab_options(&self) -> &'static str {
        "noatime,nofail"
    }
}

struct Debian13;

impl DataDiskSupport for Debian13 {
    fn has_large_ext4(&self) -> bool {
        true
    }

    fn has_ext3_barriers_by_default(&self) -> bool {
        true
    }

    fn has_separate_ext3_driver(&self) -> bool {
        false
    }

    /// systemd orders nothing after a mount with `nofail`. Without the `before`, it would mount the
    /// disk while our first step looks at it, and unmount it under the chunkserver at shutdown. The
    /// timeout limits how long those two units then wait for a missing disk.
    fn fstab_options(&self) -> &'static str {
        "noatime,nofail,x-systemd.device-timeout=30s,x-systemd.before=cias-provision.service,\
         x-systemd.before=cias-end-services.service"
    }
}
