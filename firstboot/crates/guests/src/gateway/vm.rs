//! The gateway VM as a guest of Proxmox VE, and the record of how far it has been set up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::durability;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::{GuestKind, commands, local};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::{capabilities, pmxcfs};
use cias_site::gateway::{GatewayConfig, GatewayKind};
use cias_site::{InterfaceAddress, Site};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::seed;
use crate::local::control;

/// Holds the record and the keys. Every node has them, so that any Master can continue the setup.
pub(crate) const GATEWAY_STATE_DIR: &str = pmxcfs::cias::GATEWAY_VM_DIR;

static RECORD_FILE: JsonFile<SetupRecord, Strict> =
    JsonFile::shared(pmxcfs::cias::GATEWAY_VM_RECORD);

/// Where the storage `local` has the disks of guests.
pub(crate) const LOCAL_IMAGES_DIR: &str = "/var/lib/vz/images";

/// An administrator gives a Zentyal this name to hand over a VM that CIAS has not imported.
pub(super) const HANDOVER_NAME: &str = "cias-gateway";

/// How far the VM has been set up.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SetupRecord {
    /// An import began while the VM had no disks, so any disks there now are leftovers of that
    /// import.
    pub(crate) is_importing: bool,
    /// The VM has existed. If it is missing now, it is being migrated or somebody has removed it.
    pub is_imported: bool,
    /// The VM's MAC addresses, which tell it from a later guest with its id. Earlier releases do not
    /// record them.
    pub(crate) macs: BTreeSet<String>,
    /// The finished setup tasks, each with a hash of its inputs.
    pub(crate) done: BTreeMap<String, String>,
    /// Why the last task could not log in to the VM, with the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) login_error: Option<String>,
}

impl SetupRecord {
    /// Reads the record. An unreadable one is an error, because the VM must never be imported
    /// twice.
    pub(crate) fn read(root: &Sysroot) -> Result<Self> {
        RECORD_FILE.read_or_default(root)
    }

    /// Whether a VM with these MAC addresses may be the recorded one.
    fn allows(&self, macs: &BTreeSet<String>) -> bool {
        self.macs.is_empty() || !self.macs.is_disjoint(macs)
    }

    /// Changes the record and syncs it to disk.
    pub fn update(root: &Sysroot, change: impl FnOnce(&mut Self)) -> Result<()> {
        RECORD_FILE.update(root, change)?;
        durability::sync_pmxcfs(root)
    }
}

/// The MAC addresses of the guest that has the gateway's id; `None` without one, as during a restore.
pub(super) fn present_macs(root: &Sysroot) -> Result<Option<BTreeSet<String>>> {
    let Some(config::ConfigFile { kind, text, .. }) = config::read_anywhere(root, GATEWAY_VM_ID)?
    else {
        return Ok(None);
    };
    let guest = GuestConfig::parse(kind, GATEWAY_VM_ID, &text, &BTreeMap::new());
    let is_placeholder =
        capabilities::of(root).restores_over_placeholders && config::is_placeholder(kind, &text);
    Ok((!is_placeholder).then_some(guest.macs))
}

/// The id of the gateway VM, if the cluster has one. A guest that merely has that id is an ordinary
/// one.
pub fn recorded_vm(root: &Sysroot, site: &Site) -> Result<Option<u32>> {
    Ok((site.gateway.is_some() && is_recorded(root)?).then_some(GATEWAY_VM_ID))
}

fn is_recorded(root: &Sysroot) -> Result<bool> {
    let record = SetupRecord::read(root)?;
    Ok(record.is_imported && present_macs(root)?.is_none_or(|macs| record.allows(&macs)))
}

/// Refuses to give a site a gateway while an ordinary guest has its id.
pub fn require_free_id(root: &Sysroot) -> Result<()> {
    match config::find_guest(root, GATEWAY_VM_ID)? {
        Some((node, _)) if !is_recorded(root)? => Err(ErrorClass::Refused.error(format!(
            "refused: [gateway] needs the id {GATEWAY_VM_ID}, which a guest of {node} has: restore a backup \
             of that guest under another id, and destroy {GATEWAY_VM_ID}"
        ))),
        _ => Ok(()),
    }
}

