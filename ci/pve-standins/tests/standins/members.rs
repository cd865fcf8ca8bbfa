//! Two and three stand-ins of pmxcfs on loopback, with a fake membership: replication, minority,
//! merge and locks (docs/dev/facts.md 15).

use std::fs;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use nix::libc::{EACCES, EBUSY, EEXIST, EPERM};

use crate::support::{PmxcfsNode, cluster_conf, errno, needs_fuse, set_times, wait_until};

/// Nodes that all see each other and have the same database.
fn cluster(count: u32) -> Vec<PmxcfsNode> {
    let mut nodes: Vec<PmxcfsNode> = (1..=count)
        .map(|id| PmxcfsNode::new(id, Some(&cluster_conf(count))))
        .collect();
    for node in &mut nodes {
        node.start(&[]);
    }
    connect_all(&nodes.iter().collect::<Vec<_>>());
    nodes
}

/// Lets the nodes see each other with quorum, and waits until they are synchronised.
fn connect_all(nodes: &[&PmxcfsNode]) {
    for node in nodes {
        node.set_view(nodes, true);
    }
    for node in nodes {
        wait_until(&format!("{} to settle", node.name), || {
            online_count(node) == nodes.len()
        });
    }
}

fn online_count(node: &PmxcfsNode) -> usize {
    let members = node.json(".members");
    let Some(list) = members.get("nodelist").and_then(|list| list.as_object()) else {
        return 0;
    };
    list.values().filter(|entry| entry["online"] == 1).count()
}

#[test]
fn an_open_file_that_another_member_replaces_can_still_be_read() {
    needs_fuse!();
    let nodes = cluster(2);
    fs::write(nodes[0].pve_path("keys"), "old").unwrap();
    let opened = fs::File::open(nodes[1].pve_path("keys")).unwrap();

    fs::write(nodes[0].pve_path("keys.tmp"), "newer").unwrap();
    fs::rename(nodes[0].pve_path("keys.tmp"), nodes[0].pve_path("keys")).unwrap();

    assert_eq!(std::io::read_to_string(opened).unwrap(), "newer");
}

#[test]
fn a_write_is_visible_on_all_nodes_at_once() {
    needs_fuse!();
    let nodes = cluster(3);
    for (round, writer) in nodes.iter().enumerate() {
        let name = format!("file{round}");
        fs::write(writer.pve_path(&name), format!("by {}", writer.name)).unwrap();
        for reader in &nodes {
            assert_eq!(
                reader.read(&name),
                format!("by {}", writer.name),
                "{} reads {name}",
                reader.name
            );
        }
    }

    fs::create_dir_all(nodes[2].pve_path("nodes/pve3/qemu-server")).unwrap();
    fs::create_dir_all(nodes[1].pve_path("nodes/pve2/qemu-server")).unwrap();
    fs::write(nodes[2].pve_path("qemu-server/100.conf"), "memory: 1\n").unwrap();
    assert_eq!(
        errno(fs::write(nodes[1].pve_path("qemu-server/100.conf"), "x")),
        Some(EEXIST)
    );
    fs::rename(
        nodes[1].pve_path("nodes/pve3/qemu-server/100.conf"),
        nodes[1].pve_path("qemu-server/100.conf"),
    )
    .unwrap();
    for node in &nodes {
        assert_eq!(
            node.json(".vmlist")["ids"]["100"]["node"],
            "pve2",
            "{}",
            node.name
        );
    }

    let members = nodes[2].json(".members");
    assert_eq!(members["cluster"]["name"], "DLLL-CIAS");
    assert_eq!(
        (
            &members["nodelist"]["pve1"]["id"],
            &members["cluster"]["nodes"]
        ),
        (&1.into(), &3.into())
    );
}

