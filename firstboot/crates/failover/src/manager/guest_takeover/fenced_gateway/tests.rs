use std::collections::BTreeMap;
use std::ops::Range;

use cias_cluster::testing::voting::single_voter_view;
use cias_cluster::voting::node::VotingNode;
use cias_cluster::voting::view::{self, FailoverReport};
use cias_election::founder::MachineId;
use cias_election::master::guest_lease::Heartbeat;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::wire::PeerStatus;
use cias_guests::{GuestMove, MoveMethod};
use cias_host::testing::{Tree, cluster};
use cias_site::testing::example_with;
use cias_state::role::ELECTOR_VIEW_FILE;
use cias_storage::backup::LOCAL_GATEWAY_ARCHIVE;

use super::*;

const GATEWAY: &str = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
                       netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n";

const GATEWAY_RECORD: &str = "/etc/pve/priv/cias/gateway-machine/record.json";

/// The Master `a`, while `b` is offline with the gateway VM and the HA resource `vm:101`.
struct Master {
    tree: Tree,
    manager: Arc<FailoverManager>,
    watch: GatewayWatch,
    peers: BTreeMap<MachineId, ElectionPeer>,
}

impl Master {
    fn new(more: &str) -> Self {
        let tree = Tree::from_text("/run/cias/\n/var/lib/cias/\n");
        let mut node = VotingNode::example(tree.root());
        node.node.site = example_with(&format!("{GATEWAY}{more}")).into();
        let master = Self {
            tree,
            manager: FailoverManager::new(node, None, FailoverReport::default()),
            watch: GatewayWatch::default(),
            peers: BTreeMap::new(),
        };

        master.set_online(0);
        master.put("/var/lib/pve-cluster/config.db", "");
        master.put("/etc/pve/storage.cfg", "dir: local\n\tpath /var/lib/vz\n");
        master.put(GATEWAY_RECORD, r#"{"is_imported":true}"#);
        master.put(LOCAL_GATEWAY_ARCHIVE, "archive");
        master.put(
            &config::vm_config_file("b", 100),
            "onboot: 1\nvirtio0: local:100/vm-100-disk-0.raw\n",
        );
        master.set_node_status("active", "active");
        master.set_resource("b", "started");
        master
    }

    fn put(&self, path: &str, text: &str) {
        cluster::put(&self.tree.root().path(path), text);
    }

    fn set_online(&self, online: u8) {
        let nodes = [("a", 1), ("b", online), ("c", 1)];
        cluster::join(self.tree.path(), "a", 1, &nodes);
    }

    fn set_node_status(&self, state: &str, mode: &str) {
        let text = format!(r#"{{"state":"{state}","mode":"{mode}","results":{{}}}}"#);
        self.put("/etc/pve/nodes/b/lrm_status", &text);
    }

    fn set_resource(&self, node: &str, state: &str) {
        let text =
            format!(r#"{{"service_status":{{"vm:101":{{"node":"{node}","state":"{state}"}}}}}}"#);
        self.put("/etc/pve/ha/manager_status", &text);
    }

    /// Polls every ten of these `seconds`, and returns whether the gateway VM has been taken.
    fn takes_during(&mut self, seconds: Range<u64>) -> bool {
        let root = self.tree.root();
        for second in seconds.step_by(10) {
            let mut view = single_voter_view(ElectorPhase::Master);
            view.fencing.heartbeat.has_lease = true;
            view::publish(&root, ELECTOR_VIEW_FILE, &view).unwrap();
            view.written_at = Duration::from_secs(second);
            view.peers.clone_from(&self.peers);
            self.watch.poll(&self.manager, &view, 100).unwrap();
        }
        !moves::open(&root).unwrap().is_empty()
    }
}

#[test]
fn the_gateway_is_restored_once_ha_manager_has_recovered_a_resource_of_its_node() {
    for (node, state) in [("c", "started"), ("b", "recovery")] {
        let mut master = Master::new("");
        assert!(!master.takes_during(0..60));
        master.set_resource("b", "fence");
        assert!(!master.takes_during(60..300));

        master.set_resource(node, state);
        assert!(master.takes_during(300..310));
        let root = master.tree.root();
        let method = MoveMethod::Restore(LOCAL_GATEWAY_ARCHIVE.to_owned());
        assert_eq!(
            moves::open(&root).unwrap(),
            [MoveRecord::automatic(GuestMove::new(100, "b", "a", method))]
        );
        assert!(taken_from::contains(&root, "b").unwrap());
    }
}

#[test]
fn the_watchdog_gets_its_time_even_if_a_resource_moves_sooner() {
    let mut master = Master::new("");
    master.takes_during(0..10);
    master.set_resource("c", "started");
    assert!(!master.takes_during(10..100));
    assert!(master.takes_during(100..110));
}

#[test]
fn a_node_whose_watchdog_was_not_armed_keeps_the_gateway() {
    for (state, mode, resource) in [
        ("wait_for_agent_lock", "active", "started"),
        ("active", "restart", "started"),
        ("active", "disarm", "started"),
        ("active", "active", "stopped"),
    ] {
        let mut master = Master::new("");
        master.set_node_status(state, mode);
        master.set_resource("b", resource);
        master.takes_during(0..60);
        master.set_resource("c", "started");
        assert!(!master.takes_during(60..300), "{state} {mode} {resource}");
    }
}

#[test]
fn a_node_that_may_have_been_back_keeps_the_gateway() {
    let mut master = Master::new("");
    master.takes_during(0..60);
    master.set_resource("c", "started");
    master.set_online(1);
    master.takes_during(60..70);
    master.set_online(0);
    assert!(!master.takes_during(70..300));

    let mut master = Master::new("");
    master.takes_during(0..60);
    master.set_resource("c", "started");
    assert!(!master.takes_during(200..500), "nobody has watched");
}

#[test]
fn a_site_that_leaves_its_guests_alone_keeps_the_gateway_down() {
    let mut master = Master::new("[guests]\ntakeover = \"leave\"\n");
    master.takes_during(0..60);
    master.set_resource("c", "started");
    assert!(!master.takes_during(60..300));
}

#[test]
fn a_vm_100_that_is_not_the_recorded_gateway_is_an_ordinary_guest() {
    for record in ["{}", r#"{"is_imported":true,"macs":["02:00:00:00:00:01"]}"#] {
        let mut master = Master::new("");
        master.put(GATEWAY_RECORD, record);
        master.takes_during(0..60);
        master.set_resource("c", "started");
        assert!(!master.takes_during(60..300), "{record}");
    }
}

#[test]
fn of_two_servers_with_the_nodes_name_the_one_heard_last_tells_whether_the_gateway_ran() {
    for was_running in [true, false] {
        let mut master = Master::new("");
        for (number, runs_gateway) in [(1, !was_running), (2, was_running)] {
            let last_heard = Duration::from_secs(number.into());
            let heartbeat = Heartbeat {
                guests: runs_gateway.then_some(100).into_iter().collect(),
                has_lease: true,
                ..Heartbeat::default()
            };
            let peer = ElectionPeer {
                status: PeerStatus {
                    name: "b".to_owned(),
                    ..PeerStatus::default()
                },
                last_heard,
                heartbeat: Some((last_heard, heartbeat)),
            };
            master.peers.insert(MachineId([number; 16]), peer);
        }

        master.takes_during(100..160);
        master.set_resource("c", "started");
        assert_eq!(master.takes_during(160..300), was_running);
    }
}
