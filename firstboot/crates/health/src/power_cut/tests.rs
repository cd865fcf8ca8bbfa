//! The Master `a` boots again. Files stand in for the other two nodes.

use cias_cluster::peers::PEERS_FILE;
use cias_host::files;
use cias_host::testing::Tree;
use cias_host::testing::cluster::{join, put};
use cias_platform::programs::Fake;
use cias_state::events::EVENT_SPOOL_DIR;
use serde_json::json;

use super::*;
use crate::probes::example_node;

const CUT_AT: u64 = 1_800_000_000;
const BOOT_AT: u64 = CUT_AT + 600;

struct TestSite {
    tree: Tree,
    watcher: PowerCutWatcher,
}

impl TestSite {
    fn before_the_cut() -> Self {
        let tree = Tree::from_text(&format!(
            "{EVENT_SPOOL_DIR}/\n/etc/pve/nodes/b/qemu-server/102.conf = name: db\n"
        ));
        join(tree.path(), "a", 1, &[("a", 1), ("b", 1), ("c", 1)]);
        let peer = |name| json!({"name": name, "address": "10.254.0.1", "in_maintenance": false});
        put(
            &tree.root().path(PEERS_FILE),
            json!(["a", "b", "c"].map(peer)).to_string(),
        );

        let watcher = PowerCutWatcher::new(&tree.root());
        let mut site = Self { tree, watcher };
        site.boot("first");
        assert_eq!(site.mails_at(CUT_AT), "");
        site
    }

    fn boot(&mut self, id: &str) {
        let root = self.tree.root();
        put(&root.path("/proc/sys/kernel/random/boot_id"), id);
        PAUSE_FILE.remove(&root).unwrap();
        self.watcher = PowerCutWatcher::new(&root);
    }

    /// The node was off for ten minutes `from` then on, and has run guest `id` before.
    fn publish(&self, node: &str, from: u64, id: u32, running: &[u32]) {
        let outage =
            json!({"from": from, "until": from + 600, "ran_before": [id], "running": running});
        put(
            &self.tree.root().path(outage_file(node).path()),
            outage.to_string(),
        );
    }

    /// Returns the timeline's copy of what is mailed.
    fn mails_at(&mut self, now: u64) -> String {
        let fake = Fake::default();
        let system = fake.on(self.tree.root());
        let mut node = example_node();
        node.node.root = self.tree.root();
        self.watcher.poll(&system, &node, now).unwrap();

        let mut text = String::new();
        for name in system.root.list_dir(EVENT_SPOOL_DIR) {
            let file = format!("{EVENT_SPOOL_DIR}/{name}");
            text += &system.root.read_text(&file).unwrap();
            files::remove(&system.root.path(&file)).unwrap();
        }
        assert_eq!(fake.lines().len(), usize::from(!text.is_empty()));
        text
    }
}

#[test]
fn a_power_cut_is_reported_once_as_soon_as_all_guests_are_back() {
    let mut site = TestSite::before_the_cut();
    site.boot("second");
    site.publish("b", CUT_AT - 30, 102, &[]);
    site.publish("c", CUT_AT - 10, 103, &[103]);
    assert_eq!(site.mails_at(BOOT_AT), "");

    // ha-manager has started the guest on another node.
    site.publish("c", CUT_AT - 10, 103, &[102, 103]);
    let mail = site.mails_at(BOOT_AT + 10);
    for part in [
        "power cut of the site: 2 of 2 guests are back",
        "from about 2027-01-15T08:00:00Z until 2027-01-15T08:09:30Z",
        "back: guests 102 (db) and 103",
    ] {
        assert!(mail.contains(part), "{mail}");
    }

    site.watcher = PowerCutWatcher::new(&site.tree.root());
    assert_eq!(site.mails_at(BOOT_AT + 20), "");
}

#[test]
fn a_guest_that_does_not_come_back_is_named_after_five_minutes() {
    let mut site = TestSite::before_the_cut();
    site.boot("second");
    site.publish("b", CUT_AT, 102, &[]);
    site.publish("c", CUT_AT, 103, &[103]);
    assert_eq!(site.mails_at(BOOT_AT), "");

    let mail = site.mails_at(BOOT_AT + WAIT_SECONDS);
    assert!(mail.contains("1 of 2 guests are back"), "{mail}");
    assert!(mail.contains("not running: guest 102 (db)"), "{mail}");
}

#[test]
fn a_shutdown_or_a_node_that_has_stayed_up_means_no_power_cut() {
    for (is_shut_down, outage_of_c) in [
        (true, Some(CUT_AT)),
        (false, None),
        (false, Some(CUT_AT - 700)),
    ] {
        let mut site = TestSite::before_the_cut();
        if is_shut_down {
            during_shutdown(&site.tree.root(), || Ok(())).unwrap();
            assert!(!site.tree.root().exists("/run/cias/shutting-down"));
            site.mails_at(CUT_AT + RECORD_SECONDS);
        }
        site.boot("second");
        site.publish("b", CUT_AT, 102, &[102]);
        if let Some(from) = outage_of_c {
            site.publish("c", from, 103, &[103]);
        }
        for now in [BOOT_AT, BOOT_AT + WAIT_SECONDS] {
            assert_eq!(site.mails_at(now), "", "{is_shut_down} {outage_of_c:?}");
        }
    }
}