/// The gateway VM of a site.
#[derive(Clone)]
pub(crate) struct GatewayVm {
    pub(crate) site: Site,
    /// The site's `[gateway]` section.
    pub(crate) gateway: GatewayConfig,
}

impl GatewayVm {
    pub(crate) fn of(site: &Site) -> Option<Self> {
        Some(Self {
            gateway: site.gateway.clone()?,
            site: site.clone(),
        })
    }

    /// The VM's address in the LAN.
    pub(crate) fn lan(&self) -> InterfaceAddress {
        InterfaceAddress {
            address: self.site.network.gateway,
            network: self.site.network.lan,
        }
    }

    /// Whether the VM is on this node and of the kind that the site names. Any other VM with that
    /// ID is never changed.
    pub(crate) fn is_ours(&self, root: &Sysroot) -> Result<bool> {
        if !is_on_this_node(root) {
            return Ok(false);
        }
        let is_appliance = disk_and_seed(root)?.is_some();
        if self.gateway.kind == GatewayKind::Appliance {
            return Ok(is_appliance);
        }
        // Nothing on its disk tells a Zentyal from any other VM.
        let Some(macs) = present_macs(root)? else {
            return Ok(false);
        };
        let record = SetupRecord::read(root)?;
        let is_known = record.is_imported
            || record.is_importing
            || read_settings(root)?.get("name") == Some(HANDOVER_NAME);
        Ok(!is_appliance && is_known && record.allows(&macs))
    }
}

/// The VM's configuration, while the VM belongs to this node.
pub fn config_file() -> String {
    GuestKind::Vm.local_config_file(GATEWAY_VM_ID)
}

pub fn read_settings(root: &Sysroot) -> Result<GuestSettings> {
    GuestSettings::read(root, GuestKind::Vm, &config_file())
}

/// Whether the VM belongs to this node.
pub(crate) fn is_on_this_node(root: &Sysroot) -> bool {
    root.exists(&config_file())
}

/// The VM's disk file and the seed on it, if the disk is one of our images on the storage `local`.
pub(crate) fn disk_and_seed(root: &Sysroot) -> Result<Option<(PathBuf, Vec<u8>)>> {
    let settings = read_settings(root)?;
    let drive = settings.get("virtio0").unwrap_or_default();
    let Some(name) = drive
        .split(',')
        .find_map(|option| option.trim_start_matches("file=").strip_prefix("local:"))
    else {
        return Ok(None);
    };
    let disk = root.path(&format!("{LOCAL_IMAGES_DIR}/{name}"));
    Ok(seed::read(&disk)?.map(|seed| (disk, seed)))
}

/// The VM's process on this node. QEMU holds a lock on its PID file while it runs.
pub(super) fn process(root: &Sysroot) -> Option<Pid> {
    files::lock_holder(&root.path(&local::vm_pid_file(GATEWAY_VM_ID)))
}

pub fn is_running(root: &Sysroot) -> bool {
    process(root).is_some()
}

/// The options that the VM's configuration passes on to QEMU.
pub(super) fn args(root: &Sysroot) -> Result<String> {
    let settings = read_settings(root)?;
    Ok(settings.get("args").unwrap_or_default().to_owned())
}

pub fn start(system: &System) -> Result<()> {
    control::run(system, commands::start(GuestKind::Vm, GATEWAY_VM_ID))
}

/// Shuts the VM down if it runs, and kills it if that takes too long.
pub(crate) fn shut_down(system: &System) -> Result<()> {
    if !is_running(&system.root) {
        return Ok(());
    }
    let command = commands::shut_down_or_kill(GuestKind::Vm, GATEWAY_VM_ID);
    control::run(system, command)
}
