//! A node whose system is on a ZFS mirror. The lab's scenarios `zfs-*` use real pools.
//!
//! Stand-in: `zpool` prints what the real one has printed, a script keeps the properties of `zfs`,
//! and mtools copies to the image of an ESP what is written below its mount point.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use cias_host::needs_root;
use cias_host::testing::cluster::put;
use serde_json::Value;

use crate::data_disks;
use crate::drive_cache::stub_doctor_programs;
use crate::support::loop_devices::put_signature;
use crate::support::node::{Node, PINNED_FOUNDER, site_with};
use crate::support::pve9::fresh_node;

const ROOT_MOUNT: &str = "rpool/ROOT/pve-1 / zfs rw,relatime,xattr,posixacl 0 0\n";
const ESP_LIST: &str = "etc/kernel/proxmox-boot-uuids";
const MARKER: &str = "cias-installed-0123456789abcdef";
const KERNEL: &str = "6.14.8-2-pve";
const GIB: u64 = 1 << 30;

const ZFS: &str = r"case $1 in
get) /bin/cat $ROOT/properties ;;
set) /bin/sed -i 3s/default/local/ $ROOT/properties ;;
esac";

const UMOUNT: &str = "read esp < $ROOT/mounted
MTOOLS_SKIP_CHECK=1 /usr/bin/mcopy -i $esp $1/* :: && /bin/rm $1/*";

fn fixture(name: &str) -> String {
    format!("{}/tests/fixtures/zfs/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn set_pool(node: &Node, pool: &str, state: &str, status: &str) {
    node.put(&format!("proc/spl/kstat/zfs/{pool}/state"), state);
    let text = fs::read_to_string(fixture(status)).unwrap();
    node.put(&format!("status-{pool}"), text.replace("rpool", pool));
}

fn set_properties(node: &Node, used: u64, free: u64, sync: &str) {
    node.put(
        "properties",
        format!("{used}\t-\n{free}\t-\n0\tdefault\n{sync}\tlocal\n"),
    );
}

/// Gives `disk` a new ESP without a marker, which has the kernel in `directory`.
fn make_esp(node: &Node, disk: &str, uuid: &str, directory: &str) {
    let menu = match directory {
        "" => "grub/grub.cfg".to_owned(),
        _ => format!("loader/entries/proxmox-{KERNEL}.conf"),
    };
    let script = format!(
        "rm -rf dev/{disk}2 files; mkdir -p dev/disk/by-uuid files/{directory}
         for p in sys/block/{disk}/{disk}2 sys/block/{disk}/{disk}3; do
             mkdir -p $p; echo 72000 | tee $p/size >$p/start
         done
         mkfs.vfat -C -F32 -s1 dev/{disk}2 36000 >/dev/null
         install -D /dev/null files/{menu}
         cp boot/*-{KERNEL} files/{directory}
         MTOOLS_SKIP_CHECK=1 mcopy -s -i dev/{disk}2 files/* ::"
    );
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).current_dir(node.path(""));
    assert!(shell.status().unwrap().success());
    symlink(
        format!("../../{disk}2"),
        node.path(&format!("dev/disk/by-uuid/{uuid}")),
    )
    .unwrap();
}

/// A founder after its first boot. One disk boots by GRUB, and the other by systemd-boot.
fn mirrored_node() -> Node {
    let node = fresh_node(PINNED_FOUNDER);
    node.put("proc/mounts", ROOT_MOUNT);
    node.put(&format!("boot/{MARKER}"), "{}");
    node.put(&format!("boot/vmlinuz-{KERNEL}"), "kernel");
    node.put(&format!("boot/initrd.img-{KERNEL}"), "initrd");
    make_esp(&node, "vda", "AAAA-AAAA", "");
    make_esp(&node, "vdb", "BBBB-BBBB", &format!("EFI/proxmox/{KERNEL}"));
    node.put(ESP_LIST, "AAAA-AAAA\nBBBB-BBBB\n");
    set_pool(&node, "rpool", "ONLINE", "healthy.txt");
    set_properties(&node, 2 * GIB, 100 * GIB, "standard");

    node.stub("zpool", Some("/bin/cat $ROOT/status-$4"));
    node.stub("zfs", Some(ZFS));
    node.stub("mount", Some("echo $3 > $ROOT/mounted"));
    node.stub("umount", Some(UMOUNT));
    node.assert_exit(0, &["run"]);
    stub_doctor_programs(&node);
    node
}

/// Asserts the state and id of each of the doctor's findings about ZFS, and a `part` of their text.
#[track_caller]
fn assert_findings(node: &Node, wanted: &[&str], part: &str) {
    let output = node.cias(&["doctor", "--patient", "--json"], &[]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut found = Vec::new();
    for finding in report["findings"].as_array().unwrap() {
        let field = |name: &str| finding["problem"][name].as_str().unwrap();
        let id = field("id").split('@').next().unwrap();
        if id.starts_with("zfs") || id.starts_with("esp") {
            found.push(format!("{} {id}", field("state")));
        }
    }
    found.sort();
    assert_eq!(found, wanted, "{report:#}");
    assert!(
        report.to_string().contains(part),
        "no {part:?} in {report:#}"
    );
}

fn calls_of(node: &Node, start: &str) -> Vec<String> {
    let calls = node.read("calls");
    let lines = calls.lines().filter(|line| line.starts_with(start));
    lines.map(str::to_owned).collect()
}

#[test]
fn a_node_without_a_pool_runs_no_program_of_zfs() {
    let node = fresh_node(PINNED_FOUNDER);
    node.put("proc/spl/kstat/zfs/arcstats", "");
    node.stub("zpool", Some("true"));
    node.stub("zfs", Some("true"));
    node.assert_exit(0, &["run"]);
    stub_doctor_programs(&node);
    assert_findings(&node, &[], "");
    assert_eq!(calls_of(&node, "z"), [""; 0]);
}

#[test]
fn space_is_reserved_and_each_esp_is_marked_once() {
    let node = mirrored_node();
    node.assert_exit(0, &["run"]);
    let reserve = format!("zfs set reservation={} rpool/ROOT/pve-1", 18 * GIB);
    assert_eq!(calls_of(&node, "zfs set"), [reserve]);
    assert_eq!(calls_of(&node, "mount -t vfat").len(), 2);
    assert_findings(&node, &[], "");
}

#[test]
fn the_doctor_names_each_step_that_a_replacement_still_lacks() {
    let node = mirrored_node();
    fs::remove_file(node.path("dev/disk/by-uuid/BBBB-BBBB")).unwrap();
    set_pool(&node, "rpool", "DEGRADED", "half-missing.txt");
    assert_findings(&node, &["warning zfs-pool:rpool"], "remaining system disk");
    set_pool(&node, "rpool", "DEGRADED", "replacing.txt");
    assert_findings(&node, &["warning zfs-pool:rpool"], "is copying");

    set_pool(&node, "rpool", "ONLINE", "healthy.txt");
    let wanted = ["warning esp:BBBB-BBBB", "warning esp:vdb"];
    assert_findings(&node, &wanted, "/dev/vdb has no ESP");

    make_esp(&node, "vdb", "CCCC-CCCC", "");
    node.put(ESP_LIST, "AAAA-AAAA\nCCCC-CCCC\n");
    assert_findings(&node, &["warning esp:CCCC-CCCC"], "lacks the marker");
    node.assert_exit(0, &["run"]);
    assert_findings(&node, &[], "");

    node.put(&format!("boot/initrd.img-{KERNEL}"), "a newer initrd");
    let wanted = ["warning esp:AAAA-AAAA", "warning esp:CCCC-CCCC"];
    assert_findings(&node, &wanted, "proxmox-boot-tool refresh");
}

#[test]
fn an_esp_that_cannot_boot_gets_no_marker_and_one_that_cannot_be_mounted_stops_no_boot() {
    let node = mirrored_node();
    make_esp(&node, "vda", "CCCC-CCCC", "elsewhere");
    make_esp(&node, "vdb", "DDDD-DDDD", "");
    node.put(ESP_LIST, "CCCC-CCCC\nDDDD-DDDD\n");
    node.stub("mount", Some("echo 'cannot read superblock' >&2; exit 32"));

    let (_, log) = node.assert_exit(0, &["run"]);
    assert!(log.contains("to the ESP DDDD-DDDD"), "{log}");
    assert!(!node.read("calls").contains("CCCC-CCCC"));
}

#[test]
fn the_faults_of_the_administrators_pool_are_findings() {
    let node = mirrored_node();
    for (state, status, wanted, part) in [
        (
            "DEGRADED",
            "half-missing.txt",
            "warning zfs-pool:tank",
            "`zpool replace`",
        ),
        (
            "DEGRADED",
            "replacing.txt",
            "warning zfs-pool:tank",
            "is copying",
        ),
        (
            "ONLINE",
            "checksum-errors.txt",
            "warning zfs-errors:tank",
            "checksum errors on vd",
        ),
        (
            "ONLINE",
            "lost-data.txt",
            "failed zfs-errors:tank",
            "has lost data",
        ),
        (
            "SUSPENDED",
            "healthy.txt",
            "failed zfs-pool:tank",
            "has stopped",
        ),
        (
            "ONLINE",
            "INDEX",
            "unknown zfs-pool:tank",
            "no table of devices",
        ),
    ] {
        set_pool(&node, "tank", state, status);
        assert_findings(&node, &[wanted], part);
    }
}

#[test]
fn a_mirror_whose_half_was_detached_is_a_finding() {
    let node = mirrored_node();
    set_pool(&node, "rpool", "ONLINE", "one-disk.txt");
    assert_findings(&node, &[], "");

    let site = node.read("etc/cias/site.toml");
    node.write_site_text(&site.replace("[install]\n", "[install]\nfilesystem = \"zfs-mirror\"\n"));
    assert_findings(&node, &["warning zfs-mirror"], "zpool attach");
}

#[test]
fn a_full_pool_and_a_root_that_ignores_syncs_are_findings() {
    let node = mirrored_node();
    for (free, sync, wanted, part) in [
        (5 * GIB, "always", "warning zfs-space:rpool", "is 95 % full"),
        (0, "standard", "failed zfs-space:rpool", "is 100 % full"),
        (
            50 * GIB,
            "disabled",
            "warning zfs-sync",
            "zfs set sync=standard",
        ),
    ] {
        set_properties(&node, 95 * GIB, free, sync);
        assert_findings(&node, &[wanted], part);
    }
}

#[test]
fn a_replacement_is_no_data_disk_even_where_the_site_takes_all_disks() {
    needs_root!();
    let site = site_with("[disks]\nwipe = \"all\"\nfirst_setup_only = false\n");
    let mut machine = data_disks::node();
    let root = machine.root().to_owned();
    let state = root.join("proc/spl/kstat/zfs/rpool/state");
    put(&root.join("etc/pve/nodes/a/qemu-server/120.conf"), "");
    symlink("nodes/a", root.join("etc/pve/local")).unwrap();
    put(&root.join("proc/mounts"), ROOT_MOUNT);
    put(&root.join(ESP_LIST), "AAAA-AAAA\nBBBB-BBBB\n");
    machine.add("eda", GIB, |_| ());
    let blank = machine.fingerprint("eda");

    // The first of these boots is the first setup. At the second, the old disk is only about to fail.
    for (pool, reason) in [
        ("DEGRADED", "replace the failed system disk"),
        ("ONLINE", "waits for"),
    ] {
        put(&state, pool);
        let (_, warnings) = data_disks::boot(&machine, &site);
        assert!(warnings[0].contains(reason), "{warnings:?}");
        assert_eq!(machine.fingerprint("eda"), blank);
    }
}

#[test]
fn a_new_half_is_a_system_disk_before_udev_knows_its_label() {
    needs_root!();
    let mut machine = data_disks::node();
    machine.add("eda", GIB, |file| put_signature(file, "zfs_replaced"));
    put(&machine.root().join("proc/mounts"), ROOT_MOUNT);
    for (guid, is_system) in [("9684580522758595121", true), ("1", false)] {
        put(&machine.root().join("proc/spl/kstat/zfs/rpool/guid"), guid);
        assert_eq!(data_disks::disk(&machine, "eda").system, is_system);
    }
}
