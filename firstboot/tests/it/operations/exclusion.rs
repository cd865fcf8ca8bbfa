//! Only one cluster-wide operation runs at a time.
//!
//! Stand-in: a script in the place of ssh gives the other nodes' replies.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use cias_host::clock;
use serde_json::json;

use super::PeerState::{Alive, Died};
use super::pve9::{obey, pve9_master};
use super::{assert_prints, pve_snapshot, set_peers};

const BUSY: &str = r#"echo '{"Ok": "`cias rotate` is running on b"}'"#;

#[test]
fn no_operation_begins_while_another_node_runs_one_unless_that_node_has_died() {
    let node = pve9_master(&[Alive], "");
    node.stub("ssh", Some(BUSY));
    let before = pve_snapshot(&node);
    for words in [
        "chunkserver-auth on --yes",
        "disk remove /data/disk1 --yes",
        "leave --yes",
        "maintenance on",
        "maintenance off",
        "rebuild --yes",
        "recover --yes",
        "remove b --yes",
        "repair --yes",
        "revert copy --yes",
        "rotate --yes",
        "site apply site.toml --yes",
        "update --yes",
        "upgrade --back --yes",
    ] {
        assert_prints(&node, words, 6, &["`cias rotate` is running on b"]);
    }
    assert_eq!(pve_snapshot(&node), before);
    assert_prints(&node, "maintenance off --dry-run", 0, &[]);
    assert_prints(&node, "maintenance on b", 0, &[]);

    set_peers(&node, &[Died]);
    assert_prints(&node, "maintenance off b", 0, &["b is not in maintenance"]);
}

#[test]
fn a_coordinator_is_named_to_other_nodes_until_it_is_killed() {
    let node = pve9_master(&[], "");
    let mut command = node.command(&["rebuild"], &[]);
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("to go on")));

    let busy = "`cias rebuild` is running on a";
    let reply = obey(&node, &json!("running-operation"));
    assert!(reply.contains(busy), "{reply}");

    let other = pve9_master(&[Alive], "");
    other.put("reply", reply);
    other.stub("ssh", Some("/bin/cat $ROOT/reply"));
    assert_prints(
        &other,
        "maintenance off b",
        6,
        &[busy, &format!("`kill {}`", child.id())],
    );

    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(
        obey(&node, &json!("running-operation")).trim(),
        r#"{"Ok":null}"#
    );
}

#[test]
fn a_node_that_does_not_answer_holds_nothing_up() {
    let node = pve9_master(&[Alive], "");
    node.stub("ssh", Some("exit 255"));
    assert_prints(
        &node,
        "maintenance off b",
        0,
        &["unknown whether an operation runs on b"],
    );
}

#[test]
fn an_update_that_reboots_its_coordinator_holds_others_up_for_an_hour_or_until_it_is_cancelled() {
    let node = pve9_master(&[Died], "");
    let put_record = |age: u64| {
        let record = json!({
            "coordinator": "b", "current": "b", "boot_before": "1", "remaining": [],
            "saved_at": clock::unix_now() - age,
        });
        node.put("etc/pve/priv/cias/update.json", record.to_string());
    };
    put_record(4000);
    assert_prints(&node, "maintenance off b", 0, &[]);

    put_record(0);
    assert_prints(&node, "maintenance off b", 6, &["`cias update --cancel`"]);
    assert_prints(&node, "update --cancel", 0, &[]);
    assert_prints(&node, "maintenance off b", 0, &[]);
}
