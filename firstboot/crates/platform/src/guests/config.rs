//! The guests' configurations in `/etc/pve`: which node owns which, and what they say about where a
//! guest can run.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;

use super::settings::{GuestSettings, parse_setting_line, snapshot_lines};
use super::snippets::{self, Snippet};
use super::volume::{Storages, Volume, VolumeLocation, VolumeRole};
use super::{GuestKind, binding_keys};
use crate::pmxcfs::{self, NODES_DIR, STORAGE_CFG};
use crate::{capabilities, storage};

/// The memory of a guest whose configuration does not say, in MiB.
const DEFAULT_MEMORY_MIB: u64 = 512;

/// The keys that pass a device through, without their numbers.
const PASSTHROUGH_KEYS: [&str; 8] = [
    "hostpci", "hostusb", "usb", "serial", "parallel", "virtiofs", "dev", "ivshmem",
];

/// What Proxmox VE assumes without a `storage.cfg`, which 3.2 lacks until somebody adds a storage.
const DEFAULT_STORAGE_CFG: &str =
    "dir: local\n\tpath /var/lib/vz\n\tcontent images,iso,vztmpl,rootdir\n";

/// The configuration file of a VM while it belongs to `node`.
pub fn vm_config_file(node: &str, id: u32) -> String {
    GuestKind::Vm.config_file(node, id)
}

/// Where a VM's configuration is set aside, so that its id is free for a restore.
pub fn set_aside_vm_file(node: &str, id: u32) -> String {
    set_aside_file(GuestKind::Vm, node, id)
}

/// As [`set_aside_vm_file`], for either kind of guest.
pub fn set_aside_file(kind: GuestKind, node: &str, id: u32) -> String {
    format!("{}.dead", kind.config_file(node, id))
}

/// The node that a VM belongs to.
pub fn vm_owner(root: &Sysroot, id: u32) -> Result<Option<String>> {
    let vm = find_guest(root, id)?.filter(|(_, kind)| *kind == GuestKind::Vm);
    Ok(vm.map(|(node, _)| node))
}

/// The node that a guest of either kind belongs to, and its kind. `None` only if all of `/etc/pve`
/// could be read.
pub fn find_guest(root: &Sysroot, id: u32) -> Result<Option<(String, GuestKind)>> {
    // One pass misses a guest that moves to a directory which that pass has seen already.
    for _ in 0..2 {
        for node in root.try_list_dir(NODES_DIR)? {
            for kind in GuestKind::ALL {
                if root.try_exists(&kind.config_file(&node, id))? {
                    return Ok(Some((node, kind)));
                }
            }
        }
    }
    if !root.exists(NODES_DIR) {
        pmxcfs::require_mounted(root)?;
    }
    Ok(None)
}

/// The configuration of guest `id` if that is only a placeholder. Proxmox VE 9 reserves the id with
/// one when a restore begins, and leaves it behind if the restore is interrupted or `qmrestore`
/// fails.
pub fn restore_placeholder(root: &Sysroot, id: u32) -> Result<Option<String>> {
    if !capabilities::of(root).restores_over_placeholders {
        return Ok(None);
    }
    let found = read_anywhere(root, id)?.filter(|found| is_placeholder(found.kind, &found.text));
    Ok(found.map(|found| found.path))
}

/// A guest's configuration file.
pub struct ConfigFile {
    pub path: String,
    pub kind: GuestKind,
    pub text: String,
}

/// Reads the configuration of a guest that may be moving just now.
pub fn read_anywhere(root: &Sysroot, id: u32) -> Result<Option<ConfigFile>> {
    while let Some((node, kind)) = find_guest(root, id)? {
        let path = kind.config_file(&node, id);
        match root.read_text(&path) {
            Err(_) if !root.try_exists(&path)? => {}
            text => {
                return Ok(Some(ConfigFile {
                    path,
                    kind,
                    text: text?,
                }));
            }
        }
    }
    Ok(None)
}

/// Whether `text` is that of a [placeholder](restore_placeholder). Its lines change with Proxmox's
/// releases, so it is known by what it lacks (docs/dev/facts-pve-9.md 6.6).
pub fn is_placeholder(kind: GuestKind, text: &str) -> bool {
    let guest = GuestConfig::parse(kind, 0, text, &Storages::new());
    // `qm create` gives this even to a VM that has nothing else yet.
    let has_uuid = GuestSettings::parse(kind, text).get("smbios1").is_some();
    let is_guest =
        has_uuid || !guest.name.is_empty() || !guest.macs.is_empty() || !guest.volumes.is_empty();
    let is_reserved_for_other_guest = ["clone", "migrate"].contains(&guest.lock.as_str());
    !is_guest && !is_reserved_for_other_guest
}

