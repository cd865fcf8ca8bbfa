//! When a new file system is created and when it is not.

use std::fs;
use std::os::unix::fs::symlink;

use super::super::dialect::{ALL, V3_0};
use super::super::{DATA, found, metadata};
use super::testing::{boot, fake, is_question, run, world};
use super::*;
use crate::host::outcome::Class;
use crate::host::testing::assert_fails;
use crate::tree::cluster::{join, put};

const RECORD: &str = "/etc/pve/priv/cias/moosefs-founded";

/// Applies `change` to a node and tries to create the file system there, with `other_node` as the
/// exit code, stdout and stderr of ssh. Checks that this fails without leaving a trace. Returns the
/// error.
fn refused(change: impl Fn(&Sysroot), other_node: (i32, &str, &str)) -> (Class, String) {
    let world = world(&V3_0);
    let root = world.tree.root();
    change(&root);
    let had_metadata = root.has(&format!("{DATA}/{}", metadata::ENDED));
    let (code, names, message) = other_node;
    let fake = if code == 0 {
        fake(&world).prints("ssh -T", names)
    } else {
        fake(&world).fails("ssh -T", code, message)
    };

    let error = run(&world, true, &fake).unwrap_err();
    let message = format!("{error:#}");
    assert!(
        !fake.lines().contains(&"mfsmaster start".to_owned()),
        "{message}"
    );
    assert_eq!(
        root.has(&format!("{DATA}/{}", metadata::ENDED)),
        had_metadata,
        "{message}"
    );
    // A refused creation leaves no marker.
    assert!(!root.has(found::BEGUN), "{message}");
    (Class::of(&error), message)
}

fn write(root: &Sysroot, path: &str, text: &str) {
    put(&root.path(path), text);
}

#[test]
fn no_empty_metadata_is_made_where_there_is_or_was_some() {
    for (path, text, expected) in [
        (RECORD, "by another", "one was made (by another)"),
        (
            "/var/lib/mfs/changelog_ml.0.mfs",
            "1",
            "found changelog_ml.0.mfs in /var/lib/mfs",
        ),
        (
            "/data/disk1/7F/chunk_000000000000007F_00000001.mfs",
            "x",
            "found chunks of an earlier file system on /data/disk1",
        ),
        (
            "/var/lib/mfs/metadata.mfs",
            "MFSM NEW",
            "found metadata.mfs in /var/lib/mfs",
        ),
    ] {
        let (class, message) = refused(|root| write(root, path, text), (0, "", ""));
        assert!(
            class == Class::Refused && message.contains(expected),
            "{path}: {message}"
        );
    }
}

/// The journal leads to `/dev/null`, which cannot be synced.
#[test]
fn the_record_is_on_a_disk_before_there_is_metadata() {
    let world = world(&V3_0);
    let root = world.tree.root();
    let journal = root.path("/var/lib/pve-cluster/config.db-wal");
    fs::create_dir_all(journal.parent().unwrap()).unwrap();
    symlink("/dev/null", &journal).unwrap();
    for _ in 0..2 {
        let error = run(&world, true, &fake(&world)).unwrap_err();
        assert!(
            format!("{error:#}").contains("syncing /var/lib/pve-cluster/config.db"),
            "{error:#}"
        );
        assert!(root.has(RECORD) && !root.has(&format!("{DATA}/{}", metadata::ENDED)));
    }
    fs::remove_file(journal).unwrap();
    run(&world, true, &fake(&world)).unwrap();
}

#[test]
fn a_disk_that_cannot_be_read_or_mounted_may_have_chunks() {
    const MOUNTS: &str = "/proc/self/mountinfo";
    let is_unreadable = |root: &Sysroot| fs::remove_dir(root.path("/data/disk2")).unwrap();
    let is_away = |root: &Sysroot| {
        let mounts = root.text(MOUNTS).unwrap();
        let left: String = mounts
            .split_inclusive('\n')
            .filter(|line| !line.contains("disk2"))
            .collect();
        write(root, MOUNTS, &left);
    };
    for change in [&is_unreadable as &dyn Fn(&Sysroot), &is_away] {
        let (class, message) = refused(change, (0, "", ""));
        assert!(
            class == Class::Refused && message.contains("found /data/disk2 unreadable"),
            "{message}"
        );
    }
}

