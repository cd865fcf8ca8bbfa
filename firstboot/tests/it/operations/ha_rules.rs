//! Plans and predictions for guests with HA rules, replication jobs and snippets. The lab's scenarios
//! `maintenance` and `prediction` carry them out.

use std::fmt::Write as _;

use cias_cluster::voting::view::ElectorView;
use cias_guests::inventory::publish_snippets;
use cias_guests::moves::MoveRecord;
use cias_guests::{GuestMove, MoveMethod};
use serde_json::{Map, Value, json};

use super::PeerState::Alive;
use super::commands::IDLE_PEER;
use super::pve9::pve9_master;
use super::survival::{assert_predicts, with_vm};
use super::{assert_prints, pve_snapshot};
use crate::support::node::Node;

const RULES: &str = "etc/pve/ha/rules.cfg";
const RESOURCES: &str = "etc/pve/ha/resources.cfg";
const MANAGER_STATUS: &str = "etc/pve/ha/manager_status";
const MARKER: &str = "etc/pve/priv/cias/maintenance/a";
const PLAN: &str = "maintenance on --dry-run";
const PREFER_A: &str = "node-affinity: home\n\tnodes a\n\tresources ct:701\n\n";
const APART: &str = "resource-affinity: apart\n\taffinity negative\n\tresources ct:701,ct:702\n\n";
const TOGETHER: &str =
    "resource-affinity: pair\n\taffinity positive\n\tresources ct:701,ct:702\n\n";

/// The Master `a` of three nodes. The containers from 701 on are HA resources with these nodes and
/// states.
fn with_containers(places: &[(&str, &str)], rules: &str) -> Node {
    let node = pve9_master(&[Alive, Alive], "");
    let mut list = String::new();
    let mut resources = String::new();
    let mut services = Map::new();
    for (id, (name, state)) in (701..).zip(places) {
        node.put(
            &format!("etc/pve/nodes/{name}/lxc/{id}.conf"),
            "memory: 512\n",
        );
        if (*name, *state) == ("a", "started") {
            writeln!(list, "{id} running name").unwrap();
        }
        writeln!(resources, "ct: {id}\n\tstate {state}\n").unwrap();
        services.insert(format!("ct:{id}"), json!({"node": name, "state": state}));
    }
    node.put(RESOURCES, resources);
    node.put(
        MANAGER_STATUS,
        json!({"service_status": services}).to_string(),
    );
    node.put(RULES, rules);
    node.stub("pct", Some(&format!("echo '{list}'")));
    node
}

#[test]
fn a_plan_names_the_nodes_that_the_rules_leave() {
    let strict = "node-affinity: licence\n\tnodes a,b\n\tresources ct:701\n\tstrict 1\n\n";
    let by_ha = |nodes| format!("guest 701 goes to {nodes}, as ha-manager decides");
    for (rules, other, code, wanted) in [
        (PREFER_A, "b", 0, by_ha("b or c")),
        (APART, "b", 0, by_ha("c")),
        (APART, "c", 0, by_ha("b")),
        (strict, "b", 0, by_ha("b")),
        (
            &format!("{strict}{APART}"),
            "b",
            5,
            "apart from guest 702 on b".to_owned(),
        ),
        (
            &strict.replace("a,b", "a"),
            "b",
            5,
            "licence keeps it off c".to_owned(),
        ),
    ] {
        let node = with_containers(&[("a", "started"), (other, "started")], rules);
        assert_prints(&node, PLAN, code, &[&wanted]);
        if code != 0 {
            let stop = format!("{PLAN} --stop-guests");
            assert_prints(&node, &stop, 0, &["guest 701 is SHUT DOWN until"]);
        }
    }
}

/// A rule of the dialogue's "Avoid Nodes".
fn avoiding(nodes: &str, resource: &str) -> String {
    format!(
        "node-affinity: away\n\taffinity negative\n\tnodes {nodes}\n\tresources {resource}\n\tstrict 1\n\n"
    )
}

#[test]
fn a_plan_keeps_a_guest_off_the_nodes_that_its_rule_avoids() {
    let soft = |nodes| avoiding(nodes, "ct:701").replace("\tstrict 1\n", "");
    for (rules, code, wanted) in [
        (avoiding("c", "ct:701"), 0, "701 goes to b, as ha-manager"),
        (avoiding("b", "ct:701"), 0, "701 goes to c, as ha-manager"),
        (avoiding("b,c", "ct:701"), 5, "away keeps it off b"),
        (soft("c"), 0, "701 goes to b, as ha-manager"),
        (soft("b,c"), 0, "701 goes to b or c, as ha-manager"),
    ] {
        assert_prints(
            &with_containers(&[("a", "started")], &rules),
            PLAN,
            code,
            &[wanted],
        );
    }
}

