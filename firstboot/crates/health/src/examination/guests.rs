//! Findings about guests that run on two nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::master::guest_lease::Heartbeat;
use cias_host::system::Sysroot;
use cias_host::wait::within;
use cias_platform::guests::GuestKind;
use cias_platform::guests::local::{self, VM_PID_DIR};
use cias_platform::guests::settings::GuestSettings;
use cias_platform::pmxcfs;
use cias_status_page::problem::{FindingKind, Problem};
use serde::{Deserialize, Serialize};

use super::compare::ExaminedNode;

/// How long `/etc/pve` may take to say who owns a guest.
const PMXCFS_LOOKUP_TIMEOUT: Duration = Duration::from_millis(400);

/// The guests that run on one node, by their processes. Frozen ones are left out, and so are both
/// ends of a live migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunningGuests {
    pub(crate) vms: BTreeSet<u32>,
    pub(crate) containers: BTreeSet<u32>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    lxc: BTreeSet<u32>,
}

impl RunningGuests {
    /// The running guests of this node.
    pub(crate) fn read(root: &Sysroot) -> Self {
        let frozen = ElectorView::read_last(root).map_or_default(|view| view.fencing.frozen);
        let vms = &local::guests_with_processes(root, GuestKind::Vm) - &frozen;
        Self {
            vms: without_migrating(root, vms),
            containers: local::guests_with_processes(root, GuestKind::OpenVz),
            lxc: local::guests_with_processes(root, GuestKind::Lxc),
        }
    }

    /// The running VMs of a node that has not reported any. Its heartbeat does not name containers.
    pub(crate) fn from_heartbeat(root: &Sysroot, heartbeat: &Heartbeat) -> Self {
        let vms = &heartbeat.guests - &heartbeat.frozen_guests();
        Self {
            vms: without_migrating(root, vms),
            ..Self::default()
        }
    }
}

/// Leaves out the VMs that have the lock of a migration. All stay in if `/etc/pve` does not answer.
fn without_migrating(root: &Sysroot, vms: BTreeSet<u32>) -> BTreeSet<u32> {
    let root = root.clone();
    let mut settled = vms.clone();
    let filter = move || {
        let nodes = pmxcfs::node_names(&root);
        settled.retain(|id| {
            let config = nodes
                .iter()
                .find_map(|node| root.read_trimmed(&GuestKind::Vm.config_file(node, *id)));
            !config.is_some_and(|config| {
                GuestSettings::parse(GuestKind::Vm, &config).lock() == Some("migrate")
            })
        });
        settled
    };
    within(PMXCFS_LOOKUP_TIMEOUT, filter).unwrap_or(vms)
}

/// The node that has a guest's configuration, if `/etc/pve` answers.
pub(crate) fn owner(root: &Sysroot, kind: GuestKind, id: u32) -> Option<String> {
    let root = root.clone();
    let find = move || {
        pmxcfs::node_names(&root)
            .into_iter()
            .find(|node| root.exists(&kind.config_file(node, id)))
    };
    within(PMXCFS_LOOKUP_TIMEOUT, find).flatten()
}

/// A finding for each copy of a guest that runs on several nodes, except for the copy on its owner.
pub(crate) fn running_twice(
    examined: &[ExaminedNode],
    owner: impl Fn(GuestKind, u32) -> Option<String>,
) -> Vec<Problem> {
    let mut findings = Vec::new();
    for kind in GuestKind::ALL {
        let mut hosts: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
        for ExaminedNode { peer, guests, .. } in examined {
            let ids = match kind {
                GuestKind::Vm => &guests.vms,
                GuestKind::OpenVz => &guests.containers,
                GuestKind::Lxc => &guests.lxc,
            };
            for id in ids {
                hosts.entry(*id).or_default().push(&peer.name);
            }
        }

        for (id, nodes) in hosts.into_iter().filter(|(_, nodes)| nodes.len() > 1) {
            let problem = |message| {
                Problem::of_kind(FindingKind::RunsTwice, format!("runs-twice:{id}"), message)
            };
            let twice = format!(
                "guest {id} RUNS TWICE, on {}, which destroys a shared disk",
                nodes.join(" and ")
            );
            let Some(owner) = owner(kind, id).filter(|owner| nodes.contains(&owner.as_str()))
            else {
                let message =
                    format!("{twice}: end all copies but one at once, then check its file systems");
                findings.push(problem(message).on(nodes[0]));
                continue;
            };

            let message = format!(
                "{twice}: it belongs to {owner}, so end this copy, then check its file systems"
            );
            let remedy = match kind {
                GuestKind::Vm => format!("kill -KILL $(cat {VM_PID_DIR}/{id}.pid)"),
                GuestKind::OpenVz => format!("vzctl stop {id} --fast"),
                GuestKind::Lxc => format!("lxc-stop -n {id} --kill"),
            };
            for node in nodes.iter().filter(|node| **node != owner) {
                findings.push(problem(message.clone()).on(node).with_command(&remedy));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use cias_cluster::peers::ClusterPeer;
    use cias_host::testing::Tree;

    use super::*;

    fn node_running(name: &str, vms: &[u32], containers: &[u32]) -> ExaminedNode {
        ExaminedNode {
            peer: ClusterPeer {
                name: name.to_owned(),
                address: [10, 0, 0, 1].into(),
                keys: None,
                in_maintenance: false,
            },
            report: Err(String::new()),
            clock_offset: 0,
            is_heard: true,
            guests: RunningGuests {
                vms: vms.iter().copied().collect(),
                containers: containers.iter().copied().collect(),
                ..RunningGuests::default()
            },
        }
    }

    #[test]
    fn only_the_copy_on_a_node_that_does_not_own_the_guest_is_to_be_ended() {
        let examined = [
            node_running("a", &[101, 102], &[110]),
            node_running("b", &[101], &[]),
            node_running("c", &[103], &[110]),
        ];
        let remedies = |owner: Option<&str>| -> Vec<(String, Option<String>)> {
            let findings = running_twice(&examined, |_, _| owner.map(str::to_owned));
            assert!(
                findings[0]
                    .message
                    .starts_with("guest 101 RUNS TWICE, on a and b"),
                "{findings:?}"
            );
            findings
                .into_iter()
                .map(|finding| (finding.node, finding.command))
                .collect()
        };

        let end_vm = (
            "b".to_owned(),
            Some("kill -KILL $(cat /var/run/qemu-server/101.pid)".to_owned()),
        );
        let end_container = ("c".to_owned(), Some("vzctl stop 110 --fast".to_owned()));
        assert_eq!(remedies(Some("a")), [end_vm, end_container]);
        assert_eq!(
            remedies(None),
            [("a".to_owned(), None), ("a".to_owned(), None)]
        );
    }

    #[test]
    fn a_heartbeat_stands_in_for_a_node_that_does_not_answer() {
        let tree =
            Tree::from_text("/etc/pve/nodes/a/qemu-server/102.conf = memory: 32\\nlock: migrate\n");
        let sent = |frozen: &str| -> Heartbeat {
            let text = format!(r#"{{"guests":[101,102],"frozen":"{frozen}"}}"#);
            serde_json::from_str(&text).unwrap()
        };
        let heartbeat = sent("none");
        assert_eq!(
            RunningGuests::from_heartbeat(&tree.root(), &heartbeat).vms,
            [101].into()
        );

        let heartbeat = sent("movable");
        assert_eq!(
            RunningGuests::from_heartbeat(&tree.root(), &heartbeat),
            RunningGuests::default()
        );
    }
}