/// A guest's firewall rules, which a restore replaces by those of the archive.
pub fn firewall_file(id: u32) -> String {
    format!("/etc/pve/firewall/{id}.fw")
}

/// The VMs that belong to `node`; see [`guests_of_node`].
pub fn vms_of_node(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    guests_of_node(root, node, GuestKind::Vm)
}

/// The guests of one kind that belong to `node`. A directory that cannot be read is an error, not
/// an empty list, because a node stops every guest that it does not own.
pub fn guests_of_node(root: &Sysroot, node: &str, kind: GuestKind) -> Result<BTreeSet<u32>> {
    let directory = kind.config_dir(node);
    let entries: Vec<_> = match std::fs::read_dir(root.path(&directory)).and_then(Iterator::collect)
    {
        Err(error) if error.kind() == ErrorKind::NotFound && root.exists(NODES_DIR) => Vec::new(),
        entries => entries.with_context(|| format!("reading {directory}"))?,
    };

    Ok(entries
        .iter()
        .filter_map(|entry| {
            entry
                .file_name()
                .to_str()?
                .strip_suffix(".conf")?
                .parse()
                .ok()
        })
        .collect())
}

/// The guests whose configuration is [set aside](set_aside_file) in the directory of `node`.
pub fn set_aside_guests(root: &Sysroot, node: &str, kind: GuestKind) -> Result<BTreeSet<u32>> {
    let names = root.try_list_dir(&kind.config_dir(node))?;
    Ok(names
        .iter()
        .filter_map(|name| name.strip_suffix(".conf.dead")?.parse().ok())
        .collect())
}

/// The containers that belong to `node`, of the kind that the platform has.
pub fn containers_of_node(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    guests_of_node(root, node, capabilities::of(root).container_kind)
}

/// The storages of the cluster.
pub fn read_storages(root: &Sysroot) -> Result<Storages> {
    // Without pmxcfs every file is missing, which says nothing about the storages. It may start
    // or stop at any time, so it must be there before and after.
    let is_absent = pmxcfs::is_mounted(root)
        && matches!(root.path(STORAGE_CFG).try_exists(), Ok(false))
        && pmxcfs::is_mounted(root);
    if is_absent {
        return Ok(storage::parse_storage_cfg(DEFAULT_STORAGE_CFG));
    }
    Ok(storage::parse_storage_cfg(&root.read_text(STORAGE_CFG)?))
}

/// Where the attached disks of a guest are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSharing {
    /// Every node reaches all of the disks.
    Shared,
    /// Some disks are shared, and some are local.
    Mixed,
    /// Only the guest's own node reaches the disks.
    Local,
}

impl DiskSharing {
    fn of(volumes: &[Volume]) -> Self {
        if !disks(volumes).any(Volume::is_local) {
            Self::Shared
        } else if disks(volumes).all(Volume::is_local) {
            Self::Local
        } else {
            Self::Mixed
        }
    }
}

/// What CIAS needs to know from the configuration of a VM or container.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent settings of a guest"
)]
pub struct GuestConfig {
    pub id: u32,
    pub kind: GuestKind,
    /// A VM's name or a container's host name; may be empty.
    pub name: String,
    /// The MAC addresses of the NICs, in upper case.
    pub macs: BTreeSet<String>,
    /// The bridges to which the NICs are connected.
    pub bridges: BTreeSet<String>,
    /// Further arguments for QEMU, which runs as root; may be empty.
    pub args: String,
    /// In MiB.
    pub memory_mib: u64,
    /// Attached disks, CD media and unused disks.
    pub volumes: Vec<Volume>,
    pub snippets: Vec<Snippet>,
    /// The volumes that the snapshots name.
    pub snapshot_volumes: Vec<Volume>,
    /// Without snapshots, `snapshot_volumes` are only those of pending changes.
    pub has_snapshots: bool,
    pub disk_sharing: DiskSharing,
    /// The paths of the attached disks that are image files on a storage, or a container's
    /// directory.
    pub disk_paths: Vec<String>,
    /// The keys that pass a device of the node through, such as `hostpci0`, `usb0` and `serial0`.
    pub passthrough_keys: Vec<String>,
    /// The guest uses a PCI card or a whole disk of its node, so it cannot start elsewhere.
    pub is_bound_to_node: bool,
    /// The keys that we do not know, and that name a file, device or volume of the node. Such a
    /// guest never counts as shared.
    pub binding_keys: Vec<String>,
    pub starts_at_boot: bool,
    pub is_template: bool,
    /// Root in this LXC container is not root on its node.
    pub is_unprivileged: bool,
    /// The operation that has locked the guest; empty if there is none.
    pub lock: String,
}