#[test]
fn a_prediction_minds_avoided_nodes_unless_ha_manager_drops_the_rule() {
    let node = with_vm(pve9_master(&[Alive, Alive], ""), "");
    for (nodes, wanted) in [
        ("c", "restarts"),
        ("b", "restarts"),
        ("a,c", "stays-down rule away"),
        ("a,b,c", "restarts"),
        ("a:1,c", "restarts"),
    ] {
        node.put(RULES, avoiding(nodes, "vm:101"));
        assert_predicts(&node, wanted);
    }
}

#[test]
fn an_unknown_part_of_a_rule_or_a_resource_leaves_no_promise() {
    let rule =
        |more: &str| format!("node-affinity: new\n\tresources vm:101\n\tnodes a\n\t{more}\n");
    let of_other = "zone-affinity: new\n\tresources vm:102\n\n";
    let apart = "resource-affinity: apart\n\tresources vm:101,vm:102\n";
    for (file, text, unknown) in [
        (RULES, rule("weight 3"), "`weight 3` in the HA rule new"),
        (RULES, rule("affinity mild"), "`affinity mild`"),
        (RULES, rule("strict soft"), "`strict soft`"),
        (RULES, rule("nodes a:high"), "`nodes a:high`"),
        (
            RULES,
            rule("resources vm:101,tag:web"),
            "`resources vm:101,tag:web`",
        ),
        (
            RULES,
            rule("nodes b\n\tstrict 1\n\tunless fenced"),
            "`unless fenced`",
        ),
        (
            RULES,
            "zone-affinity: new\n\ttags web\n".to_owned(),
            "the type `zone-affinity`",
        ),
        (RULES, apart.to_owned(), "the lack of `affinity`"),
        (
            RULES,
            format!("{of_other}{apart}\taffinity negative\n"),
            "the type `zone-affinity`",
        ),
        (RULES, of_other.to_owned(), ""),
        (RULES, rule("weight 3\n\tdisable 1"), ""),
        (RULES, rule("affinity positive\n\tcomment mine"), ""),
        (
            RESOURCES,
            "vm: 101\n\tgroup near\n".to_owned(),
            "`group near` in the HA resource",
        ),
        (
            RESOURCES,
            "vm: 101\n\tstate standby\n".to_owned(),
            "`state standby`",
        ),
        (
            RESOURCES,
            "vm: 101\n\tfailback later\n".to_owned(),
            "`failback later`",
        ),
        (RESOURCES, "pod: 101\n".to_owned(), "the type `pod`"),
        (
            RESOURCES,
            "vm: 101\n\tauto-rebalance 0\n\tfailback 0\n".to_owned(),
            "",
        ),
    ] {
        let node = with_vm(pve9_master(&[Alive, Alive], ""), "");
        node.put(file, text);
        if unknown.is_empty() {
            assert_predicts(&node, "restarts");
        } else {
            assert_predicts(&node, &format!("may-stay-down does not know {unknown}"));
        }
    }
}

#[test]
fn a_guest_with_an_unknown_rule_is_not_moved() {
    let rules = PREFER_A.replace("nodes a", "nodes a\n\tweight 3");
    let refusal = "guest 701 cannot move: CIAS does not know `weight 3` in the HA rule home";
    let node = with_containers(&[("a", "started")], &rules);
    assert_prints(&node, PLAN, 5, &[refusal, "--stop-guests"]);

    let node = with_containers(&[("a", "stopped")], &rules);
    assert_prints(&node, "leave --dry-run", 5, &[refusal]);
}

/// Sets the value at this `path` of keys in ha-manager's status.
fn set_in_status(node: &Node, path: &[&str], value: &Value) {
    let mut status: Value = serde_json::from_str(&node.read(MANAGER_STATUS)).unwrap();
    path.iter()
        .fold(&mut status, |it, key| &mut it[key])
        .clone_from(value);
    node.put(MANAGER_STATUS, status.to_string());
}

#[test]
fn an_unknown_word_in_ha_managers_status_leaves_no_promise_and_prevents_no_maintenance() {
    for (path, value, word) in [
        (&["pause"][..], json!({}), "pause"),
        (&["node_status", "c"], json!("draining"), "draining"),
        (&["node_request", "c", "cordon"], json!(1), "cordon"),
        (&["service_status", "vm:101", "pinned"], json!(1), "pinned"),
        (
            &["service_status", "vm:101", "state"],
            json!("parked"),
            "parked",
        ),
    ] {
        let node = with_vm(pve9_master(&[Alive, Alive], ""), "");
        set_in_status(&node, path, &value);
        assert_predicts(&node, &format!("may-stay-down does not know `{word}`"));
    }

    let node = with_containers(&[("a", "started")], "");
    set_in_status(&node, &["pause"], &json!(1));
    assert_prints(
        &node,
        PLAN,
        0,
        &["guest 701 may move to any node or fail to move, as CIAS does not know `pause`"],
    );
}

