//! Inspecting untrusted file systems: whatever is on them, the inspection ends, changes no byte,
//! and shows only plain text.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;
use cias_site::HardwareId;
use cias_state::step::Step;
use cias_storage::disks::DataDisks;

use crate::support::installer::{
    BUILD, GIB, PARTITION, assert_refused, decide, installer, named, options, preinstall,
    prepare_boot_partition, tool,
};
use crate::support::loop_devices::{Machine, put, put_table};
use crate::support::node::site_with;

/// An inspection that takes longer counts as hanging.
const INSPECTION_TIMEOUT: Duration = Duration::from_mins(2);

/// The line for `disk` in the decision's table.
fn table_line(machine: Machine, disk: &str) -> String {
    let (sender, receiver) = mpsc::channel();
    let inspection = thread::spawn(move || {
        let system = machine.system();
        let source = machine.source();
        let options = options(&machine);
        let decision = cias_machine::install::preinstall::decide(
            &system,
            &source,
            &HardwareId::default(),
            &options,
        );

        // The test may have given up.
        let _ = sender.send(decision.map(|decision| decision.table));
    });
    let table = receiver
        .recv_timeout(INSPECTION_TIMEOUT)
        .expect("the inspection hangs")
        .unwrap();
    inspection.join().unwrap();
    table.into_iter().find(|line| line.contains(disk)).unwrap()
}

/// A server with the blank system disk `eda`, and `edb` with a boot partition that `prepare` fills.
fn with_other_disk(prepare: impl FnOnce(&std::path::Path)) -> Machine {
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |_| ());
    machine.add("edb", 4 * GIB, |file| put_table(file, PARTITION));
    prepare_boot_partition(&machine, "edb", prepare);
    machine
}

#[test]
fn a_marker_that_is_not_a_small_regular_file_names_its_build_but_is_not_read() {
    needs_root!();
    let assert_names_the_build = |machine| {
        let line = table_line(machine, "/dev/edb");
        assert!(
            line.ends_with("carries the finished installation of the build ffff"),
            "{line}"
        );
    };
    assert_names_the_build(with_other_disk(|dir| {
        tool(
            "mkfifo",
            &[dir.join("cias-installed-ffff").to_str().unwrap()],
        );
    }));

    let outside = tempfile::NamedTempFile::new().unwrap();
    fs::write(outside.path(), "{\"site\": \"outside\"}").unwrap();
    assert_names_the_build(with_other_disk(|dir| {
        symlink(outside.path(), dir.join("cias-installed-ffff")).unwrap();
    }));
    assert_names_the_build(with_other_disk(|dir| {
        let mut file = File::create(dir.join("cias-installed-ffff")).unwrap();

        // The content is valid JSON, so only the size can keep it from being read.
        put(&mut file, 0, &vec![b' '; 1 << 20]);
        put(&mut file, 1 << 20, b"{\"site\": \"large\"}");
    }));
    assert_names_the_build(with_other_disk(|dir| {
        fs::create_dir(dir.join("cias-installed-ffff")).unwrap();
    }));
}

#[test]
fn a_boot_symlink_is_not_followed_out_of_the_disk() {
    needs_root!();
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("cias-installed-ffff"), "{}").unwrap();
    let machine = with_other_disk(|dir| symlink(outside.path(), dir.join("boot")).unwrap());
    assert!(!table_line(machine, "/dev/edb").contains("installation"));
    let looped = with_other_disk(|dir| symlink("boot", dir.join("boot")).unwrap());
    assert!(!table_line(looped, "/dev/edb").contains("installation"));
    let file = with_other_disk(|dir| fs::write(dir.join("boot"), "").unwrap());
    assert!(!table_line(file, "/dev/edb").contains("installation"));
}

#[test]
fn only_short_printable_marker_names_are_shown() {
    needs_root!();
    for name in [
        "cias-installed-\x1b[2J\x1b[31mred",
        "cias-installed-a\nb",
        "cias-installed-",
        "cias-installed-a;b",
    ] {
        let line = table_line(
            with_other_disk(|dir| fs::write(dir.join(name), "{}").unwrap()),
            "/dev/edb",
        );
        assert!(
            line.ends_with("carries the finished installation of a build without a plain name"),
            "{line:?}"
        );
    }

    let long = format!("cias-installed-{}", "f".repeat(200));
    let line = table_line(
        with_other_disk(|dir| fs::write(dir.join(&long), "{}").unwrap()),
        "/dev/edb",
    );
    assert!(
        line.ends_with("carries the finished installation of a build without a plain name"),
        "{line}"
    );
}

#[test]
fn a_disk_with_a_marker_of_any_name_needs_cias_reinstall() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    prepare_boot_partition(&machine, "eda", |dir| {
        tool(
            "mkfifo",
            &[dir.join("cias-installed-\x1b[2J").to_str().unwrap()],
        );
    });
    assert_refused(
        &machine,
        "/dev/eda carries the finished installation of a build without a plain name",
    );
}

