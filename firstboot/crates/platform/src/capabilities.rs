//! What a platform has and can do, wherever a constant says it.

use cias_host::system::Sysroot;

use crate::Platform;
use crate::guests::GuestKind;

/// The facts by which other crates tell the platforms apart. Several have the same values, but each
/// answers one question: add a field rather than borrow one.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Capabilities {
    /// CIAS owns the watchdog, freezes the guests of a node without a lease, and restarts them
    /// elsewhere. Proxmox VE 3.2 fences only with devices that the administrator has set up.
    pub fences_guests: bool,
    /// ha-manager fences nodes and restarts guests. Only one process can open `/dev/watchdog`, and
    /// that must be its watchdog-mux (docs/dev/facts-pve-9.md 6.3 and 7).
    pub has_ha_manager: bool,
    /// Proxmox and Debian still publish updates for this release.
    pub gets_updates: bool,
    /// All calls of [`crate::ceph`] work. The Ceph of Proxmox VE 3.2 only lists its daemons and
    /// reports its health.
    pub manages_ceph: bool,
    /// Proxmox VE has a firewall of its own.
    pub has_firewall: bool,
    /// sshd knows other types of keys than RSA and ECDSA.
    pub has_modern_openssh: bool,
    /// CIAS adds the VIP to the node's certificate, which takes OpenSSL 3.4.
    pub names_vip_in_certificates: bool,
    /// What a node adds to its priority, from 1 to 100, in `keepalived.conf`.
    ///
    /// After the third missed advertisement, keepalived waits another (256 - priority) / 256 s.
    /// With priority 50 that ends 0.6 s after the dead Master's votes are free. The shipped
    /// keepalived is patched to wait less, but Proxmox VE 9 gets Debian's.
    pub keepalived_priority_offset: u8,

    /// ext4 may be larger than the 16 TiB at which ext3 ends.
    pub has_large_ext4: bool,
    /// ext3 flushes the disk's cache without the mount option `barrier=1`. The kernel of
    /// Proxmox VE 3.2 does not (docs/dev/facts.md 1.4).
    pub has_ext3_barriers_by_default: bool,
    /// The type `ext3` names a driver of its own. From Linux 4.3 on it is that of ext4.
    pub has_separate_ext3_driver: bool,
    /// The options of a data disk's line in fstab. With them a missing disk does not stop the boot.
    pub data_disk_fstab_options: &'static str,

    pub container_kind: GuestKind,
    /// The service that starts all guests at boot, and shuts them down.
    pub guests_service: &'static str,
    /// The types of local storages whose volumes an offline migration copies.
    pub copied_storage_types: &'static [&'static str],
    /// A migration copies every local image with the guest's id, which it then cannot do live.
    /// Otherwise it copies only what the configuration names, and unused disks also live.
    pub migrates_by_listing_storages: bool,
    /// A running VM can migrate with its local disks, unless they have snapshots.
    pub migrates_local_disks_live: bool,
    /// A VM with a serial port on a socket can migrate.
    pub migrates_serial_sockets: bool,
    /// How many guests move at once if `datacenter.cfg` does not say. Proxmox VE 3.2 has no bulk
    /// migration, and the number for 9 is ha-manager's (docs/dev/facts-pve-9.md 7).
    pub default_max_workers: usize,
    /// `qmrestore` takes only archives that are named like those of vzdump.
    pub restores_only_vzdump_names: bool,
    /// A restore first reserves the guest's id with a configuration that has no settings.
    pub restores_over_placeholders: bool,
    /// CIAS looks for a guest's logical volumes, and sets them aside, as it does files.
    pub manages_logical_volumes: bool,
    /// A guest's configuration can name a script on a storage, which root then runs.
    pub runs_hook_scripts: bool,
    /// A VM can be made from a cloud image, and set up by cloud-init.
    pub has_cloud_init: bool,
}

const PVE3: Capabilities = Capabilities {
    fences_guests: true,
    has_ha_manager: false,
    gets_updates: false,
    manages_ceph: false,
    has_firewall: false,
    has_modern_openssh: false,
    names_vip_in_certificates: false,
    keepalived_priority_offset: 0,
    has_large_ext4: false,
    has_ext3_barriers_by_default: false,
    has_separate_ext3_driver: true,
    // `mount -a` of util-linux 2.20, which mountall.sh calls, silently skips a missing disk that
    // has `nofail`.
    data_disk_fstab_options: "noatime,nofail",
    container_kind: GuestKind::OpenVz,
    guests_service: "pve-manager",
    copied_storage_types: &["dir"],
    migrates_by_listing_storages: true,
    migrates_local_disks_live: false,
    migrates_serial_sockets: false,
    default_max_workers: 1,
    restores_only_vzdump_names: false,
    restores_over_placeholders: false,
    manages_logical_volumes: false,
    runs_hook_scripts: false,
    has_cloud_init: false,
};

const PVE9: Capabilities = Capabilities {
    fences_guests: false,
    has_ha_manager: true,
    gets_updates: true,
    manages_ceph: true,
    has_firewall: true,
    has_modern_openssh: true,
    names_vip_in_certificates: true,
    keepalived_priority_offset: 150,
    has_large_ext4: true,
    has_ext3_barriers_by_default: true,
    has_separate_ext3_driver: false,
    // systemd orders nothing after a mount with `nofail`. Without the `before`, it would mount the
    // disk while our first step looks at it, and unmount it under the chunkserver at shutdown. The
    // timeout limits how long those two units then wait for a missing disk.
    data_disk_fstab_options: "noatime,nofail,x-systemd.device-timeout=30s,\
        x-systemd.before=cias-provision.service,x-systemd.before=cias-end-services.service",
    container_kind: GuestKind::Lxc,
    guests_service: "pve-guests",
    copied_storage_types: &["dir", "btrfs", "lvm", "lvmthin", "zfspool"],
    migrates_by_listing_storages: false,
    migrates_local_disks_live: true,
    migrates_serial_sockets: true,
    default_max_workers: 4,
    restores_only_vzdump_names: true,
    restores_over_placeholders: true,
    manages_logical_volumes: true,
    runs_hook_scripts: true,
    has_cloud_init: true,
};

/// The capabilities of the node or the installer at `root`.
pub fn of(root: &Sysroot) -> &'static Capabilities {
    of_platform(Platform::of(root))
}

pub fn of_platform(platform: Platform) -> &'static Capabilities {
    match platform {
        Platform::Pve3 => &PVE3,
        Platform::Pve9 => &PVE9,
    }
}
