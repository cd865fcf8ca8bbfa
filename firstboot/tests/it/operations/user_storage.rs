//! No operation breaks an administrator's Ceph or ZFS replication.
//!
//! Stand-in: a script replaces `ceph`, with the formats, messages and exit codes of Ceph 16.2.

use super::PeerState::{Alive, Died};
use super::pve9::pve9_master;
use super::{assert_prints, master, pve_snapshot};
use crate::support::node::Node;

const WATCH: &str = "watch nodes --later 30 --dry-run";

/// How `maintenance on` ends here once Ceph has agreed.
const AFTER_CEPH: &str = "guest 101 cannot move";

/// The nodes a, b and c have a monitor and an OSD each. Any one of them may stop.
const CEPH: &str = r#"shift 2; case $* in
    'node ls --format json')
        echo; echo '{"mon":{"a":["0"],"b":["1"],"c":["2"]},"osd":{"a":[3],"b.example.com":[4],"c":[5]},"mgr":{"a":["a"]}}' ;;
    'osd tree --format json')
        echo; echo '{"nodes":[{"id":-1,"name":"default","type":"root","children":[-2,-3]},
            {"id":-2,"name":"a","type":"host","children":[3]},{"id":3,"name":"osd.3","type":"osd"},
            {"id":-3,"name":"b","type":"host","children":[4]},{"id":4,"name":"osd.4","type":"osd"}],"stray":[]}' ;;
    'status --format json') /bin/cat $ROOT/status.json ;;
    'mgr dump --format json') echo '{"active_name":"a","standbys":[{"name":"b"}]}' ;;
    health) test -e $ROOT/degraded && echo 'HEALTH_WARN 1 osds down' || echo HEALTH_OK ;;
    'mon ok-to-stop '?) ;;
    'mon ok-to-stop '*) echo "Error EBUSY: not enough monitors would be available (1) after stopping mons [$3,$4]" >&2; exit 16 ;;
    'osd ok-to-stop '?)
        test -e $ROOT/degraded || exit 0
        echo 'Error EBUSY: unsafe to stop osd(s) at this time (2 PGs are or would become offline)' >&2; exit 16 ;;
    *) exit 22 ;;
esac"#;

/// A Master of 3.2 and one of 9, each with Ceph. The node b is dead.
fn masters_with_ceph() -> [Node; 2] {
    let others = [Died, Alive, Alive];
    let old = master(&others, "[moosefs]\nenable = false\n");
    old.put(
        "etc/pve/ceph.conf",
        "[global]\n[mon.0]\n\t host = a\n[mon.1]\n\t host = b\n\t mon addr = 10.254.1.1:6789\n[mon.2]\n\t host = c\n",
    );
    let new = pve9_master(&others, "");
    new.put("etc/pve/ceph.conf", "[global]\n\tmon_host = 10.254.0.1\n");
    new.put(
        "status.json",
        include_str!("../../fixtures/ceph/status.json"),
    );

    for node in [&old, &new] {
        node.stub("ceph", Some(CEPH));
    }
    [old, new]
}

#[test]
fn a_node_stays_until_its_monitors_and_osds_are_out_of_ceph() {
    for node in masters_with_ceph() {
        let before = pve_snapshot(&node);
        let reason = "b has Ceph's mon.1, osd.4:";
        assert_prints(&node, WATCH, 0, &["is not removed", reason]);
        assert_prints(&node, "remove b --yes", 5, &[reason]);
        assert_prints(&node, "leave --yes", 5, &["a has Ceph's mon.0, osd.3:"]);
        assert_eq!(pve_snapshot(&node), before);

        node.stub("ceph", Some(&CEPH.replace("\"b", "\"d")));
        let conf = node.read("etc/pve/ceph.conf");
        node.put("etc/pve/ceph.conf", conf.replace("= b", "= d"));
        assert_prints(&node, WATCH, 0, &["b is removed"]);
        assert_prints(&node, "remove b --dry-run", 0, &["MAKE SURE"]);
    }
}

#[test]
fn a_ceph_that_cannot_be_asked_may_need_any_node() {
    for node in masters_with_ceph() {
        for script in ["exit 1", "echo {}"] {
            node.stub("ceph", Some(script));
            assert_prints(&node, WATCH, 0, &["is not removed", "cannot be asked"]);
            for words in ["remove b --yes", "leave --yes", "maintenance on"] {
                assert_prints(&node, words, 5, &["cannot be asked"]);
            }
        }
    }
}

#[test]
fn maintenance_begins_only_if_ceph_can_spare_all_nodes_in_maintenance() {
    let reasons = ["HEALTH_WARN", "unsafe to stop osd(s)"];
    for (node, reason) in masters_with_ceph().iter().zip(reasons) {
        node.put(
            "etc/pve/nodes/a/qemu-server/101.conf",
            "hostpci0: 01:00.0\n",
        );
        node.stub("qm", Some("echo '101 name running 512 1.00 7'"));
        node.stub("pct", Some("true"));
        node.put("etc/pve/priv/cias/maintenance/d", "[]");
        assert_prints(node, "maintenance on", 5, &[AFTER_CEPH]);

        let degraded = node.put("degraded", "");
        assert_prints(node, "maintenance on", 5, &["cannot spare a:", reason]);
        assert_prints(node, "maintenance on --force", 5, &[AFTER_CEPH]);

        std::fs::remove_file(degraded).unwrap();
        node.put("etc/pve/priv/cias/maintenance/c", "[]");
        assert_prints(node, "maintenance on", 5, &["cannot spare a and c:"]);
    }
}

#[test]
fn neither_end_of_a_replication_job_leaves_the_cluster() {
    let node = pve9_master(&[Died, Alive, Alive], "");
    node.put("etc/pve/nodes/a/lxc/101.conf", "");
    let unrelated = "local: 103-0\n\ttarget c\n\tcomment b\n\tsource d\n";
    node.put(
        "etc/pve/replication.cfg",
        format!("local: 101-0\n\ttarget b\n\nlocal: 102-1\n\ttarget c\n\tsource b\n\n{unrelated}"),
    );

    assert_prints(&node, WATCH, 0, &["is not removed", "jobs 101-0, 102-1:"]);
    assert_prints(&node, "remove b --yes", 5, &["jobs 101-0, 102-1:"]);
    assert_prints(&node, "leave --yes", 5, &["jobs 101-0:"]);

    node.put("etc/pve/replication.cfg", unrelated);
    assert_prints(&node, WATCH, 0, &["b is removed"]);
}
