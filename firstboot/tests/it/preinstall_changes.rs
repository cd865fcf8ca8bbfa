//! Changes between the decision and the first write. The administrator has read the list of disks
//! during the countdown, so the disk that is cleared must still match that list.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;

use crate::support::installer::{
    BUILD, GIB, PARTITION, apply, assert_refused, assert_refused_after, decide, installer, named,
    preinstall, put_boot_partition, tool,
};
use crate::support::loop_devices::{Machine, put, put_signature, put_table};

fn write_to_disk(machine: &Machine, disk: &str, write: impl FnOnce(&mut File)) {
    let mut file = File::options()
        .write(true)
        .open(machine.device(disk))
        .unwrap();
    write(&mut file);
    file.sync_all().unwrap();
}

#[test]
fn a_chosen_disk_whose_content_changes_is_not_cleared() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |_| ());
    let change =
        |machine: &mut Machine| write_to_disk(machine, "eda", |file| put_signature(file, "xfs"));
    assert_refused_after(
        &mut machine,
        change,
        "/dev/eda is no longer as it was when it was chosen: its content: found xfs \"label-xfs\"",
    );

    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    let partition = machine.add_partition("eda", PARTITION);
    let change = |_: &mut Machine| tool("mkfs.ext3", &["-q", "-F", &partition]);
    assert_refused_after(
        &mut machine,
        change,
        "/dev/eda is no longer as it was when it was chosen",
    );

    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    let change = |machine: &mut Machine| drop(machine.add_partition("eda", PARTITION));
    assert_refused_after(
        &mut machine,
        change,
        "/dev/eda is no longer as it was when it was chosen",
    );
}

#[test]
fn a_chosen_disk_that_comes_into_use_is_not_cleared() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    let partition = put_boot_partition(&machine, "eda", "x");
    let change = |machine: &mut Machine| {
        tool(
            "mount",
            &[
                "-r",
                &partition,
                machine.root().join("prepare").to_str().unwrap(),
            ],
        );
    };
    assert_refused_after(
        &mut machine,
        change,
        "/dev/eda, 4.2 GB: refused, it is mounted on /prepare",
    );
}

#[test]
fn a_new_disk_that_changes_the_choice_or_fails_a_precondition_stops_the_installation() {
    needs_root!();
    let server_with_one_disk = |site: &str| {
        let mut machine = installer(site);
        machine.add("eda", 5 * GIB, |_| ());
        machine
    };
    let mut machine = server_with_one_disk("[install.disk]\npick = \"smallest\"\n");
    assert_refused_after(
        &mut machine,
        |machine| machine.add("edb", 4 * GIB, |_| ()),
        "/dev/eda was chosen, and now /dev/edb would be",
    );

    let mut machine = server_with_one_disk("");
    assert_refused_after(
        &mut machine,
        |machine| machine.add("edb", 4 * GIB, |_| ()),
        "2 disks are fit for the system",
    );

    let mut machine = server_with_one_disk("[install.disk]\npath = \"/dev/eda\"\n");
    let change =
        |machine: &mut Machine| machine.add("edb", 4 * GIB, |file| put_signature(file, "lvm"));
    assert_refused_after(
        &mut machine,
        change,
        "/dev/edb carries LVM physical volume of \"pve\"",
    );

    let mut machine = server_with_one_disk("[install.disk]\npath = \"/dev/eda\"\n");
    let change = |machine: &mut Machine| {
        machine.add("edb", 4 * GIB, |file| put_table(file, PARTITION));
        put_boot_partition(machine, "edb", &format!("cias-installed-{BUILD}"));
    };
    assert_refused_after(
        &mut machine,
        change,
        "/dev/edb carries the finished installation of this very build",
    );

    let mut machine = server_with_one_disk("");
    let change = |machine: &mut Machine| {
        machine
            .answers
            .insert(0, ("vgs ".into(), 0, "  data,/dev/eda\n".into()));
    };
    assert_refused_after(
        &mut machine,
        change,
        "the volume groups on /dev/eda are no longer as they were when it was chosen",
    );
}

#[test]
fn changes_to_other_disks_that_do_not_affect_the_decision_are_ignored() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put(file, 0, b"data"));
    machine.add("edb", 4 * GIB, |_| ());
    let decision = decide(&machine).unwrap();
    write_to_disk(&machine, "edb", |file| put_signature(file, "xfs"));
    machine.add("edc", 4 * GIB, |_| ());
    let before = [machine.fingerprint("edb"), machine.fingerprint("edc")];
    apply(&machine, machine.root(), &decision).unwrap();
    assert_eq!(
        [machine.fingerprint("edb"), machine.fingerprint("edc")],
        before
    );
    assert!(machine.bytes("eda", 0, 4096).iter().all(|byte| *byte == 0));
}

#[test]
fn a_device_node_that_disagrees_with_sysfs_is_not_written_to() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put(file, 0, b"data"));
    machine.add("edb", 4 * GIB, |file| put(file, 0, b"data"));
    let node = machine.root().join("dev/eda");
    fs::remove_file(&node).unwrap();
    symlink(machine.device("edb"), &node).unwrap();
    assert_refused(&machine, "it is another device than the kernel says");
    fs::remove_file(&node).unwrap();
    symlink(machine.device("eda"), &node).unwrap();
    preinstall(&machine, machine.root()).unwrap();
}

#[test]
fn nothing_is_written_after_an_interruption() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put_signature(file, "xfs"));
    let decision = decide(&machine).unwrap();
    machine
        .errors
        .push(("udevadm".into(), ErrorClass::Interrupted));
    let before = machine.fingerprints();
    let error = apply(&machine, machine.root(), &decision).unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::Interrupted, "{error:#}");
    assert_eq!(machine.fingerprints(), before);
}