#[test]
fn a_member_with_a_full_disk_leaves_the_group_until_it_is_restarted() {
    needs_fuse!();
    // The first node is the leader.
    for full in [0, 1] {
        let mut nodes = cluster(3);
        fs::write(nodes[2].pve_path("file"), "before").unwrap();
        let journal = nodes[full].path("lib/config.db-wal");
        let saved = nodes[full].path("saved-journal");
        fs::rename(&journal, &saved).unwrap();
        std::os::unix::fs::symlink("/dev/full", &journal).unwrap();

        fs::write(nodes[2].pve_path("file"), "while full").unwrap();
        assert_eq!(nodes[1 - full].read("file"), "while full");

        fs::rename(&saved, &journal).unwrap();
        fs::write(nodes[1 - full].pve_path("file"), "with space").unwrap();
        assert_eq!(nodes[full].read("file"), "before");
        assert_eq!(nodes[full].json(".members")["cluster"]["quorate"], 1);
        assert_eq!(
            errno(fs::create_dir(nodes[full].pve_path("x"))),
            Some(EBUSY)
        );
        assert!(nodes.iter().all(|node| online_count(node) == 3));

        nodes[full].stop();
        nodes[full].start(&[]);
        wait_until("the restarted node to catch up", || {
            nodes[full].read("file") == "with space"
        });
        fs::write(nodes[full].pve_path("file"), "restarted").unwrap();
        assert!(nodes.iter().all(|node| node.read("file") == "restarted"));
    }
}

#[test]
fn exactly_one_node_gets_the_lock() {
    needs_fuse!();
    let nodes = cluster(3);
    fs::create_dir_all(nodes[0].pve_path("priv/lock")).unwrap();
    for round in 0..20 {
        let name = format!("priv/lock/{round}");
        let start = Barrier::new(nodes.len());
        let race = |node: &PmxcfsNode| {
            start.wait();
            errno(fs::create_dir(node.pve_path(&name)))
        };
        let results: Vec<Option<i32>> = std::thread::scope(|scope| {
            let threads: Vec<_> = nodes
                .iter()
                .map(|node| scope.spawn(|| race(node)))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .collect()
        });
        assert_eq!(
            results.iter().filter(|result| result.is_none()).count(),
            1,
            "{results:?}"
        );
        assert_eq!(
            results
                .iter()
                .filter(|result| **result == Some(EEXIST))
                .count(),
            2,
            "{results:?}"
        );
    }
}

#[test]
fn only_its_holder_renews_a_lock_but_any_node_removes_it() {
    needs_fuse!();
    let nodes = cluster(2);
    let [other, own] = [0, 1].map(|index| nodes[index].pve_path("priv/lock/x"));
    fs::create_dir_all(&own).unwrap();
    let time = || own.metadata().unwrap().modified().unwrap();
    let (taken_at, later) = (time(), SystemTime::now() + Duration::from_mins(1));

    assert_eq!(errno(set_times(&other, later)), Some(EACCES));
    for lock in [&other, &own] {
        fs::File::open(lock).unwrap().set_modified(later).unwrap();
        assert_eq!(time(), taken_at, "one time alone is ignored");
    }

    set_times(&own, taken_at).unwrap();
    set_times(&own, later).unwrap();
    assert_eq!(errno(set_times(&own, taken_at)), Some(EACCES));
    fs::remove_dir(&other).unwrap();
}

#[test]
fn a_minority_only_reads_and_takes_over_what_the_others_wrote() {
    needs_fuse!();
    let nodes = cluster(3);
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    fs::write(one.pve_path("before"), "all").unwrap();

    // The node that led is cut off.
    one.set_view(&[one], false);
    two.set_view(&[two, three], true);
    three.set_view(&[two, three], true);
    wait_until("the loss of quorum", || one.mode("local") == 0o550);
    wait_until("the split", || {
        online_count(one) == 1 && online_count(two) == 2
    });
    assert_eq!(errno(fs::write(one.pve_path("lost"), "x")), Some(EACCES));
    fs::write(three.pve_path("after"), "majority").unwrap();
    assert_eq!(
        (two.read("after").as_str(), one.read("after").as_str()),
        ("majority", "")
    );
    assert_eq!(
        (
            one.read("before").as_str(),
            online_count(one),
            online_count(two)
        ),
        ("all", 1, 2)
    );

    connect_all(&[one, two, three]);
    assert_eq!(one.read("after"), "majority");
    fs::write(one.pve_path("again"), "together").unwrap();
    assert_eq!(three.read("again"), "together");
}

