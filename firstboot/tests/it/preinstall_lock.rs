//! Concurrent inspections of the disks, and the lock that serialises them.

use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;
use cias_machine::install::preinstall::disk_lock::DiskLock;
use cias_state::step::Step;
use cias_storage::disks::DataDisks;

use crate::support::installer::{GIB, PARTITION, decide, installer, options, put_boot_partition};
use crate::support::loop_devices::{Machine, put_table};
use crate::support::node::site_with;

const LOCK_TIMEOUT: Duration = Duration::from_mins(1);

/// `eda` is blank; the other disks carry an installation each.
fn server_with_three_installations() -> Machine {
    let mut machine = installer("[install.disk]\npath = \"/dev/eda\"\n");
    machine.add("eda", 4 * GIB, |_| ());
    for (name, build) in [("edb", "bbbb"), ("edc", "cccc"), ("edd", "dddd")] {
        machine.add(name, 4 * GIB, |file| put_table(file, PARTITION));
        put_boot_partition(&machine, name, &format!("cias-installed-{build}"));
    }
    machine
}

#[test]
fn concurrent_inspections_by_the_installer_agree() {
    needs_root!();
    let machine = server_with_three_installations();
    let wanted = decide(&machine).unwrap().table;
    for (name, build) in [("edb", "bbbb"), ("edc", "cccc"), ("edd", "dddd")] {
        let line = wanted.iter().find(|line| line.contains(name)).unwrap();
        assert!(line.contains(&format!("the build {build} ")), "{line}");
    }
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| assert_eq!(decide(&machine).unwrap().table, wanted));
        }
    });
}

#[test]
fn concurrent_inspections_of_data_disks_agree() {
    needs_root!();
    let mut machine = server_with_three_installations();
    fs::write(
        machine.root().join("etc/fstab"),
        "/dev/pve/root / ext3 errors=remount-ro 0 1\n",
    )
    .unwrap();
    machine.add("ede", GIB, |_| ());
    let site = site_with("[disks]\nwipe = \"all\"\nfirst_setup_only = false\n");
    let check = || {
        DataDisks::new(&site)
            .with_extra_devices(machine.names())
            .check(&machine.system())
            .unwrap()
    };
    let wanted = check();
    assert_eq!(
        (wanted.todo.len(), wanted.warnings.len()),
        (2, 3),
        "{wanted:?}"
    );

    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| assert_eq!(check(), wanted));
        }
    });
}

#[test]
fn a_second_inspection_waits_for_the_lock_and_times_out() {
    needs_root!();
    let machine = server_with_three_installations();
    let lock_path = options(&machine).lock_path;
    let lock = DiskLock::acquire(&lock_path, LOCK_TIMEOUT).unwrap();
    let error = DiskLock::acquire(&lock_path, Duration::from_millis(50)).unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
    assert!(
        error
            .to_string()
            .contains("another cias is at work on the disks"),
        "{error:#}"
    );

    thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        let machine = &machine;
        scope.spawn(move || sender.send(decide(machine).unwrap().table).unwrap());
        assert!(
            receiver.recv_timeout(Duration::from_millis(300)).is_err(),
            "it did not wait"
        );
        assert!(
            !machine
                .calls
                .lock()
                .unwrap()
                .iter()
                .any(|line| line.starts_with("udevadm "))
        );

        drop(lock);
        assert_eq!(receiver.recv_timeout(LOCK_TIMEOUT).unwrap().len(), 4);
    });
}
