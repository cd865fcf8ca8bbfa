//! The forecast for a node that runs more VMs than its heartbeat names, or has sent no heartbeat.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;

use cias_cluster::testing::voting::single_voter_view;
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::defect::NodeDefect;
use cias_election::master::guest_lease::Heartbeat;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::PeerStatus;
use cias_host::system::Sysroot;
use cias_host::testing::Tree;
use cias_host::testing::cluster::join;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::testing::mark_as_pve9;
use cias_site::testing::example_site;
use cias_state::role::ELECTOR_VIEW_FILE;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::{Fate, Forecast, of_cluster, running};
use crate::inventory::{self, Targets};
use crate::moves::MoveRecord;
use crate::restore::restore_tests::{cluster, put};
use crate::{GuestMove, MoveMethod};

const VM_LIST: &str = "/etc/pve/nodes/b/cias-vms.json";
const MEMORY_MIB: u64 = 200 << 10;

/// Three nodes, of which b has the VMs 101 to 221 with 1 GiB each. All but the last one run.
fn site_with_a_full_node(settings: &str) -> (Tree, ElectorView) {
    let tree = cluster();
    let root = tree.root();
    join(tree.path(), "a", 1, &[("a", 1), ("b", 1), ("c", 1)]);
    let node = |name| format!("node {{\nname: {name}\nnodeid: 1\nquorum_votes: 1\n}}\n");
    let nodes = ["a", "b", "c"].map(node).concat();
    let corosync_conf = format!("nodelist {{\n{nodes}}}\n");
    put(&root, "/etc/pve/corosync.conf", &corosync_conf);
    for id in 101..=221 {
        let text = format!("memory: 1024\nvirtio0: a_mfs:{id}/disk.raw\n{settings}");
        put(&root, &config::vm_config_file("b", id), &text);
    }
    put(
        &root,
        VM_LIST,
        &format!("{:?}", (101..=220).collect::<Vec<_>>()),
    );

    let mut view = single_voter_view(ElectorPhase::Master);
    let peer = ElectionPeer {
        status: PeerStatus {
            name: "b".to_owned(),
            ..PeerStatus::default()
        },
        last_heard: view.written_at,
        heartbeat: Some((
            view.written_at,
            Heartbeat {
                guests: (101..=200).collect(),
                memory_mib: MEMORY_MIB,
                is_fenced: true,
                ..Heartbeat::default()
            },
        )),
    };
    view.peers.insert(MachineId([1; 16]), peer);
    view.fencing.heartbeat.memory_mib = MEMORY_MIB;
    (tree, view)
}

fn fate_of(root: &Sysroot, view: &ElectorView, id: u32) -> Fate {
    let site = example_site();
    let forecast = Forecast::read(root, &site, Some(view)).unwrap();
    let outlooks = forecast.for_loss_of("b").unwrap();
    outlooks.into_iter().find(|it| it.id == id).unwrap().fate
}

fn used_gib(root: &Sysroot, view: &ElectorView, node: &str) -> u64 {
    let inventory = inventory::of_nodes(root, view, Targets::Reachable).unwrap();
    (MEMORY_MIB - inventory.nodes[node].free_mib) >> 10
}

#[test]
fn a_vm_that_the_heartbeat_omits_has_the_fate_of_the_others_on_9() {
    let (tree, view) = site_with_a_full_node("");
    let root = tree.root();
    mark_as_pve9(&root);

    let of_first = fate_of(&root, &view, 101);
    assert!(matches!(of_first, Fate::StaysDown(_)), "{of_first:?}");
    assert_eq!(fate_of(&root, &view, 220), of_first);
    assert_eq!(fate_of(&root, &view, 221), Fate::Off);
}