/// Both halves were written to. The one with more writes replaces the other, whatever its node id.
#[test]
fn the_database_with_the_highest_version_wins() {
    needs_fuse!();
    let nodes = cluster(2);
    let [one, two] = &nodes[..] else {
        panic!("two nodes")
    };
    one.set_view(&[one], true);
    two.set_view(&[two], true);
    wait_until("the split", || {
        online_count(one) == 1 && online_count(two) == 1
    });
    fs::write(one.pve_path("one"), "x").unwrap();
    for name in ["two", "more"] {
        fs::write(two.pve_path(name), "x").unwrap();
    }

    connect_all(&[one, two]);
    for node in &nodes {
        assert!(
            !node.pve_path("one").exists(),
            "{}: the loser's file is gone",
            node.name
        );
        assert_eq!(
            (node.read("two").as_str(), node.read("more").as_str()),
            ("x", "x")
        );
    }
}

#[test]
fn a_joining_node_gets_everything() {
    needs_fuse!();
    let one = {
        let mut one = PmxcfsNode::new(1, Some(&cluster_conf(2)));
        one.start(&[]);
        one
    };
    one.set_view(&[&one], true);
    wait_until("one node", || {
        online_count(&one) == 1 && one.mode("local") == 0o750
    });
    fs::create_dir_all(one.pve_path("nodes/pve2/qemu-server")).unwrap();
    fs::write(
        one.pve_path("nodes/pve2/qemu-server/100.conf"),
        "memory: 1\n",
    )
    .unwrap();

    let mut two = PmxcfsNode::new(2, Some(&cluster_conf(2)));
    // cman counts the node before its pmxcfs runs, which must not delay writes.
    one.set_view(&[&one, &two], true);
    two.set_view(&[&one, &two], true);
    fs::write(one.pve_path("meanwhile"), "x").unwrap();
    assert_eq!(online_count(&one), 1);

    two.start(&[]);
    wait_until("both", || {
        online_count(&one) == 2 && online_count(&two) == 2
    });
    assert_eq!(
        (
            two.read("qemu-server/100.conf").as_str(),
            two.read("meanwhile").as_str()
        ),
        ("memory: 1\n", "x")
    );

    two.kill();
    fs::write(one.pve_path("while it was dead"), "x").unwrap();
    two.start(&[]);
    wait_until("its return", || two.read("while it was dead") == "x");
    fs::write(two.pve_path("alive"), "x").unwrap();
    assert_eq!(one.read("alive"), "x");
}

/// As with corosync, a member that is in the view but does not answer delays writes until it
/// leaves.
#[test]
fn a_dead_member_holds_writes_up_until_it_is_noticed() {
    needs_fuse!();
    let nodes = cluster(3);
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    // The third node refuses requests from nodes that it does not see.
    three.set_view(&[three], false);
    wait_until("its view", || online_count(three) == 1);
    let start = Instant::now();
    std::thread::scope(|scope| {
        let write = scope.spawn(|| fs::write(two.pve_path("late"), "x"));
        std::thread::sleep(Duration::from_secs(1));
        assert!(
            !write.is_finished(),
            "it answered instead of waiting for a member that is said to be there"
        );
        one.set_view(&[one, two], true);
        two.set_view(&[one, two], true);
        write.join().unwrap().unwrap();
    });
    assert!(start.elapsed() >= Duration::from_secs(1));
    assert_eq!(
        (one.read("late").as_str(), three.read("late").as_str()),
        ("x", "")
    );
}

/// The real pmxcfs does the same on a node whose cable was just pulled.
#[test]
fn a_write_that_waits_when_quorum_is_lost_fails_with_eperm() {
    needs_fuse!();
    let nodes = cluster(2);
    let [one, two] = &nodes[..] else {
        panic!("two nodes")
    };
    one.set_view(&[one], false);
    wait_until("its view", || online_count(one) == 1);
    std::thread::scope(|scope| {
        let write = scope.spawn(|| fs::write(two.pve_path("late"), "x"));
        std::thread::sleep(Duration::from_secs(1));
        assert!(
            !write.is_finished(),
            "it answered instead of waiting until cman notices"
        );
        two.set_view(&[two], false);
        assert_eq!(errno(write.join().unwrap()), Some(EPERM));
    });
    assert_eq!(errno(fs::write(two.pve_path("later"), "x")), Some(EACCES));
}