#[test]
fn many_entries_and_markers_make_neither_a_slow_inspection_nor_a_long_line() {
    needs_root!();
    let machine = with_other_disk(|dir| {
        for number in 0..20_000 {
            File::create(dir.join(format!("entry-{number}"))).unwrap();
        }

        fs::create_dir(dir.join("boot")).unwrap();
        for number in 0..2_000 {
            File::create(dir.join(format!("boot/cias-installed-{number:08x}"))).unwrap();
        }
    });
    let line = table_line(machine, "/dev/edb");
    assert!(
        line.contains("carries the finished installation of the build 0") && line.len() < 1000,
        "{line}"
    );

    // The current build is found among many markers too.
    let machine = with_other_disk(|dir| {
        for number in 0..2_000 {
            File::create(dir.join(format!("cias-installed-{number:08x}"))).unwrap();
        }
        File::create(dir.join(format!("cias-installed-{BUILD}"))).unwrap();
    });
    assert_refused(
        &machine,
        "/dev/edb carries the finished installation of this very build",
    );
}

/// Mounting would write to the disk: the kernel replays the journal and deletes orphaned files.
#[test]
fn inspecting_an_unclean_file_system_changes_no_byte_and_mounts_nothing() {
    needs_root!();
    let machine = with_other_disk(|dir| fs::write(dir.join("cias-installed-ffff"), "{}").unwrap());
    // Mark the journal as needing replay, and inode 12 as an orphan.
    let partition = File::options()
        .write(true)
        .open(format!("{}p1", machine.device("edb")))
        .unwrap();

    for (at, bytes) in [(0x60, [6, 0, 0, 0]), (0xe8, [12, 0, 0, 0])] {
        partition.write_all_at(&bytes, 1024 + at).unwrap();
    }

    partition.sync_all().unwrap();
    drop(partition);
    let before = machine.fingerprints();
    let table = decide(&machine).unwrap().table;
    assert!(
        table[1].ends_with("carries the finished installation of the build ffff"),
        "{table:?}"
    );
    assert_eq!(machine.fingerprints(), before);

    let calls = machine.calls.lock().unwrap();
    assert!(
        !calls.iter().any(|line| line.starts_with("mount ")),
        "{calls:?}"
    );
}

#[test]
fn an_unreadable_file_system_is_assumed_to_hold_an_installation() {
    needs_root!();
    let damaged = |site: &str, disk: &str| {
        let mut machine = installer(site);
        machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
        machine.add("edb", 5 * GIB, |_| ());
        prepare_boot_partition(&machine, disk, |dir| {
            fs::write(dir.join(format!("cias-installed-{BUILD}")), "{}").unwrap();
        });

        // The list of block groups follows the superblock, whatever the size of a block.
        let partition = File::options()
            .write(true)
            .open(format!("{}p1", machine.device(disk)))
            .unwrap();
        partition.write_all_at(&[0; 7 << 10], 2048).unwrap();
        partition.sync_all().unwrap();
        machine
    };
    let doubt = "/dev/eda (it may carry a finished installation: ";
    assert_refused(
        &damaged("[install.disk]\npick = \"largest\"\n", "eda"),
        doubt,
    );
    assert_refused(
        &damaged("[install.disk]\npath = \"/dev/eda\"\n", "eda"),
        doubt,
    );

    // Naming the disk is not enough: `cias.reinstall` is needed too.
    let mut machine = damaged(&named("eda"), "eda");
    assert_refused(
        &machine,
        "/dev/eda carries perhaps a finished installation (",
    );

    fs::write(
        machine.root().join("proc/cmdline"),
        "cias.reinstall cias.countdown=0",
    )
    .unwrap();
    preinstall(&machine, machine.root()).unwrap();

    // Such a disk is not formatted as a data disk either.
    machine = damaged("", "eda");
    fs::write(machine.root().join("etc/fstab"), "").unwrap();
    let site = site_with("[disks]\nwipe = \"all\"\nfirst_setup_only = false\n");
    let disks = DataDisks::new(&site).with_extra_devices(vec!["eda".into()]);
    let before = machine.fingerprints();
    disks.apply(&machine.system()).unwrap();
    let warnings = disks.check(&machine.system()).unwrap().warnings;
    assert!(
        warnings[0].contains("it carries perhaps a finished installation ("),
        "{warnings:?}"
    );
    assert_eq!(machine.fingerprints(), before);
}

#[test]
fn an_interrupted_inspection_treats_no_disk_as_free() {
    needs_root!();
    let mut machine = installer("[disks]\nwipe = \"all\"\n");
    fs::write(machine.root().join("etc/fstab"), "").unwrap();
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    prepare_boot_partition(&machine, "eda", |dir| {
        fs::write(dir.join("cias-installed-ffff"), "{}").unwrap();
    });
    machine
        .errors
        .push(("sleep".into(), ErrorClass::Interrupted));
    let before = machine.fingerprints();
    let disks =
        DataDisks::new(&site_with("[disks]\nwipe = \"all\"\n")).with_extra_devices(machine.names());
    let as_data = disks
        .apply(&machine.system())
        .expect_err("the disk was formatted");
    let as_system = decide(&machine).expect_err("the disk was chosen");

    for error in [as_data, as_system] {
        assert_eq!(ErrorClass::of(&error), ErrorClass::Interrupted, "{error:#}");
    }
    assert_eq!(machine.fingerprints(), before);
}