#[test]
fn a_guest_that_ha_manager_has_moved_to_where_it_cannot_start_does_not_count_as_restarting() {
    let (tree, view) = site_with_a_full_node("hookscript: local:snippets/hook\n");
    let root = tree.root();
    mark_as_pve9(&root);
    put(&root, "/etc/pve/ha/resources.cfg", "vm: 101\n");
    let moved = GuestConfig::read(&root, &config::vm_config_file("b", 101)).unwrap();

    let fate_with = |snippets| {
        put(&root, "/etc/pve/nodes/a/cias-snippets.json", snippets);
        let site = example_site();
        let forecast = Forecast::read(&root, &site, Some(&view)).unwrap();
        forecast.after_move(&moved, "b", "a").unwrap()
    };
    assert_eq!(fate_with(r#"["local:snippets/hook"]"#), Fate::Restarts);
    let fate = fate_with("[]");
    assert!(
        matches!(&fate, Fate::StaysDown(it) if it.cause.contains("does not exist on a")),
        "{fate:?}"
    );
}

#[test]
fn the_masters_guests_stay_down_if_no_other_node_would_take_its_role() {
    let (tree, mut view) = site_with_a_full_node("");
    let [b, c] = [1, 2].map(|byte| MachineId([byte; 16]));
    let mut without_priority = view.peers[&b].clone();
    "c".clone_into(&mut without_priority.status.name);
    view.peers.insert(c, without_priority);
    view.peers.get_mut(&b).unwrap().status.phase = ElectorPhase::Master;
    view.voter_set.as_mut().unwrap().voters = VoteWeights::new([view.me, b, c], b);
    view.status.phase = ElectorPhase::Voter;
    view.status.priority = 50;

    for (defect, lacks_master) in [
        (None, false),
        (Some(NodeDefect::Unavailable), true),
        (Some(NodeDefect::DiskFull), true),
    ] {
        view.status.defect = defect;
        let fate = format!("{:?}", fate_of(&tree.root(), &view, 101));
        assert_eq!(fate.contains("can elect no Master"), lacks_master, "{fate}");
    }
}

#[test]
fn a_vm_that_the_heartbeat_omits_stays_down_on_3_2() {
    let (tree, view) = site_with_a_full_node("");
    let fate = fate_of(&tree.root(), &view, 220);
    assert!(
        matches!(&fate, Fate::StaysDown(obstacle) if obstacle.cause.contains("100 VMs")),
        "{fate:?}"
    );
}

#[test]
fn a_vm_that_was_off_does_not_count_as_running_once_the_last_heartbeat_is_forgotten() {
    let (tree, mut view) = site_with_a_full_node("onboot: 1\n");
    let root = tree.root();
    view.peers.clear();
    assert_ne!(fate_of(&root, &view, 220), Fate::Off);
    assert_eq!(fate_of(&root, &view, 221), Fate::Off);

    // A node of an earlier release publishes no list.
    std::fs::remove_file(root.path(VM_LIST)).unwrap();
    assert_ne!(fate_of(&root, &view, 221), Fate::Off);
    running::publish(&root, "b").unwrap();
    assert_eq!(fate_of(&root, &view, 221), Fate::Off);
}

#[test]
fn the_vms_that_the_heartbeat_omits_take_memory() {
    let (tree, mut view) = site_with_a_full_node("onboot: 1\n");
    let root = tree.root();
    assert_eq!(used_gib(&root, &view, "b"), 120);

    // A node of an earlier release publishes no list.
    std::fs::remove_file(root.path(VM_LIST)).unwrap();
    assert_eq!(used_gib(&root, &view, "b"), 121);

    // A heartbeat that is not full is newer than any list.
    put(&root, VM_LIST, "[101,220]");
    let peer = view.peers.values_mut().next().unwrap();
    peer.heartbeat.as_mut().unwrap().1.guests = [101].into();
    assert_eq!(used_gib(&root, &view, "b"), 1);
}

#[test]
fn a_migrating_guest_takes_memory_of_its_target_once_from_beginning_to_end() {
    for (kind, boot) in [(GuestKind::Vm, 0), (GuestKind::Lxc, 0), (GuestKind::Lxc, 1)] {
        let (tree, view) = site_with_a_full_node("");
        let root = tree.root();
        mark_as_pve9(&root);
        let planned = GuestMove {
            kind,
            ..GuestMove::new(300, "b", "a", MoveMethod::Migrate)
        };
        MoveRecord::commanded(planned).write(&root).unwrap();

        for owner in ["b", "a"] {
            let file = kind.config_file(owner, 300);
            put(&root, &file, &format!("memory: 4096\nonboot: {boot}\n"));
            assert_eq!(used_gib(&root, &view, "a"), 4, "{kind:?} on {owner}");
            std::fs::remove_file(root.path(&file)).unwrap();
        }
    }
}

#[test]
fn a_forecast_opens_each_file_once() {
    let (tree, mut view) = site_with_a_full_node("onboot: 1\n");
    let root = tree.root();
    mark_as_pve9(&root);
    put(&root, "/etc/pve/ha/rules.cfg", "");
    view.written_at = cias_host::clock::monotonic();
    put(
        &root,
        ELECTOR_VIEW_FILE,
        &serde_json::to_string(&view).unwrap(),
    );

    let watcher = inotify::init(CreateFlags::NONBLOCK).unwrap();
    for directory in ["", "ha", "nodes/b", "nodes/b/qemu-server"] {
        // The kernel merges equal events, unless another comes between them.
        let events = WatchFlags::OPEN | WatchFlags::CLOSE_NOWRITE;
        let path = root.path(&format!("/etc/pve/{directory}"));
        inotify::add_watch(&watcher, path, events).unwrap();
    }
    assert_eq!(of_cluster(&root, &example_site()).unwrap().len(), 121);

    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(watcher, &mut buffer);
    let mut opens = BTreeMap::<String, u32>::new();
    while let Ok(event) = events.next() {
        if let Some(name) = event.file_name()
            && event.events() == ReadFlags::OPEN
        {
            *opens.entry(name.to_string_lossy().into()).or_default() += 1;
        }
    }
    assert!(opens.contains_key("storage.cfg") && opens.contains_key("220.conf"));
    opens.retain(|_, count| *count > 1);
    assert_eq!(opens, BTreeMap::new());
}
