//! `cias upgrade --finish` on a cluster of one node.
//!
//! Stand-in: in place of `cias run`, a script copies the site file that it would apply.

use std::os::unix::process::ExitStatusExt;

use cias_cluster::ledger_store;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_site::former_defaults::KEEPING_LINE;
use cias_state::{journal, unfinished};

use crate::support::node::{Node, PINNED_FOUNDER};

const FINISH: [&str; 3] = ["upgrade", "--finish", "--yes"];
const SITE_FILE: &str = "etc/cias/site.toml";

fn upgraded_founder() -> Node {
    let site = format!("{PINNED_FOUNDER}[moosefs]\nenable = false\n{KEEPING_LINE}\n");
    let node = Node::new("fresh-node", &site);
    node.assert_exit(0, &["run"]);
    let entry = LedgerEntry {
        machine: MachineId([1; 16]),
        state: LedgerState::Member,
        identity: journal::read_identity(&node.root()).unwrap(),
        serial: None,
    };
    ledger_store::update(&node.root(), |ledger| ledger.insert(entry)).unwrap();

    node.put("applied", node.read(SITE_FILE));
    node.stub_program("/bin/cp $ROOT/etc/cias/site.toml $ROOT/applied");
    node
}

fn is_unfinished(node: &Node) -> bool {
    let name = node.read("etc/hostname");
    unfinished::begun_on(&node.root(), name.trim()).unwrap() == ["cias upgrade --finish"]
}

#[test]
fn a_kill_at_any_point_leaves_a_finding_until_the_new_defaults_are_applied() {
    let uninterrupted = upgraded_founder();
    let list = uninterrupted.path("points");
    let output = uninterrupted.cias(&FINISH, &[("CIAS_FAILPOINT_LIST", list.to_str().unwrap())]);
    assert!(output.status.success(), "{output:?}");
    let wanted = uninterrupted.read("applied");
    assert!(!wanted.contains(KEEPING_LINE), "{output:?}");

    let points = uninterrupted.read("points");
    let is_change = |name: &str| {
        let is_write = name.starts_with("write ") || name.starts_with("remove ");
        is_write && name.ends_with(" after") && name.contains("cias") && !name.contains("/run/")
    };
    let mut half_done = 0;
    for (number, name) in (1..).zip(points.lines()).filter(|it| is_change(it.1)) {
        let node = upgraded_founder();
        let cut = node.cias(&FINISH, &[("CIAS_FAILPOINT", &format!("#{number}"))]);
        assert!(cut.status.signal().is_some(), "{name}: {cut:?}");
        if node.read("applied") != node.read(SITE_FILE) {
            assert!(is_unfinished(&node), "{name}");
            half_done += 1;
        }

        node.assert_exit(0, &FINISH);
        assert_eq!(node.read("applied"), wanted, "{name}");
        assert!(!is_unfinished(&node), "{name}");
    }
    assert!(half_done > 0, "{points}");
}