#[test]
fn while_ha_is_disarmed_no_guest_restarts_and_no_node_is_evacuated() {
    const ARM: &str = "`ha-manager crm-command arm-ha`";
    for (mode, state) in [("freeze", "disarmed"), ("ignore", "disarming")] {
        let disarm = json!({"mode": mode, "state": state});
        let node = with_vm(pve9_master(&[Alive, Alive], ""), "");
        set_in_status(&node, &["disarm"], &disarm);
        assert_predicts(&node, "stays-down HA is disarmed");
        assert_prints(&node, "status", 0, &[ARM]);

        // ha-manager would ignore the maintenance of a node that has none of its guests, too.
        for host in ["a", "b"] {
            let node = with_containers(&[(host, "started")], "");
            set_in_status(&node, &["disarm"], &disarm);
            let before = pve_snapshot(&node);
            for command in ["maintenance on --stop-guests", "leave --yes"] {
                assert_prints(&node, command, 5, &[ARM]);
            }
            assert_eq!(pve_snapshot(&node), before);
        }
    }
}

#[test]
fn a_stopped_guest_leaves_for_a_node_that_its_rules_allow() {
    for (rules, other, wanted) in [
        (APART, ("b", "stopped"), "c"),
        (APART, ("c", "stopped"), "b"),
        (TOGETHER, ("b", "started"), "b"),
        (TOGETHER, ("c", "started"), "c"),
    ] {
        let node = with_containers(&[("a", "stopped"), other], rules);
        let line = format!("guest 701 goes to {wanted} and stays off");
        assert_prints(&node, "leave --dry-run", 0, &[&line]);
    }
}

