//! Where ha-manager does the fencing, the Master takes no guest by itself. Instead it sends one mail
//! that lists the guests of a lost node, and what the administrator has to do about each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::{GuestKind, ha};

use super::mail::send_mail;
use crate::cluster::peers;
use crate::master::failover::FailoverManager;
use crate::master::guests::absence::LostNode;
use crate::master::guests::moves::timeline_line;
use crate::master::guests::takeover::ReasonToLeave;

/// The lost nodes that have been reported.
#[derive(Default)]
pub(super) struct StrandedGuestReports(BTreeSet<String>);

impl StrandedGuestReports {
    /// Reports each of the `lost_nodes` once. This needs no quorum, which one of two nodes lacks.
    pub(super) fn send_new(
        &mut self,
        manager: &Arc<FailoverManager>,
        lost_nodes: &BTreeMap<String, LostNode>,
    ) -> Result<()> {
        let root = &manager.node.root;
        self.0.retain(|name| lost_nodes.contains_key(name));

        for (name, lost) in lost_nodes {
            let is_expected = || root.exists(&peers::maintenance_marker(name));
            if self.0.contains(name) || lost.declared_dead_at.is_some() || is_expected() {
                continue;
            }

            let lines: Vec<String> = outcomes(root, name, lost)?
                .iter()
                .map(|(id, outcome)| timeline_line(*id, name, outcome))
                .collect();
            for line in &lines {
                manager.log_line(&format!("guests: {line}"));
            }
            if !lines.is_empty() {
                send_mail(manager, &lines);
            }
            self.0.insert(name.clone());
        }
        Ok(())
    }
}

/// What becomes of each guest that may have been running on the node `name`.
fn outcomes(root: &Sysroot, name: &str, lost: &LostNode) -> Result<BTreeMap<u32, String>> {
    let ha_guests = ha::ha_manager_guests(root)?;
    let mut outcomes = BTreeMap::new();

    for id in lost.running_guests.iter().flat_map(BTreeMap::keys) {
        if let Some((owner, _)) = config::find_guest(root, *id)?
            && owner != name
            && ha_guests.contains(id)
        {
            outcomes.insert(*id, format!("is on {owner}: ha-manager has moved it"));
        }
    }

    for kind in GuestKind::ALL {
        for id in config::guests_of_node(root, name, kind)? {
            let guest = GuestConfig::read(root, &kind.config_file(name, id))?;
            // Heartbeats do not list containers.
            let may_have_run = match &lost.running_guests {
                Some(running) if !kind.is_container() => running.contains_key(&id),
                _ => guest.starts_at_boot,
            };
            if ha_guests.contains(&id) {
                let outcome = "is left to ha-manager, which moves it two to three minutes after the \
                               failure: `ha-manager status` shows where";
                outcomes.insert(id, outcome.to_owned());
            } else if may_have_run {
                outcomes.insert(id, reason_to_stay(&guest, name));
            }
        }
    }
    Ok(outcomes)
}

fn reason_to_stay(guest: &GuestConfig, node: &str) -> String {
    if let Some(why) = guest.refusal_for_binding_keys() {
        return format!("STAYS THERE: {why}");
    }
    let reason = if guest.is_bound_to_node {
        ReasonToLeave::Device
    } else if guest.disk_sharing == DiskSharing::Shared {
        ReasonToLeave::NotFrozen
    } else {
        ReasonToLeave::LocalDisk(None)
    };
    reason.explain(node)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cias_election::master::fencing_policy::FencingClass;
    use cias_host::testing::Tree;
    use cias_platform::testing::mark_as_pve9;

    use super::*;
    use crate::master::guests::absence::LocalGuestState;

    #[test]
    fn each_guest_that_may_have_run_is_listed_with_what_to_do() {
        let tree = Tree::from_text(
            "/etc/pve/storage.cfg = rbd: ceph\n/etc/pve/ha/resources.cfg = vm: 101\\n\\nvm: 102\n\
             /etc/pve/nodes/a/qemu-server/101.conf = scsi0: ceph:vm-101-disk-0\n\
             /etc/pve/nodes/b/qemu-server/102.conf = scsi0: ceph:vm-102-disk-0\n\
             /etc/pve/nodes/b/qemu-server/103.conf = scsi0: ceph:vm-103-disk-0\n\
             /etc/pve/nodes/b/qemu-server/104.conf = holodisk0: /dev/x\n\
             /etc/pve/nodes/b/qemu-server/105.conf = onboot: 1\n\
             /etc/pve/nodes/b/lxc/110.conf = onboot: 1\\nrootfs: local-lvm:vm-110-disk-0\n",
        );
        mark_as_pve9(&tree.root());
        let lost = LostNode {
            last_heard: Duration::ZERO,
            running_guests: Some((101..=104).map(|id| (id, FencingClass::Movable)).collect()),
            is_fenced: false,
            local_guests: LocalGuestState::MayRun,
            declared_dead_at: None,
        };

        let found = outcomes(&tree.root(), "b", &lost).unwrap();

        let wanted = [
            (101, "is on a"),
            (102, "is left to ha-manager"),
            (103, "say `cias dead b`"),
            (104, "has holodisk0"),
            (110, "`cias dead b` to restore it"),
        ];
        assert_eq!(found.len(), wanted.len(), "{found:#?}");
        for (id, part) in wanted {
            assert!(found[&id].contains(part), "{found:#?}");
        }
    }
}
