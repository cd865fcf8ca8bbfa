//! Decides by their values whether raw `lxc.*` lines, and keys that Proxmox VE has added since we
//! were written, tie a guest to its node.

use std::path::Path;

use super::config::DiskSharing;
use super::settings::current_lines;
use super::volume::{Storages, VolumeLocation};
use crate::Platform;
use crate::storage::MOOSEFS_MOUNT_POINT;

/// The keys of VMs in qemu-server 9.2 and of containers in pve-container 6.1, without their numbers.
/// `lxc.*` is left out on purpose: only its value tells whether such a line needs the node.
const PVE9_KEYS: &str = "acpi affinity agent allow-ksm amd-sev arch args audio autostart balloon bios boot \
    bootdisk cicustom cipassword citype ciupgrade ciuser cmode console cores cpu cpulimit cpuunits debug \
    description dev efidisk entrypoint env features freeze hookscript hostname hostpci hotplug hugepages ide \
    intel-tdx ipconfig ivshmem keephugepages keyboard kvm localtime lock machine memory meta migrate_downtime \
    migrate_speed mp name nameserver net numa onboot ostype parallel parent protection reboot rng rootfs \
    running-nets-host-mtu runningcpu runningmachine sata scsi scsihw searchdomain serial shares smbios smp snaptime sockets \
    spice_enhancements sshkeys startdate startup swap tablet tags tdf template timezone tpmstate tty \
    unprivileged unused usb vcpus vga virtio virtiofs vmgenid vmstate vmstatestorage watchdog";

/// The beginnings of the keys whose paths are inside the container.
const KEYS_WITH_GUEST_PATHS: [&str; 3] = ["lxc.apparmor.", "lxc.environment", "lxc.init."];

const PATHS_ON_EVERY_NODE: [&str; 9] = [
    "/dev/fuse",
    "/dev/kmsg",
    "/dev/net",
    "/dev/null",
    "/dev/random",
    "/dev/urandom",
    "/etc/pve",
    "/usr/share/lxc/config",
    MOOSEFS_MOUNT_POINT,
];

/// Those keys in the configuration `text` that tie its guest. `sharing` is that of its known disks.
pub(super) fn find(
    platform: Platform,
    text: &str,
    storages: &Storages,
    sharing: DiskSharing,
) -> Vec<String> {
    // We could neither copy nor restore such a volume along with the guest's local disks.
    let is_immovable_volume = |word: &str| {
        let storage = word
            .split_once(':')
            .and_then(|(name, _)| storages.get(name));
        storage.is_some_and(|storage| {
            sharing != DiskSharing::Shared || VolumeLocation::of(storage) == VolumeLocation::Local
        })
    };

    // Unlike other keys, those of LXC may be repeated, and may end with `=`.
    let mut keys = Vec::new();
    for (key, value) in current_lines(text).filter_map(|line| line.split_once([':', '='])) {
        let key = key.trim_end();
        if !key.starts_with(char::is_alphabetic)
            || knows_key(platform, key)
            || KEYS_WITH_GUEST_PATHS
                .iter()
                .any(|start| key.starts_with(start))
        {
            continue;
        }
        let mut words = value.split([' ', '\t', ',', '=', '"', '\'']);
        if names_device(key, value.trim())
            || words.any(|word| is_path_of_node(word) || is_immovable_volume(word))
        {
            keys.push(key.to_owned());
        }
    }
    keys.sort();
    keys.dedup();
    keys
}

/// Whether we know what this key of a guest means. Proxmox VE 3.2 gets no new keys.
fn knows_key(platform: Platform, key: &str) -> bool {
    let name = key.trim_end_matches(char::is_numeric);
    platform == Platform::Pve3 || PVE9_KEYS.split(' ').any(|known| known == name)
}

fn names_device(key: &str, value: &str) -> bool {
    match key.split('.').collect::<Vec<_>>()[..] {
        ["lxc", "net" | "network", .., "link"] => true,
        // A character device also needs a line that mounts it.
        ["lxc", _, "devices", "allow"] => value.starts_with('b'),
        // Proxmox VE names PCI and USB devices with these options.
        _ => value
            .split(',')
            .any(|option| option.starts_with("host=") || option.starts_with("mapping=")),
    }
}

fn is_path_of_node(word: &str) -> bool {
    word.starts_with('/') && !is_on_every_node(word)
}

pub(super) fn is_on_every_node(path: &str) -> bool {
    PATHS_ON_EVERY_NODE
        .iter()
        .any(|common| Path::new(path).starts_with(common))
}