/// Release 0.4.0 migrated such a guest itself, so ha-manager has not noted where it came from.
#[test]
fn a_guest_that_ha_manager_does_not_bring_back_returns_if_its_rules_allow() {
    let prefer_b = PREFER_A.replace("nodes a", "nodes b");
    let either = PREFER_A.replace("nodes a", "nodes a,b");
    for (rules, other, returns) in [
        (APART, "c", true),
        (&either, "c", true),
        (APART, "a", false),
        (&prefer_b, "c", false),
        (TOGETHER, "b", false),
    ] {
        let node = with_containers(&[("b", "started"), (other, "started")], rules);
        node.put(MARKER, r#"[{"id": 701, "kind": "lxc", "to": "b"}]"#);
        node.stub("ssh", Some(IDLE_PEER));

        let line = format!("guest 701 is on {}", if returns { "a" } else { "b" });
        assert_prints(&node, "maintenance off", 0, &[&line]);
        assert_eq!(node.read("requests").contains("send"), returns, "{rules}");
    }
}

#[test]
fn a_guest_that_has_come_back_with_its_group_is_not_sent_again() {
    const MOVES_BOTH: &str = r#"if /bin/dd bs=4096 count=1 status=none | /bin/grep send >>$ROOT/sent; then
            /bin/mkdir -p $ROOT/etc/pve/nodes/a/lxc
            /bin/mv $ROOT/etc/pve/nodes/b/lxc/70?.conf $ROOT/etc/pve/nodes/a/lxc
        fi
        echo '{"Ok": null}'"#;
    let node = with_containers(&[("b", "stopped"); 2], TOGETHER);
    let marker = [701, 702].map(|id| json!({"id": id, "kind": "lxc", "to": "b"}));
    node.put(MARKER, json!(marker).to_string());
    node.stub("ssh", Some(MOVES_BOTH));

    let wanted = ["guest 701 is on a", "guest 702 is on a"];
    assert_prints(&node, "maintenance off", 0, &wanted);
    assert_eq!(node.read("sent").lines().count(), 1);
}

#[test]
fn guests_return_several_at_once_and_one_that_fails_holds_up_no_other() {
    // Each guest's move enters the journal, and none is answered before the fourth has.
    const BUSY_PEER: &str = r#"id=$(/bin/dd bs=4096 count=1 status=none | /bin/grep -o '70[0-9]')
        [ -n "$id" ] || { echo '{"Ok": null}'; exit; }
        /bin/cp $ROOT/move-$id $ROOT/etc/pve/priv/cias/moves/$id
        for attempt in $(/usr/bin/seq 600); do
            [ -e $ROOT/etc/pve/priv/cias/moves/704 ] && break
            [ $attempt = 600 ] && exit 255
            /bin/sleep 0.1
        done
        [ $id = 701 ] && exit 255
        echo '{"Ok": null}'"#;
    let node = with_containers(&[("b", "started"); 5], "");
    let mut marker = Vec::new();
    for id in 701..=705 {
        marker.push(json!({"id": id, "kind": "lxc", "to": "b"}));
        let record = MoveRecord::commanded(GuestMove::new(id, "b", "a", MoveMethod::Migrate));
        node.put(&format!("move-{id}"), json!(record).to_string());
    }
    node.put(MARKER, json!(marker).to_string());
    node.put("etc/pve/priv/cias/moves/.keep", "");
    node.stub("ssh", Some(BUSY_PEER));
    let mut view = ElectorView::read_fresh(&node.root()).unwrap();
    view.fencing.lease.renew_from(view.written_at);
    node.put("run/cias/guard.json", json!(view).to_string());

    let wanted = [
        "guest 701 has not come back",
        "guest 702 is on a",
        "guest 705 is on a",
    ];
    assert_prints(&node, "maintenance off", 0, &wanted);

    // The maintenance has ended, and the same command tries only the failed return again.
    assert!(!node.path(MARKER).exists());
    for id in 701..=705 {
        std::fs::remove_file(node.path(&format!("etc/pve/priv/cias/moves/{id}"))).unwrap();
    }
    let idle_peer = r#"/bin/dd bs=4096 count=1 status=none >/dev/null; echo '{"Ok": null}'"#;
    node.stub("ssh", Some(idle_peer));
    let (repeated, _) = node.assert_exit(0, &["maintenance", "off"]);
    assert!(
        repeated.contains("guest 701 is on a") && !repeated.contains("guest 702"),
        "{repeated}"
    );
}

#[test]
fn a_replicated_guest_goes_only_to_a_replica() {
    for (job, rules, code, wanted) in [
        ("target b\n\tsource a", "", 0, "guest 701 goes to b and"),
        ("target c\n\tsource a", "", 0, "guest 701 goes to c and"),
        ("target a\n\tsource c", "", 0, "guest 701 goes to c and"),
        ("target b\n\tremove_job full", "", 5, "not replicated to b"),
        (
            "target b",
            PREFER_A,
            5,
            "not replicated to c, but ha-manager may choose c",
        ),
    ] {
        let node = with_containers(&[("a", "started")], rules);
        node.put(
            "etc/pve/replication.cfg",
            format!("local: 701-0\n\t{job}\n\nlocal: 7010-0\n\ttarget b\n"),
        );
        assert_prints(&node, PLAN, code, &[wanted]);
    }
}

#[test]
fn a_guest_goes_to_a_node_that_has_its_hook_script() {
    for (with, without) in [("b", "c"), ("c", "b")] {
        let node = with_containers(&[("a", "started")], "");
        node.put(
            "etc/pve/nodes/a/lxc/701.conf",
            "hookscript: local:snippets/hook\n",
        );
        publish_snippets(&node.root(), without).unwrap();
        node.put("var/lib/vz/snippets/hook", "");
        publish_snippets(&node.root(), with).unwrap();
        assert_prints(&node, PLAN, 0, &[&format!("guest 701 goes to {with}")]);
    }
}

#[test]
fn a_restart_is_promised_only_if_the_other_nodes_have_the_snippets() {
    let custom = "cicustom: meta=a_mfs:snippets/m,user=local:snippets/x";
    let cloud_init = format!("ide2: a_mfs:101/vm-101-cloudinit.qcow2,media=cdrom\n{custom}");
    let hook = "hookscript: local:snippets/x";
    let (has, lacks, is_old) = (r#"["local:snippets/x"]"#, "[]", "");
    for (settings, lists, wanted) in [
        (hook, [has, has], "restarts"),
        (hook, [has, lacks], "may-stay-down x does not exist on c"),
        (hook, [is_old, has], "may-stay-down x may not exist on a"),
        (hook, [lacks, lacks], "stays-down local:snippets/x"),
        (&cloud_init, [lacks, lacks], "stays-down local:snippets/x"),
        (custom, [lacks, lacks], "restarts"),
        ("hookscript: a_mfs:snippets/x", [lacks, is_old], "restarts"),
    ] {
        let node = with_vm(pve9_master(&[Alive, Alive], ""), settings);
        for (name, list) in ["a", "c"].into_iter().zip(lists) {
            if list != is_old {
                node.put(&format!("etc/pve/nodes/{name}/cias-snippets.json"), list);
            }
        }
        assert_predicts(&node, wanted);
    }
}
