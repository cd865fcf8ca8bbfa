//! ext3 gets write barriers, which the kernel of Proxmox VE 3.2 leaves off, and data disks get the
//! ext4 driver.

use crate::drive_cache::stub_doctor_programs;
use crate::support::node::{Node, PINNED_FOUNDER};
use crate::support::pve9;

/// A `+` stands where the option belongs, and a `%` where the type changes from 3 to 4.
const FSTAB: &str = "/dev/pve/root\t/  ext3  errors=remount-ro+\t0 1
#/dev/old / ext3 defaults 0 1
/dev/pve/data /var/lib/vz/ ext3 defaults+ 0 1
UUID=b /boot ext3 barrier=0 0 1
UUID=1 /data/disk1 ext% noatime,nofail 0 0
UUID=2 /data/disk2\text%\tnobarrier,nofail 0 0
UUID=3 /data/disk3 ext% noatime,barrier=1,commit=1 0 0
UUID=4 /data/disk4 ext4 noatime,nofail 0 0
/dev/sdz /srv ext3 defaults 0 0
";

/// A `?` stands where a remount changes 0 to 1.
const MOUNTS: &str = "rootfs / rootfs rw 0 0
/dev/a / ext3 rw,barrier=?,data=ordered 0 0
/dev/b /var/lib/vz ext3 rw,barrier=? 0 0
/dev/c /boot ext3 rw,barrier=0 0 0
/dev/d /data/disk1 ext3 rw,barrier=? 0 0
/dev/e /data/disk2 ext3 rw,barrier=0 0 0
/dev/f /data/disk3 ext3 ro,barrier=0 0 0
/dev/sdz /srv ext3 rw,barrier=0 0 0
";

/// A stand-in for `mount` that can only turn barriers on.
const REMOUNT: &str = r#"test "$2" = remount,barrier=1 && /bin/sed -i "\, ${3#$ROOT} ,s/barrier=0/barrier=1/" $ROOT/proc/mounts"#;

fn old_fstab() -> String {
    FSTAB.replace('+', "").replace('%', "3")
}

fn mount_without_barriers(node: &Node) {
    node.put("etc/fstab", old_fstab());
    node.put("proc/mounts", MOUNTS.replace('?', "0"));
    node.stub("mount", Some(REMOUNT));
}

fn assert_has_barriers(node: &Node) {
    assert_eq!(
        node.read("etc/fstab"),
        FSTAB.replace('+', ",barrier=1").replace('%', "4")
    );
    assert_eq!(node.read("proc/mounts"), MOUNTS.replace('?', "1"));
}

fn count_doctors_findings(node: &Node, words: &str) -> usize {
    stub_doctor_programs(node);
    let report = node.cias(&["doctor", "--patient"], &[]).stdout;
    String::from_utf8_lossy(&report).matches(words).count()
}

#[test]
fn a_new_server_has_barriers_even_while_it_waits_for_its_identity() {
    let node = Node::new("fresh-node", "");
    mount_without_barriers(&node);
    node.assert_exit(6, &["run"]);
    assert_eq!(node.read("proc/mounts"), MOUNTS.replace('?', "1"));
    // Each boot remounts, until the step of the stage provision has edited fstab.
    assert_eq!(node.read("etc/fstab"), old_fstab());
}

#[test]
fn an_installed_node_gets_barriers_unless_the_administrator_has_turned_them_off() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    node.assert_exit(0, &["run"]);
    mount_without_barriers(&node);
    assert_eq!(count_doctors_findings(&node, "without write barriers"), 3);

    for _ in 0..2 {
        node.assert_exit(0, &["run"]);
        assert_has_barriers(&node);
    }
    assert_eq!(count_doctors_findings(&node, "without write barriers"), 0);
}

#[test]
fn a_type_that_the_administrator_has_set_back_stays() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    mount_without_barriers(&node);
    node.assert_exit(0, &["run"]);
    assert_has_barriers(&node);

    let edited = node.read("etc/fstab").replace("disk3 ext4", "disk3 ext3");
    node.put("etc/fstab", &edited);
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read("etc/fstab"), edited);
}

#[test]
fn the_doctor_names_each_data_disk_that_the_old_ext3_driver_serves() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    mount_without_barriers(&node);
    node.assert_exit(0, &["run"]);
    for (kernel, fs_type, wanted) in [
        ("2.6.32-27-pve", "ext3", 3),
        ("2.6.32-27-pve", "ext4", 2),
        ("6.1.0", "ext3", 0),
    ] {
        node.put("proc/sys/kernel/osrelease", kernel);
        let mounts = MOUNTS.replace("disk1 ext3", &format!("disk1 {fs_type}"));
        node.put("proc/mounts", mounts.replace('?', "1"));
        assert_eq!(count_doctors_findings(&node, "by the ext3 driver"), wanted);
    }
}

#[test]
fn the_doctor_names_a_system_disk_with_ext3_unless_the_site_asks_for_that() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    mount_without_barriers(&node);
    node.assert_exit(0, &["run"]);
    for (keys, fs_type, wanted) in [
        ("", "ext3", 1),
        ("", "ext4", 0),
        ("filesystem = 'ext3'\n", "ext3", 0),
    ] {
        node.site(&format!("{keys}{PINNED_FOUNDER}"));
        let mounts = MOUNTS.replace("vz ext3", &format!("vz {fs_type}"));
        node.put("proc/mounts", mounts.replace('?', "1"));
        assert_eq!(count_doctors_findings(&node, "disk has ext3"), wanted);
    }
}

#[test]
fn a_remount_that_fails_is_a_warning_and_is_tried_again() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    mount_without_barriers(&node);
    node.stub("mount", Some("echo 'bad option' >&2; exit 32"));
    let (_, printed) = node.assert_exit(0, &["run"]);
    assert!(
        printed.contains("/data/disk1 is mounted without") && printed.contains("bad option"),
        "{printed}"
    );

    node.stub("mount", Some(REMOUNT));
    node.assert_exit(0, &["run"]);
    assert_has_barriers(&node);
}

#[test]
fn the_fstab_of_proxmox_ve_9_needs_no_option() {
    let node = pve9::fresh_node(PINNED_FOUNDER);
    let fstab = old_fstab();
    node.put("etc/fstab", &fstab);
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read("etc/fstab"), fstab);
}
