//! Anything that spans the chosen disk and another is refused before anything is stopped or
//! written.

use std::fs::{self, File};

use cias_host::needs_root;

use crate::support::installer::{GIB, MIB, PARTITION, assert_refused, decide, installer, named};
use crate::support::loop_devices::{Machine, put, put_signature, put_table};

/// Writes the superblock of a btrfs that spans this many disks.
fn btrfs(disks: u8) -> impl FnOnce(&mut File) {
    move |file| {
        put_signature(file, "btrfs");
        put(file, (64 << 10) + 136, &[disks]);
    }
}

/// A server whose site file names its only disk, `eda`, which `write` fills.
fn server_with_named_disk(write: impl FnOnce(&mut File)) -> Machine {
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, write);
    machine
}

#[test]
fn a_btrfs_on_two_disks_is_refused_even_if_the_other_is_missing() {
    needs_root!();
    let mut machine = server_with_named_disk(btrfs(2));
    assert_refused(
        &machine,
        "which lies on 2 disks or partitions, and only 1 of them is here",
    );
    machine.add("edb", 4 * GIB, btrfs(2));
    assert_refused(&machine, "which has another member on /dev/edb");
    decide(&server_with_named_disk(btrfs(1))).unwrap();
}

#[test]
fn an_array_that_runs_on_another_disk_too_is_not_stopped() {
    needs_root!();
    let array = [
        ("dev", "9:0\n"),
        ("size", "16\n"),
        ("md/array_state", "clean\n"),
    ];
    let mut machine = server_with_named_disk(|file| put(file, 0, b"data"));
    machine.add("edb", 4 * GIB, |file| put(file, 0, b"data"));
    machine.hold("md0", &array, &["eda", "edb"]);
    assert_refused(
        &machine,
        "/dev/eda is in use by md0, which lies on edb, too",
    );

    let state = machine.root().join("sys/block/md0/md/array_state");
    assert_eq!(fs::read_to_string(&state).unwrap(), "clean\n");

    // An array on this disk alone is stopped. The simulated sysfs keeps the holder, hence the
    // refusal.
    let machine = server_with_named_disk(|file| put(file, 0, b"data"));
    machine.hold("md0", &array, &["eda"]);
    assert_refused(&machine, "/dev/eda is still in use by md0");
    assert_eq!(
        fs::read_to_string(machine.root().join("sys/block/md0/md/array_state")).unwrap(),
        "clear"
    );
}

#[test]
fn a_mapping_other_than_lvm_is_refused_before_anything_is_stopped() {
    needs_root!();
    for (uuid, is_unstoppable) in [
        ("CRYPT-LUKS1-0-x\n", true),
        ("mpath-36000\n", true),
        ("LVM-abc\n", false),
    ] {
        let mut machine = server_with_named_disk(|file| put(file, 0, b"data"));
        machine
            .answers
            .insert(0, ("vgs ".into(), 0, "  data,/dev/eda\n".into()));
        machine
            .answers
            .push(("vgchange -an data".into(), 0, String::new()));
        machine.hold(
            "dm-3",
            &[("dev", "252:3\n"), ("size", "16\n"), ("dm/uuid", uuid)],
            &["eda"],
        );
        let text = if is_unstoppable {
            "/dev/eda is in use by dm-3, which this installer can't stop"
        } else {
            "/dev/eda is still in use by dm-3"
        };
        assert_refused(&machine, text);

        let stopped = machine
            .calls
            .lock()
            .unwrap()
            .iter()
            .any(|line| line.starts_with("vgchange"));
        assert_eq!(stopped, !is_unstoppable, "{uuid}");
    }
}

#[test]
fn a_partition_that_cannot_be_read_or_carries_an_iso_image_refuses_its_disk() {
    needs_root!();
    let machine = server_with_named_disk(|file| {
        put_table(file, PARTITION);
        put(file, MIB + 32769, b"CD001");
    });
    machine.add_partition("eda", PARTITION);
    assert_refused(
        &machine,
        "/dev/eda, 4.2 GB: refused, it is the boot medium or carries an ISO image",
    );

    let machine = server_with_named_disk(|file| put_table(file, PARTITION));
    let partition = machine.add_partition("eda", PARTITION);
    let node = machine.root().join(partition.trim_start_matches('/'));
    fs::remove_file(&node).unwrap();
    assert_refused(
        &machine,
        &format!("/dev/eda, 4.2 GB: refused, {partition} cannot be read"),
    );
}
