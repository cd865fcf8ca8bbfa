//! `cias watch`: when a node is not removed, and when a server is powered off.

use std::os::unix::fs::MetadataExt;

use cias_guests::takeover::site_maintenance;
use cias_host::files;

use super::PeerState::{Alive, Died, DiedUnfenced, ShutDown};
use super::{assert_prints, master, pve_snapshot, set_peers};
use crate::support::network::wait;
use crate::support::node::Node;

#[test]
fn if_the_administrator_must_decide_the_node_stays_and_one_mail_names_the_command() {
    let vm_on = |storage| {
        Some((
            "qemu-server/101.conf",
            format!("virtio0: {storage}:101/disk.raw\n"),
        ))
    };

    for (others, site, guest, wanted) in [
        (&[Died][..], "", None, "only two nodes"),
        (
            &[Died, Alive, Died],
            "",
            None,
            "several nodes were unreachable at once",
        ),
        (&[ShutDown, Alive], "", None, "shut down cleanly"),
        (&[DiedUnfenced, Alive], "", None, "its guests may still run"),
        (
            &[Died, Alive],
            "",
            Some(("openvz/110.conf", String::new())),
            "it has containers",
        ),
        (
            &[Died, Alive],
            "[guests]\ntakeover = \"leave\"\n",
            vm_on("a_mfs"),
            "guests.takeover",
        ),
        // Nothing rules the removal out, but without MooseFS the copies of chunks can't be checked.
        (
            &[Died, Alive],
            "",
            vm_on("a_mfs"),
            "MooseFS is not installed",
        ),
        (
            &[Died, Alive],
            "",
            vm_on("local"),
            "MooseFS is not installed",
        ),
    ] {
        let node = master(others, site);
        if let Some((file, text)) = guest {
            node.put(&format!("etc/pve/nodes/b/{file}"), text);
        }
        let before = pve_snapshot(&node);
        assert_prints(
            &node,
            "watch nodes --later 30 --dry-run",
            0,
            &["b is unreachable, and is not removed", wanted],
        );
        assert_prints(
            &node,
            "watch nodes",
            0,
            &["b is unreachable, and has 30 more minutes"],
        );
        assert_eq!(node.read("mails"), "", "{wanted}");

        for _ in 0..2 {
            assert_prints(&node, "watch nodes --later 30", 0, &[wanted]);
        }
        let mails = node.read("mails");
        assert!(
            mails.matches("] b is unreachable\n").count() == 1 && mails.contains("cias remove b"),
            "{mails}"
        );
        assert_eq!(pve_snapshot(&node), before, "{wanted}");
    }
}

#[test]
fn a_site_without_moosefs_has_no_chunks_to_keep_a_node_for_but_on_proxmox_ve_9_its_guests_do() {
    let node = master(&[Died, Alive], "[moosefs]\nenable = false\n");
    assert_prints(
        &node,
        "watch nodes --later 30 --dry-run",
        0,
        &["b is removed"],
    );

    cias_platform::testing::mark_as_pve9(&node.root());
    node.put(
        "etc/pve/nodes/b/qemu-server/101.conf",
        "virtio0: local:101/disk.raw\n",
    );
    assert_prints(
        &node,
        "watch nodes --later 30 --dry-run",
        0,
        &["guests that ha-manager has not moved"],
    );
}

#[test]
fn a_node_that_returns_restarts_its_timer_and_a_joint_failure_is_remembered() {
    let node = master(&[Died, Alive, Died], "[watch]\nminutes = 60\n");
    assert_prints(
        &node,
        "watch nodes",
        0,
        &["b is unreachable, and has 60 more"],
    );

    set_peers(&node, &[Died, Alive, Alive]);
    assert_prints(
        &node,
        "watch nodes --later 60",
        0,
        &["b is unreachable, and is not removed: several nodes"],
    );

    set_peers(&node, &[Alive, Alive, Died]);
    assert_prints(
        &node,
        "watch nodes --later 65",
        0,
        &["d is unreachable, and has 60 more"],
    );

    node.site("[watch]\nminutes = 0\n");
    assert_prints(
        &node,
        "watch nodes --later 999",
        0,
        &["d is unreachable, and stays: watch.minutes is 0"],
    );
}