/// A link to itself exists but cannot be read.
#[test]
fn what_cannot_be_looked_at_does_not_count_as_nothing() {
    for path in [RECORD, "/var/lib/mfs/metadata.mfs.back", "/data/disk1/7F"] {
        let link = |root: &Sysroot| {
            let path = root.path(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            symlink(path.file_name().unwrap(), &path).unwrap();
        };
        let (class, message) = refused(link, (0, "", ""));
        assert!(
            class == Class::Failed && message.contains(&format!("{path}: found it unreadable")),
            "{message}"
        );
    }
    let nobody = |root: &Sysroot| join(&root.path("/"), "pve-rack-a-0-1", 1, &[]);
    let (class, message) = refused(nobody, (0, "", ""));
    assert!(
        class == Class::TryLater && message.contains("not among the nodes"),
        "{message}"
    );
}

#[test]
fn other_nodes_are_asked_and_only_a_plain_no_is_one() {
    let second = |root: &Sysroot| {
        join(
            &root.path("/"),
            "pve-rack-a-0-1",
            1,
            &[("pve-rack-a-0-1", 1), ("n2", 1)],
        );
    };
    for (answer, class, expected) in [
        (
            (0, "metadata_ml.mfs.back", ""),
            Class::Refused,
            "found metadata on n2",
        ),
        ((255, "", "no route"), Class::TryLater, "n2 cannot be asked"),
        (
            (
                2,
                "",
                "ls: reading directory '/var/lib/mfs': Input/output error",
            ),
            Class::TryLater,
            "n2 cannot be asked",
        ),
    ] {
        let found = refused(second, answer);
        assert!(
            found.0 == class && found.1.contains(expected),
            "{answer:?}: {found:?}"
        );
    }
    for (code, names, message) in [
        (0, "metadata.mfs.empty\n", ""),
        (
            2,
            "",
            "ls: cannot access '/var/lib/mfs': No such file or directory",
        ),
    ] {
        let world = world(&V3_0);
        second(&world.tree.root());
        let fake = fake(&world);
        let fake = if code == 0 {
            fake.prints("ssh -T", names)
        } else {
            fake.fails("ssh -T", code, message)
        };
        run(&world, true, &fake).unwrap();
    }
}

#[test]
fn without_the_role_address_or_quorum_nothing_is_founded() {
    let world = world(&V3_0);
    world.state.lock().unwrap().has_address = false;
    let error = run(&world, true, &fake(&world)).unwrap_err();
    assert!(
        format!("{error:#}").contains("10.254.0.254 is not on this node"),
        "{error:#}"
    );
    world.state.lock().unwrap().has_address = true;
    fs::remove_file(world.tree.root().path("/etc/pve/local")).unwrap();
    assert_fails(
        run(&world, true, &fake(&world)),
        Class::TryLater,
        "not mounted at /etc/pve",
    );
    assert!(!world.state.lock().unwrap().running.contains("mfsmaster"));
}

#[test]
fn wherever_the_power_goes_the_next_boot_ends_the_same() {
    for dialect in ALL {
        let first = world(dialect);
        let undisturbed = fake(&first);
        run(&first, true, &undisturbed).unwrap();
        // A power cut before and after each command that changes something.
        let lines = undisturbed.lines();
        let changing = lines
            .iter()
            .enumerate()
            .filter(|(_, line)| !is_question(line));
        let points: Vec<usize> = changing
            .flat_map(|(cut_point, _)| [2 * cut_point, 2 * cut_point + 1])
            .collect();
        assert!(points.len() > 20, "{lines:?}");
        for cut_point in points {
            let world = world(dialect);
            assert!(
                run(&world, true, &fake(&world).cut_at(cut_point)).is_err(),
                "{cut_point}"
            );
            let root = world.tree.root();
            let has = |name: &str| root.has(&format!("{DATA}/{name}"));
            // There is no metadata without the cluster's record.
            assert!(
                root.has(RECORD) || !(has(metadata::ENDED) || has(metadata::RUNNING)),
                "{cut_point}"
            );
            // A power cut kills the metadata server, which then leaves no file to start from.
            boot(&world, false);
            let next = fake(&world);
            run(&world, true, &next).unwrap_or_else(|error| {
                panic!("{cut_point} of {:?}: {error:#}", undisturbed.lines())
            });
        }
    }
}
