//! Maintenance, updates, removals and health in a cluster with Ceph.
//!
//! Stand-in: a script replaces `ceph`. It prints what a real Ceph 18.2 has printed, in which the nodes
//! a, b and c have osd.2, osd.1 and osd.0. The lab's scenarios run a real one.

use std::process::Stdio;

use serde_json::{Value, json};

use super::PeerState::{self, Alive, Died, ShutDown};
use super::assert_prints;
use super::pve9::{forget, obey, pve9_master};
use crate::support::network::wait_or_report;
use crate::support::node::Node;

const CEPH: &str = r#"shift 2; case $* in
    status*|df*) /bin/cat $ROOT/ceph/$1.json ;;
    "osd crush dump"*) /bin/cat $ROOT/ceph/osd-crush-dump.json ;;
    *--format*) /bin/cat $ROOT/ceph/$1-$2.json ;;
    *ok-to-stop*) ;;
    *) echo "$*" >>$ROOT/changes; test ! -e $ROOT/fails-$2 ;;
esac"#;

const CONF: &str = "[global]\n\tmon_host = 10.254.0.1 10.254.1.1 10.254.1.2\n\n\
                    [mon.c]\n\tpublic_addr = 10.254.1.2\n\n[osd]\n\t# Mine.\n";

fn ceph_master(others: &[PeerState]) -> Node {
    let node = pve9_master(others, "");
    node.site("[moosefs]\nenable = false\n[ceph]\nenable = true\n[watch]\nminutes = 30\n");
    node.put("etc/pve/ceph.conf", CONF);
    for entry in std::fs::read_dir("tests/fixtures/ceph").unwrap() {
        let entry = entry.unwrap();
        node.put(
            &format!("ceph/{}", entry.file_name().display()),
            std::fs::read(entry.path()).unwrap(),
        );
    }
    node.stub("ceph", Some(CEPH));
    node.stub("pct", Some("true"));
    node.stub(
        "ssh",
        Some(r#"/bin/dd bs=4096 count=1 status=none >/dev/null; echo '{"Ok": null}'"#),
    );
    node
}

/// Changes one value in an `answer` of Ceph.
fn set(node: &Node, answer: &str, pointer: &str, value: Value) {
    let file = format!("ceph/{answer}.json");
    let mut json = node.read_json(&file);
    *json.pointer_mut(pointer).unwrap() = value;
    node.put(&file, json.to_string());
}

fn use_status(node: &Node, name: &str) {
    node.put(
        "ceph/status.json",
        node.read(&format!("ceph/status-{name}.json")),
    );
}

fn stop_daemons_of_c(node: &Node) {
    use_status(node, "osd-down");
    set(node, "status", "/quorum_names", json!(["a", "b"]));
    set(node, "osd-dump", "/osds/0/up", json!(0));
}

/// What has changed Ceph since the last call.
fn take_changes(node: &Node) -> String {
    let changes = node.read("changes");
    node.put("changes", "");
    changes.trim().replace('\n', "; ")
}

/// The node's reply when an update asks whether it can be spared.
fn plan_evacuation(node: &Node) -> String {
    let options = json!({"consent": "no-guest", "ignores_qemu": false});
    obey(node, &json!({"update": {"plan-evacuation-with": options}}))
}

#[test]
fn a_maintenance_clears_only_the_flag_that_it_has_set_and_only_once_the_osd_is_back() {
    let node = ceph_master(&[Alive, Alive]);
    let changes_of = |words| {
        assert_prints(&node, words, 0, &[]);
        take_changes(&node)
    };
    assert_eq!(changes_of("maintenance on c --dry-run"), "");

    // The flag is set, although the answer is lost.
    node.put("fails-set-group", "");
    assert_eq!(changes_of("maintenance on c"), "osd set-group noout osd.0");
    set(
        &node,
        "osd-dump",
        "/osds/0/state",
        json!(["exists", "noout"]),
    );
    assert_eq!(changes_of("maintenance on c"), "");

    set(&node, "osd-dump", "/osds/0/up", json!(0));
    assert_eq!(changes_of("maintenance off c"), "");
    set(&node, "osd-dump", "/osds/0/up", json!(1));
    assert_eq!(
        changes_of("maintenance off c"),
        "osd unset-group noout osd.0"
    );

    // The flag is still in the answer, as if an administrator had set it now.
    assert_eq!(changes_of("maintenance on c"), "");
    assert_eq!(changes_of("maintenance off c"), "");
}

#[test]
fn no_node_goes_while_ceph_catches_up_or_with_the_last_manager() {
    let node = ceph_master(&[Alive, Alive]);
    let words = "maintenance on --dry-run";
    assert_prints(&node, words, 0, &["a would be in maintenance"]);

    use_status(&node, "osd-down");
    assert_prints(
        &node,
        words,
        6,
        &["129 of 129 placement groups are not clean"],
    );
    let reply = plan_evacuation(&node);
    assert!(reply.contains("Ceph is catching up"), "{reply}");

    let node = ceph_master(&[Alive, Alive]);
    set(&node, "mgr-dump", "/active_name", json!("a"));
    set(&node, "mgr-dump", "/standbys", json!([]));
    assert_prints(&node, words, 5, &["no other node runs a manager"]);

    // What `pveceph init` leaves is no Ceph yet.
    node.put("etc/pve/ceph.conf", "[global]\n\tfsid = 1\n");
    node.stub("ceph", Some("exit 1"));
    assert_prints(&node, words, 0, &["a would be in maintenance"]);
}

#[test]
fn no_node_goes_with_a_metadata_server_that_has_no_successor() {
    let node = ceph_master(&[Alive, Alive]);
    let mut daemons = node.read_json("ceph/node-ls.json");
    daemons["mds"] = json!({"a": ["a"], "b": ["b"]});
    node.put("ceph/node-ls.json", daemons.to_string());
    for pool in 0..2 {
        set(&node, "osd-dump", &format!("/pools/{pool}/size"), json!(2));
    }

    let server = |name: &str| json!({"name": name, "state": ""});
    let (a, b) = (server("a"), server("b"));
    for (ranks, info, standbys, is_spared) in [
        (json!([0]), json!({"1": a}), json!([b]), true),
        (json!([0]), json!({"1": a, "2": b}), json!([]), true),
        (json!([0]), json!({"1": b}), json!([a]), true),
        (json!([0]), json!({"1": a}), json!([]), false),
        (json!([0, 1]), json!({"1": a, "2": b}), json!([]), false),
    ] {
        let map = json!({"fs_name": "mine", "in": ranks, "info": info});
        let dump = json!({"standbys": standbys, "filesystems": [{"mdsmap": map}]});
        node.put("ceph/fs-dump.json", dump.to_string());
        if is_spared {
            assert_prints(&node, "maintenance on --dry-run", 0, &[]);
            assert_prints(&node, "leave --dry-run", 0, &["the metadata server of a"]);
        } else {
            for words in ["maintenance on --dry-run", "leave --dry-run"] {
                assert_prints(&node, words, 5, &["no metadata server on another node"]);
            }
            let reply = plan_evacuation(&node);
            assert!(reply.contains("no metadata server"), "{reply}");
        }
    }
}

#[test]
fn an_update_reboots_for_new_daemons_and_refuses_another_major_release() {
    let node = ceph_master(&[Alive, Alive]);
    node.put(
        "var/lib/dpkg/status",
        node.read("var/lib/dpkg/status")
            + "\n\nPackage: ceph-osd\nStatus: install ok installed\nVersion: 19.2.3-pve1\n",
    );
    for (line, wanted) in [
        (
            "Inst ceph-osd [19.2.3-pve1] (19.2.4-pve1 Proxmox [amd64])",
            "\"Ok\"",
        ),
        (
            "Inst ceph-osd [19.2.3-pve1] (20.2.0-pve1 Proxmox [amd64])",
            "another major release",
        ),
        ("Remv ceph-osd [19.2.3-pve1]", "would remove ceph-osd"),
    ] {
        node.stub("apt-get", Some(&format!("echo '{line}'")));
        let reply = obey(&node, &json!("list-updates"));
        assert!(reply.contains(wanted), "{reply}");
    }

    node.put("proc/sys/kernel/random/boot_id", "1");
    for (pid, program, needs_reboot) in [
        (7, "/usr/bin/ceph-osd", false),
        (8, "/usr/bin/ceph-osd (deleted)", true),
    ] {
        let cmdline = node.put(&format!("proc/{pid}/cmdline"), "/usr/bin/ceph-osd\0-f\0");
        std::os::unix::fs::symlink(program, cmdline.with_file_name("exe")).unwrap();
        let reply = obey(&node, &json!("boot-state"));
        assert_eq!(reply.contains("its ceph-osd"), needs_reboot, "{reply}");
    }
}

#[test]
fn a_node_leaves_only_if_the_others_can_take_its_copies() {
    let node = ceph_master(&[Alive, Alive]);
    assert_prints(
        &node,
        "leave --yes",
        5,
        &["only 2 would have a working OSD"],
    );

    for pool in 0..2 {
        set(&node, "osd-dump", &format!("/pools/{pool}/size"), json!(2));
    }
    assert_prints(
        &node,
        "leave --dry-run",
        0,
        &["data of osd.2", "WIPED", "the monitor"],
    );

    // The space of c is of no use for the second copy.
    set(&node, "osd-df", "/nodes/1/kb", json!(50_000));
    set(&node, "osd-df", "/nodes/0/kb_used", json!(97_000));
    assert_prints(&node, "leave --yes", 5, &["over 85 % full"]);

    node.put("etc/pve/priv/cias/maintenance/b", "[]");
    assert_prints(&node, "leave --yes", 5, &["cannot count on b"]);
    assert_eq!(take_changes(&node), "");
}

#[test]
fn a_dead_node_is_purged_only_when_confirmed_and_if_the_others_have_all_data() {
    let node = ceph_master(&[Alive, Died]);
    assert_prints(&node, "remove c --yes", 5, &["still counts daemons of c"]);

    stop_daemons_of_c(&node);
    assert_prints(
        &node,
        "watch nodes --later 30 --dry-run",
        0,
        &["nothing is purged automatically"],
    );
    assert_prints(
        &node,
        "remove c",
        5,
        &[
            "osd.0 is down, and is PURGED",
            "lacks a copy",
            "not confirmed",
        ],
    );

    for (pointer, value) in [
        ("/mgrmap/available", json!(false)),
        (
            "/pgmap/pgs_by_state/1/state_name",
            json!("undersized+degraded+peered"),
        ),
        (
            "/pgmap/pgs_by_state/1/state_name",
            json!("stale+active+clean"),
        ),
    ] {
        stop_daemons_of_c(&node);
        set(&node, "status", pointer, value);
        assert_prints(&node, "remove c --yes", 5, &["may have the last copy"]);
    }
    assert_eq!(take_changes(&node), "");
}

#[test]
fn a_removal_that_was_cut_short_takes_the_rest_out_of_ceph() {
    let node = ceph_master(&[Alive, ShutDown]);
    stop_daemons_of_c(&node);
    forget(&node, "c");
    node.put("etc/pve/ceph.conf", format!("{CONF}[mds.c]\n\thost = c\n"));

    assert_prints(&node, "remove c --yes", 0, &["c has no part in Ceph"]);

    assert_eq!(
        take_changes(&node),
        "osd purge 0 --force; osd crush remove c; auth del mds.c; auth del mgr.c; mon remove c"
    );
    assert_eq!(
        node.read("etc/pve/ceph.conf"),
        "[global]\n\tmon_host = 10.254.0.1 10.254.1.1\n\n[osd]\n\t# Mine.\n"
    );
}

#[test]
fn what_a_removal_leaves_in_ceph_is_a_finding_until_it_is_repeated() {
    let node = ceph_master(&[Alive, ShutDown]);
    stop_daemons_of_c(&node);
    forget(&node, "c");
    let unfinished = || cias_state::unfinished::begun_on(&node.root(), "a").unwrap();

    let failure = node.put("fails-crush", "");
    assert_prints(&node, "remove c --yes", 1, &["still in Ceph"]);
    assert_eq!(unfinished(), ["cias remove c"]);

    std::fs::remove_file(failure).unwrap();
    assert_prints(&node, "remove c --yes", 0, &["c has no part in Ceph"]);
    assert_eq!(unfinished(), [""; 0]);
}

/// Ends the collector even if the test fails.
pub(super) struct Collector(pub(super) std::process::Child);

impl Drop for Collector {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

pub(super) fn start_collector(node: &Node) -> Collector {
    node.put("var/lib/cias/member-of", "DLLL-CIAS");
    let mut command = node.command(&["status-collector"], &[]);
    Collector(command.stderr(Stdio::null()).spawn().unwrap())
}

fn collect_until_status_says(node: &Node, part: &str) {
    let _collector = start_collector(node);
    let status = || String::from_utf8(node.cias(&["status"], &[]).stdout).unwrap();
    wait_or_report(status, || status().contains(part).then_some(()));
}

#[test]
fn the_status_names_a_dead_osd_and_the_guests_that_now_depend_on_their_node() {
    let node = super::survival::with_vm(
        ceph_master(&[Alive, Alive]),
        "virtio1: guests:vm-101-disk-0",
    );
    node.put(
        "etc/pve/storage.cfg",
        node.read("etc/pve/storage.cfg") + "\nrbd: guests\n\tpool guests\n",
    );
    super::survival::assert_predicts(&node, "restarts");

    stop_daemons_of_c(&node);
    collect_until_status_says(&node, "Ceph's osd.0 on c is down");
    super::survival::assert_predicts(&node, "may-stay-down Ceph has too few copies");
}

#[test]
fn the_status_names_an_osd_without_weight_and_a_lack_of_space_to_heal() {
    let node = ceph_master(&[Alive, Alive]);
    for index in 0..2 {
        set(&node, "osd-dump", &format!("/pools/{index}/size"), json!(2));
    }
    for index in 0..3 {
        set(
            &node,
            "osd-df",
            &format!("/nodes/{index}/kb_used"),
            json!(6 << 20),
        );
    }
    collect_until_status_says(&node, "Ceph lacks the space to heal: without osd.0");

    take_weight_of_a(&node);
    collect_until_status_says(&node, "osd.2 on a takes no data");
}

fn take_weight_of_a(node: &Node) {
    for bucket in [2, 3] {
        let weight = format!("/buckets/{bucket}/items/0/weight");
        set(node, "osd-crush-dump", &weight, json!(0));
    }
}

/// A disk of 16 GiB with these volumes of Ceph on it, below `parent` in `/sys/devices`.
fn add_disk(node: &Node, name: &str, parent: &str, volumes: &[&str]) {
    let home = format!("sys/devices/{parent}/block/{name}");
    let minor = name.bytes().last().unwrap();
    node.put(&format!("{home}/device/uevent"), "");
    node.put(&format!("{home}/dev"), format!("8:{minor}"));
    node.put(&format!("{home}/size"), (16 << 21).to_string());
    node.put(&format!("{home}/serial"), name);
    std::fs::create_dir_all(node.path("sys/block")).unwrap();
    std::os::unix::fs::symlink(node.path(&home), node.path(&format!("sys/block/{name}"))).unwrap();
    for volume in volumes {
        node.put(&format!("{home}/holders/{volume}"), "");
        node.put(&format!("sys/block/{volume}/slaves/{name}"), "");
        node.put(
            &format!("sys/block/{volume}/dev"),
            format!("252:{}", &volume[3..]),
        );
    }

    // The label makes it a disk of Ceph, as the name of a volume group would.
    let label = format!("bluestore block device\n46c9fe12-a2e3-498f-955e-8fa0614a01{minor:x}\n");
    let device = node.put(&format!("dev/{name}"), label);
    let device = std::fs::File::options().write(true).open(device).unwrap();
    device.set_len(16 << 30).unwrap();
}

/// The node a has osd.2 on `sdb`, and osd.3 on a disk that has died. `sdc` has both databases.
fn node_with_database_disk() -> Node {
    let node = ceph_master(&[Alive, Alive]);
    node.put("etc/fstab", "");
    node.put("etc/pve/.vmlist", r#"{"ids": {}}"#);
    node.put(
        "proc/self/mountinfo",
        "1 0 8:1 / / rw - ext4 /dev/root rw\n",
    );
    node.stub("udevadm", Some("true"));
    add_disk(&node, "sdb", "ata1", &["dm-1"]);
    add_disk(&node, "sdc", "ata2", &["dm-2", "dm-3"]);

    let mut osds = node.read_json("ceph/osd-dump.json")["osds"].take();
    let working = osds[2]["uuid"].clone();
    let dead = json!({"osd": 3, "uuid": "dead", "up": 0, "in": 0, "up_from": 1, "state": []});
    osds.as_array_mut().unwrap().push(dead);
    set(&node, "osd-dump", "/osds", osds);
    set(&node, "node-ls", "/osd/a", json!([2, 3]));

    let volume = |uuid: &Value, kind, disk| json!({"type": kind, "devices": [disk], "tags": {"ceph.osd_fsid": uuid}});
    let volumes = json!({
        "2": [volume(&working, "block", "/dev/sdb"), volume(&working, "db", "/dev/sdc")],
        "3": [volume(&json!("dead"), "db", "/dev/sdc")],
    });
    node.put("volumes.json", volumes.to_string());
    node.stub("ceph-volume", Some("/bin/cat $ROOT/volumes.json"));
    node
}

#[test]
fn a_database_disk_is_neither_blamed_nor_wiped_while_an_osd_needs_it() {
    let node = node_with_database_disk();
    let needed = "it has the database or log of osd.2, osd.3";
    assert_prints(&node, "disk list", 0, &[needed, "cias disk remove osd.3"]);
    for words in ["disk list", "disk remove osd.3 --dry-run"] {
        let (stdout, _) = node.assert_exit(0, &words.split(' ').collect::<Vec<_>>());
        assert!(
            !stdout.contains("remove /dev/sdc") && !stdout.contains("unused"),
            "{stdout}"
        );
    }
    assert_prints(&node, "disk remove /dev/sdc --yes", 5, &[needed]);
    assert_prints(&node, "disk add /dev/sdc --wipe --yes", 5, &[needed]);

    std::fs::remove_file(node.path("etc/pve/ceph.conf")).unwrap();
    assert_prints(&node, "disk add /dev/sdc --wipe --dry-run", 0, &["ERASED"]);

    node.put("sys/block/dm-2/dm/name", "ceph--1-osd--db--2\n");
    node.put("sys/block/dm-3/dm/name", "ceph--1-photos\n");
    let refusal = ["in use by dm-3"];
    assert_prints(&node, "disk add /dev/sdc --wipe --dry-run", 5, &refusal);
}

#[test]
fn adding_a_disk_again_restores_the_weight_of_its_osd() {
    let node = node_with_database_disk();
    take_weight_of_a(&node);
    assert_prints(&node, "disk list", 0, &["draining osd.2"]);

    // The stand-ins are too few for the rest of this command.
    node.cias(&["disk", "add", "/dev/sdb", "--yes"], &[]);
    assert_eq!(
        take_changes(&node),
        "osd in osd.2; osd crush reweight osd.2 0.015625"
    );
}

#[test]
fn the_volumes_of_guests_are_no_disks_of_the_node() {
    let node = node_with_database_disk();
    for (name, parent) in [("rbd0", "rbd/0"), ("sdd", "platform/host7/session1")] {
        add_disk(&node, name, parent, &[]);
    }
    let (listing, _) = node.assert_exit(0, &["disk", "list"]);
    assert!(
        !listing.contains("rbd0") && !listing.contains("sdd"),
        "{listing}"
    );

    // The administrator has made this one a data disk.
    let mounts = node.read("proc/self/mountinfo") + "2 1 8:100 / /data/san rw - ext4 /dev/sdd rw\n";
    node.put("proc/self/mountinfo", mounts);
    assert_prints(&node, "disk list", 0, &["/dev/sdd"]);
}

#[test]
fn a_ceph_that_does_not_answer_is_not_healthy() {
    let node = ceph_master(&[Alive, Alive]);
    node.site("[moosefs]\nenable = false\n");
    node.stub("ceph", Some("exit 1"));
    collect_until_status_says(&node, "the state of Ceph's writes is unknown");
}

#[test]
fn a_node_that_is_not_the_master_reports_blocked_writes_too() {
    let node = ceph_master(&[Alive, Alive]);
    node.put("run/cias/guard.json", "");
    let state = json!("undersized+degraded+peered");
    set(&node, "status", "/pgmap/pgs_by_state/0/state_name", state);

    collect_until_status_says(&node, "Ceph blocks writes");
    let health = node.read_json("run/cias/status-page/health.json");
    assert_eq!(health["value"]["covers_site"], false);
}
