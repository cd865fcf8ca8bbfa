//! Which guests run on a node, or ran when it was last heard. Heartbeats name only the first hundred
//! VMs, and a reboot forgets them, so each node also lists its running guests in `/etc/pve`.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::guest_lease::{Heartbeat, MAX_GUESTS_PER_HEARTBEAT};
use cias_election::master::self_fencing::FencingClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::liveness;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::{GuestKind, local};
use cias_platform::json_file::{JsonFile, Lenient, Replaceable};
use cias_platform::pmxcfs;

use crate::takeover::absence;

/// Each list is `None` if the node has not told this one.
pub(super) struct RunningGuests {
    vms: Option<BTreeSet<u32>>,
    containers: Option<BTreeSet<u32>>,
}

impl RunningGuests {
    pub(super) fn read(root: &Sysroot, view: Option<&ElectorView>, node: &str) -> Result<Self> {
        let vms = view
            .and_then(|view| last_heartbeat(view, node))
            .map(|heartbeat| {
                let mut vms = vms_of(root, node, heartbeat);
                // This node's own heartbeat may lag behind a start.
                if view.is_some_and(|view| view.status.name == node) {
                    vms.extend(local::guests_with_processes(root, GuestKind::Vm));
                }
                vms.retain(|id| heartbeat.fencing_class(*id) != FencingClass::BackupOnly);
                vms
            })
            .or_else(|| vms_file(node).read(root));
        let containers = containers_file(node).read(root)?;
        Ok(Self { vms, containers })
    }

    /// Without a list, a guest that starts at boot is assumed to run, as in a takeover.
    pub(super) fn contains(&self, guest: &GuestConfig) -> bool {
        let ids = if guest.kind.is_container() {
            &self.containers
        } else {
            &self.vms
        };
        ids.as_ref()
            .map_or(guest.starts_at_boot, |ids| ids.contains(&guest.id))
    }

    pub(super) fn ids(self) -> impl Iterator<Item = u32> {
        self.vms.into_iter().chain(self.containers).flatten()
    }
}

pub(super) fn last_heartbeat<'v>(view: &'v ElectorView, node: &str) -> Option<&'v Heartbeat> {
    if view.status.name == node {
        return Some(&view.fencing.heartbeat);
    }
    let peer = absence::last_heard_as(view, node)?;
    peer.heartbeat.as_ref().map(|(_, heartbeat)| heartbeat)
}

/// The VMs that run on `node`. Where it has published no list, those beyond its `heartbeat` are
/// assumed to run if they start at boot.
pub(crate) fn vms_of(root: &Sysroot, node: &str, heartbeat: &Heartbeat) -> BTreeSet<u32> {
    let mut vms = heartbeat.guests.clone();
    if vms.len() < MAX_GUESTS_PER_HEARTBEAT {
        return vms;
    }

    let starts_at_boot = |id: &u32| {
        GuestConfig::read(root, &config::vm_config_file(node, *id))
            .is_ok_and(|it| it.starts_at_boot)
    };
    let all = vms_file(node).read(root).unwrap_or_else(|| {
        let owned = config::vms_of_node(root, node).unwrap_or_default();
        owned.into_iter().filter(starts_at_boot).collect()
    });
    vms.extend(all.into_iter().filter(|id| is_omitted(heartbeat, *id)));
    vms
}

/// Whether the `heartbeat` has no room for the VM `id`. It names those with the lowest ids.
pub(super) fn is_omitted(heartbeat: &Heartbeat, id: u32) -> bool {
    heartbeat.guests.len() >= MAX_GUESTS_PER_HEARTBEAT && heartbeat.guests.last() < Some(&id)
}

/// Tells the other nodes which guests run here. Does nothing without quorum.
pub fn publish(root: &Sysroot, own_name: &str) -> Result<()> {
    let vms = local::guests_with_processes(root, GuestKind::Vm);
    publish_list(root, vms_file(own_name).path(), &vms)?;
    let containers = local::containers_with_processes(root);
    publish_list(root, containers_file(own_name).path(), &containers)
}

fn publish_list(root: &Sysroot, file: &str, ids: &BTreeSet<u32>) -> Result<()> {
    let list = serde_json::to_string(ids)?;
    if root.read_trimmed(file).as_ref() == Some(&list) || !liveness::is_writable(root) {
        return Ok(());
    }
    pmxcfs::write_shared(&root.path(file), list)
}

fn vms_file(node: &str) -> JsonFile<BTreeSet<u32>, Lenient> {
    JsonFile::shared_at(pmxcfs::path(&format!("nodes/{node}/cias-vms.json")))
}

fn containers_file(node: &str) -> JsonFile<BTreeSet<u32>, Replaceable> {
    JsonFile::shared_at(pmxcfs::path(&format!("nodes/{node}/cias-containers.json")))
}