impl Default for GuestConfig {
    /// A VM with an empty configuration.
    fn default() -> Self {
        Self::parse(GuestKind::Vm, 0, "", &Storages::new())
    }
}

impl GuestConfig {
    /// Reads a configuration in a node's directory, which may be one that is set aside.
    pub fn read(root: &Sysroot, file: &str) -> Result<Self> {
        let directory = file.rsplit('/').nth(1).unwrap_or_default();
        let kind = GuestKind::from_dir_name(directory).unwrap_or(GuestKind::Vm);
        let name = file.rsplit('/').next().unwrap_or(file);
        let id = name.split('.').next().and_then(|id| id.parse().ok());
        let id = id.with_context(|| format!("{file}: its name contains no VMID"))?;

        let text = root.read_text(file)?;
        let storages = read_storages(root)?;
        let mut guest = Self::parse(kind, id, &text, &storages);

        let settings = GuestSettings::parse(kind, &text);
        if capabilities::of(root).migrates_serial_sockets {
            guest
                .passthrough_keys
                .retain(|key| settings.get(key) != Some("socket"));
        }
        guest.binding_keys = binding_keys::find(
            crate::Platform::of(root),
            &text,
            &storages,
            guest.disk_sharing,
        );
        if !guest.binding_keys.is_empty() {
            guest.is_bound_to_node = true;
            if guest.disk_sharing == DiskSharing::Shared {
                guest.disk_sharing = DiskSharing::Mixed;
            }
        }
        Ok(guest)
    }

    pub fn parse(kind: GuestKind, id: u32, text: &str, storages: &Storages) -> Self {
        match kind {
            GuestKind::Vm | GuestKind::Lxc => Self::parse_vm_format(kind, id, text, storages),
            GuestKind::OpenVz => Self::parse_container(id, text, storages),
        }
    }

    pub fn volumes_with_role(&self, role: VolumeRole) -> impl Iterator<Item = &Volume> {
        self.volumes
            .iter()
            .filter(move |volume| volume.role == role)
    }