/// A lone Master that has seen these `targets` answer. 10.0.9.9 belongs to guest 101.
fn master_with_power_targets(targets: &str) -> Node {
    let node = master(
        &[],
        &format!("[power]\nups_only = false\ntargets = [{targets}]\n"),
    );
    node.put(
        "proc/net/arp",
        "10.0.9.9 0x1 0x2 52:54:00:aa:00:01 * vmbr0\n",
    );
    node.put(
        "etc/pve/nodes/a/qemu-server/101.conf",
        "net0: virtio=52:54:00:AA:00:01,bridge=vmbr0\n",
    );
    set_ping_answers(&node, true);
    assert_prints(&node, "watch power", 0, &["the power is on"]);
    node
}

fn set_ping_answers(node: &Node, answers: bool) {
    node.stub("ping", Some(if answers { "true" } else { "false" }));
}

#[test]
fn losing_the_internet_or_an_address_of_the_site_itself_is_no_power_cut() {
    for targets in [
        "\"192.0.2.1\"",
        "\"10.0.0.254\", \"10.254.0.254\", \"10.254.0.1\"",
        "\"10.0.9.9\"",
    ] {
        let node = master_with_power_targets(targets);
        set_ping_answers(&node, false);
        for words in ["watch power", "watch power --later 99"] {
            assert_prints(&node, words, 0, &["the power is on"]);
        }
    }
}

#[test]
fn nothing_is_pinged_where_only_the_ups_counts() {
    for ups_only in [false, true] {
        let site = format!("[power]\nups_only = {ups_only}\ntargets = ['192.0.2.1']\n");
        let node = master(&[], &site);
        set_ping_answers(&node, true);

        assert_prints(&node, "watch power", 0, &["the power is on"]);

        assert_eq!(node.read("calls").contains("192.0.2.1"), !ups_only);
    }
}

#[test]
fn guests_shut_down_before_their_node_unless_the_power_returns_in_time() {
    let node = master_with_power_targets("\"10.0.9.1\"");
    node.stub(
        "qm",
        Some("test $1 != list || echo '101 name running 512 1.00 7'"),
    );
    set_ping_answers(&node, false);
    assert_prints(&node, "watch power", 0, &["shuts down in 15 minutes"]);
    assert_prints(
        &node,
        "watch power --later 15 --dry-run",
        0,
        &["shuts down now"],
    );

    set_ping_answers(&node, true);
    assert_prints(
        &node,
        "watch power --later 12",
        0,
        &["the shutdown is called off"],
    );

    set_ping_answers(&node, false);
    assert_prints(
        &node,
        "watch power --later 15",
        0,
        &["shuts down in 15 minutes"],
    );
    assert!(!node.read("calls").contains("shutdown") && !node.read("calls").contains("poweroff"));
    assert_prints(&node, "watch power --later 30", 0, &["shuts down now"]);

    let calls = node.read("calls");
    assert!(
        calls.ends_with("qm shutdown 101 -timeout 120 -forceStop 1\npoweroff \n"),
        "{calls}"
    );
}

#[test]
fn an_isolated_node_with_running_guests_stays_on_unless_its_ups_is_on_battery() {
    let node = master(
        &[Died, Died],
        "[power]\nups_only = false\ntargets = [\"10.0.9.1\"]\n",
    );
    set_ping_answers(&node, true);
    assert_prints(&node, "watch power", 0, &["the power is on"]);
    set_ping_answers(&node, false);
    assert_prints(
        &node,
        "watch power --dry-run",
        0,
        &["shuts down in 15 minutes"],
    );

    node.put(
        "proc/vz/vestat",
        "Version: 2.2\n  VEID  user  nice\n   110  42  0\n",
    );
    for words in ["watch power", "watch power --later 99"] {
        assert_prints(&node, words, 0, &["the power is on"]);
    }

    node.stub("upsc", Some("test $1 = -l && echo ups || echo OB"));
    assert_prints(
        &node,
        "watch power --dry-run",
        0,
        &["the UPS runs on its battery"],
    );
}

