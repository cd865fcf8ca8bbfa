//! What `cias status` predicts for a guest whose node fails, and what `cias leave` says about failover.
//! The lab's scenario `prediction` compares such predictions with what happens.

use cias_cluster::voting::view::ElectorView;
use cias_host::clock;
use serde_json::{Value, json};

use super::PeerState::{Alive, Died};
use super::pve9::{QDEVICE, pve9_master};
use super::{assert_prints, id, master};
use crate::support::node::Node;

const CONFIG: &str = "etc/pve/nodes/b/qemu-server/101.conf";
const RESOURCES: &str = "etc/pve/ha/resources.cfg";
const RULES: &str = "etc/pve/ha/rules.cfg";
const MANAGER_STATUS: &str = "etc/pve/ha/manager_status";
const LRM_STATUS: &str = "etc/pve/nodes/b/lrm_status";
const NO_MOOSEFS: &str = "[moosefs]\nenable = false\n";

/// Runs VM 101 on the node `b`, with a shared disk and `more` settings, as an HA resource of CIAS.
pub(super) fn with_vm(node: Node, more: &str) -> Node {
    node.put(
        CONFIG,
        format!("onboot: 1\nvirtio0: a_mfs:101/a.raw\n{more}\n"),
    );
    report_running_on_b(&node, 101);

    for (name, bridges) in [
        ("a", json!([])),
        ("b", json!(["only-b", "not-a"])),
        ("c", json!(["not-a"])),
    ] {
        node.put(
            &format!("etc/pve/nodes/{name}/cias-bridges.json"),
            bridges.to_string(),
        );
    }
    if node.path("etc/pve/corosync.conf").exists() {
        node.put(
            RESOURCES,
            "vm: 101\n\tcomment added by CIAS\n\tmax_restart 60\n",
        );
        node.put("etc/pve/priv/cias/ha-resources/101", "");
        node.put(MANAGER_STATUS, manager_status("started", 0));
        node.put(LRM_STATUS, r#"{"state":"active","mode":"active"}"#);
    }
    node
}

fn report_running_on_b(node: &Node, guest: u32) {
    let mut view: ElectorView = serde_json::from_str(&node.read("run/cias/guard.json")).unwrap();
    let peer = view.peers.get_mut(&id(1)).unwrap();
    peer.heartbeat.as_mut().unwrap().1.guests.insert(guest);
    node.put("run/cias/guard.json", serde_json::to_vec(&view).unwrap());
}

fn manager_status(state: &str, age_seconds: u64) -> String {
    let resources = json!({"vm:101": {"node": "b", "state": state}});
    json!({"timestamp": clock::unix_now() - age_seconds, "service_status": resources}).to_string()
}

/// `wanted` is the first guest's outcome, and after a space a part of its cause.
pub(super) fn assert_predicts(node: &Node, wanted: &str) {
    let (stdout, _) = node.assert_exit(0, &["status", "--json"]);
    let status: Value = serde_json::from_str(&stdout).unwrap();
    let found = &status["guests"][0]["failover"];
    let (outcome, cause) = wanted.split_once(' ').unwrap_or((wanted, ""));
    assert!(
        found["outcome"] == outcome && found["cause"].to_string().contains(cause),
        "found {found}, wanted {wanted}: {}",
        status["guests_hidden"]
    );
    assert_eq!(found["remedy"].is_null(), cause.is_empty(), "{found}");
}

#[test]
fn a_guests_settings_decide_on_each_platform() {
    for (line, on_pve3, on_pve9) in [
        ("unused0: local:101/b.raw", "restarts", "restarts"),
        (
            "ide2: local:iso/a.iso,media=cdrom",
            "restarts",
            "stays-down CD in ide2",
        ),
        (
            "virtio1: local:101/b.raw",
            "stays-down local disk",
            "stays-down virtio1",
        ),
        ("hostpci0: 01:00.0", "stays-down PCI", "stays-down hostpci0"),
        ("startup: order=1", "restarts", "stays-down startup"),
        ("usb0: spice,usb3=1", "restarts", "restarts"),
        ("serial0: socket", "restarts", "restarts"),
        ("memory: 7168", "restarts", "restarts"),
        ("memory: 7169", "stays-down memory", "may-stay-down memory"),
        (
            "net0: bridge=only-b",
            "stays-down only-b",
            "stays-down only-b",
        ),
        ("net0: bridge=not-a", "restarts", "may-stay-down not-a"),
    ] {
        assert_predicts(&with_vm(master(&[Alive, Alive], ""), line), on_pve3);
        assert_predicts(&with_vm(pve9_master(&[Alive, Alive], ""), line), on_pve9);
    }

    let restoring = master(&[Alive, Alive], "[guests]\nrestore_minutes = 'auto'\n");
    let node = with_vm(restoring, "virtio1: local:101/b.raw");
    assert_predicts(&node, "needs-restore 30 min");
}

/// On Proxmox VE 9, no other guest is restored automatically.
#[test]
fn no_restore_is_promised_for_a_gateway_with_a_replica() {
    let site = "[gateway]\nkind = 'appliance'\nproxmox_address = '192.0.2.2'\n\
                netmask = '255.255.255.0'\ngateway = '192.0.2.1'\n";
    let node = with_vm(pve9_master(&[Alive, Alive], ""), "");
    let site_file = "etc/cias/site.toml";
    std::fs::write(node.path(site_file), node.read(site_file) + site).unwrap();
    node.put(
        "etc/pve/priv/cias/gateway-machine/record.json",
        r#"{"is_imported": true}"#,
    );
    node.put(
        &CONFIG.replace("101", "100"),
        "virtio0: local-zfs:vm-100-disk-0\n",
    );
    report_running_on_b(&node, 100);
    assert_predicts(&node, "needs-restore gateway VM");

    node.put("etc/pve/replication.cfg", "local: 100-0\n\ttarget c\n");
    assert_predicts(&node, "stays-down replica");
}

#[test]
fn ha_managers_own_state_decides() {
    let rule = "node-affinity: pin\n\tresources vm:101\n\tnodes b:2\n";
    for (file, text, wanted) in [
        (RESOURCES, "", "stays-down removed by hand"),
        (
            RESOURCES,
            "vm: 101\n\tstate ignored\n",
            "stays-down ignored",
        ),
        (RESOURCES, "vm: 101\n\tstate stopped\n", "stays-off"),
        (RULES, rule, "restarts"),
        (RULES, &format!("{rule}\tstrict 1\n"), "stays-down rule pin"),
        (
            MANAGER_STATUS,
            &manager_status("error", 0),
            "stays-down given up",
        ),
        (
            MANAGER_STATUS,
            &manager_status("started", 999),
            "may-stay-down charge",
        ),
        (
            LRM_STATUS,
            r#"{"state":"active","mode":"disarm"}"#,
            "may-stay-down charge",
        ),
    ] {
        let node = with_vm(pve9_master(&[Alive, Alive], ""), "");
        node.put(file, text);
        assert_predicts(&node, wanted);
    }
}

#[test]
fn the_other_nodes_must_be_able_to_go_on() {
    for (node, wanted) in [
        (pve9_master(&[Alive], ""), "stays-down three votes"),
        (
            pve9_master(&[Alive, Died], ""),
            "stays-down if a second node fails, the other nodes have no quorum",
        ),
        (
            pve9_master(&[Died, Died], ""),
            "stays-down \"the other nodes have no quorum",
        ),
        (pve9_master(&[Died, Alive], ""), "restarts"),
        (master(&[Alive, Died], ""), "stays-down no Master"),
        (master(&[Died, Alive], ""), "restarts"),
        (
            master(&[Alive, Alive], "[moosefs]\ngoal = 1\n"),
            "may-stay-down one copy",
        ),
        (
            master(&[Alive, Alive], "[guests]\ntakeover = 'leave'\n"),
            "stays-down takeover",
        ),
    ] {
        assert_predicts(&with_vm(node, ""), wanted);
    }
}

#[test]
fn a_container_that_nobody_restarts_is_named_with_what_to_change() {
    let node = pve9_master(&[Alive, Alive], "");
    node.put("etc/pve/nodes/b/lxc/110.conf", "rootfs: a_mfs:110/a.raw\n");
    assert_predicts(&node, "stays-off");

    node.put("etc/pve/nodes/b/cias-containers.json", "[110]");
    let line = "guest 110 would stay down if its node failed: \"Start at boot\" is off; turn that option on";
    assert_prints(&node, "status", 0, &[line]);

    let node = master(&[Alive, Alive], "");
    node.put("etc/pve/nodes/b/openvz/110.conf", "ONBOOT=\"yes\"\n");
    assert_predicts(&node, "stays-down OpenVZ");
}

#[test]
fn the_plan_of_a_departure_says_when_it_ends_failover() {
    for (node, remedy) in [
        (master(&[Alive; 3], NO_MOOSEFS), None),
        (master(&[Alive; 2], NO_MOOSEFS), Some("a witness")),
        (
            pve9_master(&[Alive; 2], ""),
            Some("a witness and a QDevice"),
        ),
        (pve9_master(&[Alive; 2], QDEVICE), Some("a witness")),
        (master(&[Alive], NO_MOOSEFS), None),
    ] {
        node.stub("pct", Some("true"));
        let (plan, _) = node.assert_exit(0, &["leave", "--dry-run"]);
        let line = plan.lines().find(|it| it.contains("this ends failover"));
        assert_eq!(
            line.and_then(|it| it.rsplit(", or ").next()),
            remedy,
            "{plan}"
        );
    }
}