    /// The current volumes, followed by those of the snapshots.
    pub fn all_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().chain(&self.snapshot_volumes)
    }

    /// Why CIAS neither moves nor restores the guest, if it has [`Self::binding_keys`].
    pub fn refusal_for_binding_keys(&self) -> Option<String> {
        if self.binding_keys.is_empty() {
            return None;
        }
        Some(format!(
            "its configuration has {}, with a file, device or volume that CIAS cannot move: remove that, or move the guest by hand",
            self.binding_keys.join(", ")
        ))
    }

    /// Whether an attached disk is on shared storage that we cannot fence.
    pub fn has_unfenceable_disk(&self) -> bool {
        self.volumes_with_role(VolumeRole::Disk)
            .any(|disk| disk.location == VolumeLocation::Unfenceable)
    }

    fn parse_vm_format(kind: GuestKind, id: u32, text: &str, storages: &Storages) -> Self {
        let settings = GuestSettings::parse(kind, text);
        let value = |key| settings.get(key).unwrap_or_default();
        let numbered_settings = |names: &'static [&str]| {
            settings
                .entries()
                .filter(move |(key, _)| names.contains(&key.trim_end_matches(char::is_numeric)))
        };
        let to_volume = |(key, value)| Volume::from_setting(key, value, storages);

        let volumes: Vec<_> = settings.entries().filter_map(to_volume).collect();

        let devices =
            |names| numbered_settings(names).filter(|(_, device)| !is_device_of_every_node(device));
        let is_device_of_node = |disk: &Volume| {
            // A container's volume without a storage is a bind mount.
            let is_bind_mount = kind == GuestKind::Lxc && disk.storage.is_none() && disk.is_local();
            is_bind_mount || disk.name.starts_with("/dev/")
        };

        Self {
            id,
            kind,
            name: settings.name().unwrap_or_default().to_owned(),
            macs: numbered_settings(&["net"])
                .flat_map(|(_, nic)| mac_addresses(nic))
                .collect(),
            bridges: numbered_settings(&["net"])
                .flat_map(|(_, nic)| bridge_names(nic))
                .collect(),
            args: value("args").to_owned(),
            memory_mib: value("memory")
                .trim_start_matches("current=")
                .parse()
                .unwrap_or(DEFAULT_MEMORY_MIB),
            snippets: snippets::find(&settings, &volumes, storages),
            snapshot_volumes: snapshot_lines(text)
                .filter_map(parse_setting_line)
                .filter_map(to_volume)
                .collect(),
            has_snapshots: text.lines().any(is_snapshot_header),
            disk_sharing: DiskSharing::of(&volumes),
            disk_paths: disks(&volumes)
                .filter(|disk| disk.storage.is_some())
                .filter_map(|disk| disk.path.clone())
                .collect(),
            passthrough_keys: devices(&PASSTHROUGH_KEYS)
                .map(|(key, _)| key.to_owned())
                .collect(),
            is_bound_to_node: devices(&["hostpci", "virtiofs", "dev"]).next().is_some()
                || disks(&volumes).any(is_device_of_node),
            binding_keys: Vec::new(),
            starts_at_boot: settings.starts_at_boot(),
            is_template: settings.is_template(),
            is_unprivileged: settings.is_unprivileged(),
            lock: value("lock").to_owned(),
            volumes,
        }
    }

    fn parse_container(id: u32, text: &str, storages: &Storages) -> Self {
        let settings = GuestSettings::parse(GuestKind::OpenVz, text);
        let value = |key| settings.get(key).unwrap_or_default();

        let private = match value("VE_PRIVATE") {
            "" => "/var/lib/vz/private/$VEID",
            directory => directory,
        };
        let private = private.replace("$VEID", &id.to_string());
        let volumes = vec![Volume::from_container_dir(&private, storages)];

        // The limit follows the colon, in pages of 4 KiB or with a unit.
        let limit = value("PHYSPAGES").rsplit(':').next().unwrap_or_default();
        let number = |unit: &str| limit.strip_suffix(unit)?.parse::<u64>().ok();
        let memory = number("M")
            .or(number("G").map(|gib| gib << 10))
            .or(number("").map(|pages| pages >> 8));

        // `host_mac` is the address of the node's end, which is often the same for all containers.
        let guest_macs = value("NETIF")
            .split([';', ','])
            .filter(|option| option.starts_with("mac="));

        Self {
            id,
            kind: GuestKind::OpenVz,
            name: value("HOSTNAME").to_owned(),
            macs: guest_macs.flat_map(mac_addresses).collect(),
            bridges: bridge_names(value("NETIF")).collect(),
            memory_mib: memory.unwrap_or(DEFAULT_MEMORY_MIB),
            disk_sharing: DiskSharing::of(&volumes),
            disk_paths: vec![private],
            starts_at_boot: settings.starts_at_boot(),
            volumes,
            ..Self::default()
        }
    }
}

fn disks(volumes: &[Volume]) -> impl Iterator<Item = &Volume> {
    volumes
        .iter()
        .filter(|volume| volume.role == VolumeRole::Disk)
}

/// Whether a device's `options` name the USB port of a SPICE client, or a path such as `/dev/net/tun`.
fn is_device_of_every_node(options: &str) -> bool {
    options.split(',').any(|option| {
        matches!(option, "spice" | "host=spice")
            || binding_keys::is_on_every_node(option.trim_start_matches("path="))
    })
}

/// The other sections are `[PENDING]`, and those with a colon in their name.
fn is_snapshot_header(line: &str) -> bool {
    line.starts_with('[') && !line.contains(':') && !line.starts_with("[PENDING]")
}

fn bridge_names(options: &str) -> impl Iterator<Item = String> {
    options
        .split([',', ';'])
        .filter_map(|option| option.strip_prefix("bridge="))
        .map(str::to_owned)
}

fn mac_addresses(options: &str) -> impl Iterator<Item = String> {
    options
        .split([',', '='])
        .filter(|word| {
            word.matches(':').count() == 5 && word.split(':').all(|part| part.len() == 2)
        })
        .map(str::to_uppercase)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_missing_storage_cfg_means_the_local_storage_only_while_pmxcfs_is_mounted() {
        let mounted = Tree::from_text("/etc/pve/local -> nodes/a\n");
        let storages = read_storages(&mounted.root()).unwrap();
        assert_eq!(storages.keys().collect::<Vec<_>>(), ["local"]);

        assert!(read_storages(&Tree::from_text("/etc/pve/\n").root()).is_err());
    }
}