#[test]
fn a_node_with_a_wrong_key_gets_no_data() {
    needs_fuse!();
    let mut one = PmxcfsNode::new(1, Some(&cluster_conf(2)));
    let mut two = PmxcfsNode::new(2, Some(&cluster_conf(2)));
    fs::write(two.path("lib/corosync.authkey"), [8; 128]).unwrap();
    one.start(&[]);
    two.start(&[]);
    one.set_view(&[&one], true);
    wait_until("one node", || one.mode("local") == 0o750);
    fs::write(one.pve_path("secret"), "x").unwrap();

    one.set_view(&[&one, &two], true);
    two.set_view(&[&one, &two], true);
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(2) {
        assert_eq!(two.read("secret"), "");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// cluster.conf is copied for cman on each node, never over a newer one.
#[test]
fn cluster_conf_is_copied_unless_the_copy_is_newer() {
    needs_fuse!();
    let nodes = cluster(2);
    let write = |text: &str| {
        fs::write(nodes[1].pve_path("cluster.conf.new"), text).unwrap();
        fs::rename(
            nodes[1].pve_path("cluster.conf.new"),
            nodes[1].pve_path("cluster.conf"),
        )
        .unwrap();
    };
    write(&cluster_conf(5));
    for node in &nodes {
        assert_eq!(
            fs::read_to_string(node.path("cluster.conf")).unwrap(),
            cluster_conf(5),
            "{}",
            node.name
        );
        assert_eq!(node.json(".members")["cluster"]["version"], 5);
    }

    write(&cluster_conf(4));
    for node in &nodes {
        assert_eq!(
            fs::read_to_string(node.path("cluster.conf")).unwrap(),
            cluster_conf(5),
            "{}",
            node.name
        );
        let log = fs::read_to_string(node.path("log")).unwrap();
        assert!(log.contains("local cluster.conf is newer"), "{log}");
    }
}

/// Each node in turn is cut off and returns while all write. In the end all have every acknowledged
/// write.
#[test]
fn no_acknowledged_write_is_lost() {
    needs_fuse!();
    let nodes = cluster(3);
    let done = AtomicBool::new(false);
    let write = |node: &PmxcfsNode| {
        let mut written = Vec::new();
        for number in 0.. {
            let name = format!("{}-{number}", node.name);
            if done.load(Ordering::Relaxed) {
                break;
            }
            match fs::create_dir(node.pve_path(&name)) {
                Ok(()) => written.push(name),
                // Cut off. Anything else would be a wrong answer.
                Err(error) => {
                    assert!(
                        matches!(error.raw_os_error(), Some(EACCES | EPERM)),
                        "{name}: {error}"
                    );
                }
            }
        }
        written
    };

    let written: Vec<String> = std::thread::scope(|scope| {
        let writers: Vec<_> = nodes
            .iter()
            .map(|node| scope.spawn(|| write(node)))
            .collect();
        for round in 0..6 {
            let (cut, rest): (Vec<&PmxcfsNode>, Vec<&PmxcfsNode>) =
                nodes.iter().partition(|node| node.id == round % 3 + 1);
            cut[0].set_view(&cut, false);
            for node in &rest {
                node.set_view(&rest, true);
            }
            std::thread::sleep(Duration::from_millis(300));
            connect_all(&nodes.iter().collect::<Vec<_>>());
        }
        done.store(true, Ordering::Relaxed);
        writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap())
            .collect()
    });

    assert!(
        written.len() > 20,
        "found {} writes, wanted enough to prove something",
        written.len()
    );
    for (node, name) in nodes
        .iter()
        .flat_map(|node| written.iter().map(move |name| (node, name)))
    {
        assert!(
            node.pve_path(name).is_dir(),
            "{} lost {name} of {} writes",
            node.name,
            written.len()
        );
    }
}
