//! The plans and refusals of `cias site apply`. The lab's scenarios `apply` and `every-key` test the
//! changes themselves.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cias_site::changes::ApplyInput;
use serde_json::{Value, json};

use super::PeerState::{self, Alive, Died};
use super::assert_prints;
use super::pve9::pve9_master;
use crate::support::node::Node;

const NEW_MTU: &str = "[network]\nmtu = 9000\n";
const GUEST_NETWORK: &str = "[[networks]]\nname = 'lab'\nvlan = 5\ncarries = ['guests']\n";

/// The other nodes answer as release 0.5.0 does.
const OLDER_SSH: &str = r#"case $(/bin/dd bs=4096 count=1 status=none) in
    *compare*) echo '{"Ok": {"keys": ["network.mtu"], "todo": []}}' ;;
    *running-operation*) echo '{"Ok": null}' ;;
    *) exit 255 ;;
esac"#;

fn node_with(others: &[PeerState]) -> Node {
    let node = pve9_master(others, "");
    fs::create_dir_all(node.path("sys/block")).unwrap();
    for (path, text) in [
        (
            "proc/self/mountinfo",
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n",
        ),
        ("etc/fstab", ""),
        ("etc/pve/.vmlist", r#"{"ids": {}}"#),
    ] {
        node.put(path, text);
    }
    node.stub("ssh", Some(OLDER_SSH));
    node.stub("ip", Some("true"));
    node
}

/// Writes a site file with `text`, and returns the command for its plan.
fn dry_run(node: &Node, text: &str) -> String {
    let file = node.put("new.toml", text);
    fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    format!("site apply {} --dry-run", file.display())
}

fn own_site(node: &Node) -> String {
    node.read("etc/cias/site.toml")
}

#[test]
fn no_node_reboots_unasked_or_beside_an_older_one() {
    let node = node_with(&[Alive, Alive]);
    let command = dry_run(&node, &(own_site(&node) + NEW_MTU));
    let unasked = [
        "the network of a changes at the next boot",
        "to reboot no node",
    ];
    assert_prints(&node, &command, 0, &unasked);

    let asked = format!("{command} --reboot --json");
    let older = ["needs `cias upgrade` first", r#""reboots": false"#];
    assert_prints(&node, &asked, 0, &older);
}

#[test]
fn reboots_that_have_stopped_at_a_dead_node_are_no_success() {
    let node = node_with(&[Alive, Died]);
    let reply = r#""todo": [], "needs_reboot": true"#;
    node.stub("ssh", Some(&OLDER_SSH.replace(r#""todo": []"#, reply)));
    let record = json!({
        "coordinator": "a", "current": "c", "remaining": ["b"], "only_reboots": true, "failure": "no answer", "saved_at": 0
    });
    node.put("etc/pve/priv/cias/update.json", record.to_string());

    let command = dry_run(&node, &own_site(&node));
    assert_prints(&node, &format!("{command} --reboot"), 6, &["cannot go on"]);
    assert_prints(&node, &command, 0, &["left to you"]);
}

#[test]
fn a_bridge_is_taken_neither_from_the_administrator_nor_from_guests() {
    let node = node_with(&[]);
    let without = own_site(&node);
    let with = without.clone() + GUEST_NETWORK;
    let own = "iface vmbr5 inet manual\n\tbridge-ports none\n";
    node.put("etc/network/interfaces", own);
    assert_prints(&node, &dry_run(&node, &with), 5, &["a vmbr5 of your own"]);

    node.write_site_text(&with);
    let guest = "etc/pve/nodes/b/qemu-server/101.conf";
    node.put(guest, "net0: virtio=52:54:00:00:00:01,bridge=vmbr5\n");
    let removal = dry_run(&node, &without);
    assert_prints(
        &node,
        &removal,
        5,
        &["guest 101 would lose the bridge vmbr5"],
    );
    node.put(guest, "net0: virtio=52:54:00:00:00:01,bridge=vmbr0\n");
    assert_prints(&node, &removal, 0, &["changes networks"]);
}

/// Runs a dry run with this input from `cias-builder apply`.
fn send(node: &Node, input: &str, env: &[(&str, &str)]) -> Value {
    let input = fs::File::open(node.put("input", input)).unwrap();
    fs::remove_file(node.path("input")).unwrap();
    let mut command = node.command(&["site", "apply", "-", "--dry-run", "--json"], env);
    serde_json::from_slice(&command.stdin(input).output().unwrap().stdout).unwrap_or_default()
}

fn input_with(text: String) -> String {
    let login_key = None;
    serde_json::to_string(&ApplyInput { text, login_key }).unwrap()
}

#[test]
fn an_input_that_is_cut_short_is_refused() {
    let node = node_with(&[]);
    let input = input_with(own_site(&node) + NEW_MTU);
    assert_eq!(send(&node, &input, &[])["awaiting_reboot"], json!(["a"]));

    let (complete_tables, _) = input.rsplit_once("[network]").unwrap();
    assert_eq!(send(&node, complete_tables, &[])["error"]["code"], 3);
}

#[test]
fn the_join_key_reaches_no_file_wherever_the_command_is_killed() {
    let node = node_with(&[]);
    let text = own_site(&node);
    node.write_site_text(&cias_cluster::enrol::site_copy::without_key(&text).unwrap());
    let input = input_with(text);

    let list = node.path("points");
    let report = send(
        &node,
        &input,
        &[("CIAS_FAILPOINT_LIST", list.to_str().unwrap())],
    );
    assert_eq!(report["reboots"], false, "{report}");
    let points = node.read("points");
    let mut writes = (1..)
        .zip(points.lines())
        .filter(|it| it.1.contains("/site-"))
        .peekable();
    assert!(writes.peek().is_some(), "{points}");
    for (number, _) in writes {
        send(&node, &input, &[("CIAS_FAILPOINT", &format!("#{number}"))]);
    }

    let left = fs::read_dir(node.path("run/cias"))
        .unwrap()
        .map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap_or_default());
    // The other private key is that of the enrolment service, which each node keeps.
    let keys_in = |text: String| text.matches("BEGIN").count();
    assert_eq!(left.map(keys_in).max(), Some(1));
}