#[test]
fn one_reading_of_a_low_battery_shuts_nothing_down() {
    let node = master_with_power_targets("\"10.0.9.1\"");
    let once = "test $1 = -l && echo ups && exit; test -e $ROOT/was-read && echo OL && exit; : >$ROOT/was-read; echo OB LB";
    node.stub("upsc", Some(once));
    assert_prints(
        &node,
        "watch power",
        0,
        &["the UPS reports a low battery", "the power is on"],
    );
    assert!(
        !node.read("calls").contains("poweroff"),
        "{}",
        node.read("calls")
    );
    assert_eq!(node.read("mails"), "");
}

#[test]
fn an_outage_that_begins_while_the_watcher_is_blocked_is_counted_from_that_pass() {
    let node = master(&[Alive], "");
    let lock = files::lock_blocking(&node.root().path("/var/lib/cias/peers.lock")).unwrap();
    let inode = format!(":{} ", lock.metadata().unwrap().ino());

    std::thread::scope(|scope| {
        scope.spawn(|| assert_prints(&node, "watch nodes", 0, &["has 30 more minutes"]));
        wait("the watcher to wait for the lock", || {
            let locks = std::fs::read_to_string("/proc/locks").unwrap();
            let is_waiter = |line: &str| line.contains("->") && line.contains(&inode);
            locks.lines().any(is_waiter).then_some(())
        });
        set_peers(&node, &[Died]);
        drop(lock);
    });

    assert_prints(&node, "watch nodes --later 30", 0, &["only two nodes"]);
}

#[test]
fn no_watcher_acts_during_site_maintenance_and_timers_restart_afterwards() {
    let node = master(
        &[Died, Alive],
        "[power]\nups_only = false\ntargets = [\"10.0.9.1\"]\n",
    );
    set_ping_answers(&node, true);
    assert_prints(&node, "watch power", 0, &["the power is on"]);
    assert_prints(
        &node,
        "watch nodes",
        0,
        &["b is unreachable, and has 30 more minutes"],
    );

    site_maintenance::begin(&node.root()).unwrap();
    set_ping_answers(&node, false);
    assert_prints(
        &node,
        "watch power --later 99 --dry-run",
        0,
        &["the power is on"],
    );

    for watcher in ["nodes", "mounts", "health"] {
        assert_prints(
            &node,
            &format!("watch {watcher} --later 99"),
            0,
            &["the site is in maintenance"],
        );
    }
    assert_prints(&node, "status", 0, &["the site is in maintenance"]);
    assert_eq!(node.read("mails"), "");

    site_maintenance::end(&node.root()).unwrap();
    assert_prints(
        &node,
        "watch nodes --later 99",
        0,
        &["b is unreachable, and has 30 more minutes"],
    );
}

#[test]
fn in_maintenance_only_a_ups_counts() {
    let node = master_with_power_targets("\"10.0.9.1\"");
    node.put("etc/pve/priv/cias/maintenance/a", "[]");
    cias_cluster::peers::refresh(&node.root(), "a").unwrap();
    set_ping_answers(&node, false);
    assert_prints(
        &node,
        "watch power --later 99 --dry-run",
        0,
        &["the power is on"],
    );

    node.stub("upsc", Some("test $1 = -l && echo ups || echo 'OB LB'"));
    assert_prints(
        &node,
        "watch power --dry-run",
        0,
        &["the UPS runs on its battery", "shuts down now"],
    );
}

#[test]
fn a_ups_on_another_hosts_nut_server_counts() {
    let upsmon = "# MONITOR old@10.0.9.2 1 user secret slave\nMONITOR office@10.0.9.2 0 user secret slave\n\
                  MONITOR rack@10.0.9.2 1 user secret slave\n";
    for (site, upsmon) in [("", upsmon), ("ups = [\"rack@10.0.9.2\"]\n", "")] {
        let node = master(&[], &format!("[power]\ntargets = []\n{site}"));
        node.put("etc/nut/upsmon.conf", upsmon);
        node.stub(
            "upsc",
            Some("case $1 in -l) exit 1 ;; rack@10.0.9.2) echo OB ;; *) echo OL ;; esac"),
        );
        assert_prints(
            &node,
            "watch power --dry-run",
            0,
            &["the UPS runs on its battery"],
        );
    }
}
