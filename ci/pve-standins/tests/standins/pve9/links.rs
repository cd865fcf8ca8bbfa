//! A cluster with two corosync links.

use super::{assert_refused, boot, install, output_of, wait_for_members};
use crate::support::needs_fuse;

#[test]
fn a_joining_node_must_have_and_name_exactly_the_clusters_links() {
    needs_fuse!();
    let lab = install(2);
    boot(&lab, "node1");
    lab.must_run(
        "node1",
        "pvecm create C --link0 10.254.0.1 --link1 172.16.0.1,priority=19 && pvecm updatecerts",
    );
    for (options, wanted) in [
        ("--new_node_ip 10.254.0.2", "no links given but multiple"),
        ("--link0 10.254.0.2", "has 2 links, but only 1 given"),
        ("--link0 10.254.0.2 --link2 172.16.0.2", "link 1 exists in"),
        ("--link0 10.254.0.2 --link1 172.16.0.1", "already used"),
    ] {
        assert_refused(
            &lab,
            "node1",
            &format!("pvecm addnode node2 {options}"),
            wanted,
        );
    }

    boot(&lab, "node2");
    lab.write("node2", "root/.ssh/known_hosts", "");
    let add = "pvecm add 10.254.0.1 --use_ssh 1 --link0 10.254.0.2 --link1 172.16.0.2 2>&1";
    assert!(output_of(&lab, "node2", add).contains("link1: cannot use IP '172.16.0.2'"));

    lab.write("node2", "address", "10.254.0.2\n172.16.0.2\n");
    lab.must_run("node2", add);
    wait_for_members(&lab, "node1", 2, true);
    let conf = lab.read("node1", "etc/pve/corosync.conf");
    for wanted in [
        "ring1_addr: 172.16.0.2\n",
        "knet_link_priority: 19\n    linknumber: 1\n",
    ] {
        assert!(conf.contains(wanted), "{conf}");
    }
}
