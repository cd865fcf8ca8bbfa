//! The setup on simulated nodes, whose power can fail between any two steps.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::runner::{Command, Output, Runner, table};
use cias_host::system::{Sysroot, System};
use cias_host::testing::Tree;
use cias_host::testing::cluster::{join, put};
use cias_machine::data_disks::{DiskVerdict, PlannedDisk};
use cias_machine::facts::disks::testing::{disk, member, signature};
use cias_machine::facts::disks::{Disk, DiskSignatures};
use cias_machine::facts::signatures::SignatureKind;
use cias_platform::ceph::{self, CEPH_CONF, CephConf, Osd, forming};
use cias_platform::packages::{DPKG_STATUS_FILE, parse_status};
use cias_platform::pmxcfs::{self, STORAGE_CFG};
use cias_platform::programs::{PVE9_PROGRAMS, Pve9Fake};
use cias_site::{DataFilesystem, Site};
use serde_json::json;

use self::cluster::Cluster;
use self::server::Server;
use self::world::World;
use super::osds::{DiskTask, decide, settle_disk};
use super::pass::{Pass, PassResult};
use super::record::{NodeReport, Seat};
use super::{CephSetup, PROGRESS_FILE};
use crate::disks::osd_disks::{OsdDisk, OsdDiskState};

mod cluster;
mod osd_disks;
mod server;
mod world;

const MONITOR_KEYRING: &str = "/etc/pve/priv/ceph.mon.keyring";
const BOOTSTRAP_KEYRING: &str = "/var/lib/ceph/bootstrap-osd/ceph.keyring";
const KEY: &str = "key = secret";
const LIBRARY: &str = "libpve-storage-perl";

#[test]
fn ceph_forms_and_keeps_three_monitors_wherever_the_power_fails() {
    for seed in 0..24 {
        println!("seed {seed}");
        let random = &mut fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new(random.u8(3..=4));
        cluster.site.ceph.cephfs = seed % 2 == 0;
        cluster.run_with_cuts(random, 70);
        cluster.assert_completes();

        cluster.join(5);
        cluster.server(cluster.a_monitor()).install();
        cluster.run_with_cuts(random, 20);
        cluster.assert_completes();

        cluster.remove(cluster.a_monitor());
        cluster.run_with_cuts(random, 20);
        cluster.assert_completes();
    }
}

#[test]
fn the_others_go_on_without_a_node_that_dies_while_it_makes_its_monitor() {
    for victim in 1..=3 {
        let mut cluster = Cluster::new(4);
        for number in 1..=4 {
            let server = cluster.server(number);
            server.set_packages("installed", 19);
            NodeReport::update(&server.root, &server.name, |it| it.major = Some(19)).unwrap();
        }
        // A pass each takes the seat, makes the monitor, and finishes it.
        for number in (1..victim).flat_map(|number| [number; 3]).chain([victim]) {
            cluster.server(number).pass(usize::MAX).unwrap();
        }
        let server = cluster.server(victim);
        server.pass(1).unwrap_err();
        let report = NodeReport::read(&server.root, &server.name).unwrap();
        assert_eq!(report.seat, Seat::Begun);

        join(&server.root.path("/"), "pve4", 1, &[("pve4", 1)]);
        cluster.members.retain(|it| *it != victim);
        cluster.dead = Some(victim);
        assert_eq!(cluster.settle(), "", "pve{victim} is dead");
        assert_eq!(cluster.world().pools.len(), 1);

        cluster.members.extend(cluster.dead.take());
        cluster.assert_completes();
    }
}

#[test]
fn a_key_that_a_power_cut_has_left_empty_is_fetched_again() {
    let cluster = Cluster::formed(3);
    let server = cluster.server(1);
    let manager_keyring = "/var/lib/ceph/mgr/ceph-pve1/keyring";
    server.write(manager_keyring, "");
    NodeReport::update(&server.root, "pve1", |report| report.seat = Seat::Begun).unwrap();
    cluster.assert_completes();
    assert_eq!(server.read(manager_keyring), KEY);

    server.write(BOOTSTRAP_KEYRING, "");
    let system = System::new(server.root.clone(), &server);
    forming::create_osd(&system, "/dev/sdb".as_ref()).unwrap();
}

#[test]
fn each_wait_is_named_and_ends_by_itself() {
    let mut cluster = Cluster::new(2);
    assert!(cluster.settle().contains("waits for 3 nodes, and has 2"));

    cluster.world().is_repository_down = true;
    cluster.join(3);
    let missing = cluster.settle();
    for wanted in [
        "same release on pve3",
        "no-subscription repository",
        "Failed to fetch",
    ] {
        assert!(missing.contains(wanted), "{missing}");
    }
    assert_eq!(cluster.world().inits, 0);

    cluster.world().is_repository_down = false;
    cluster.assert_completes();
}

#[test]
fn an_osd_of_an_earlier_ceph_on_any_node_prevents_a_new_one() {
    let cluster = Cluster::new(3);
    for number in 1..=3 {
        cluster.server(number).set_packages("installed", 19);
    }
    cluster.server(2).pass(usize::MAX).unwrap();
    let server = cluster.server(1);
    NodeReport::update(&server.root, "pve3", |report| {
        report.major = Some(19);
        report.old_osd_disks = vec!["/dev/sdb".into()];
    })
    .unwrap();
    let error = server.pass(usize::MAX).unwrap_err().to_string();
    assert!(error.contains("/dev/sdb of pve3 has an OSD"), "{error}");
}

#[test]
fn what_the_administrator_destroys_is_not_made_again() {
    let cluster = Cluster::formed(4);
    let server = cluster.server(cluster.a_monitor());
    server.destroy_monitor();
    cluster.world().pools.clear();
    server.write(STORAGE_CFG, "");
    assert_eq!(cluster.settle(), "");
    assert_eq!(cluster.world().monitor_map.len(), 2);
    assert!(cluster.world().pools.is_empty());

    fs::remove_file(server.root.path(CEPH_CONF)).unwrap();
    assert!(cluster.settle().contains("never initialises Ceph twice"));
    assert_eq!(cluster.world().inits, 1);
}

#[test]
fn a_cephfs_that_is_turned_on_later_is_made_wherever_the_power_fails() {
    // Each pass of the node that makes it is cut short in turn, after each of its steps.
    for (pass, steps) in (0..4).flat_map(|pass| (0..9).map(move |steps| (pass, steps))) {
        let mut cluster = Cluster::formed(3);
        cluster.site.ceph.cephfs = true;
        let server = cluster.server(1);
        for _ in 0..pass {
            assert_eq!(server.pass(usize::MAX).unwrap(), PassResult::Advanced);
        }
        if server.pass(steps).is_err() {
            server.boot();
        }
        cluster.assert_completes();
    }
}

#[test]
fn a_cephfs_or_metadata_server_that_the_administrator_destroys_is_not_made_again() {
    let mut cluster = Cluster::with_cephfs(3);
    cluster.assert_completes();
    cluster
        .server(2)
        .destroy_metadata_server(&mut cluster.world())
        .unwrap();
    cluster.server(1).write(STORAGE_CFG, "rbd: guests\n");
    assert_eq!(cluster.settle(), "");
    assert_eq!(cluster.world().running("ceph-mds@"), ["pve1", "pve3"]);
    assert_eq!(cluster.server(1).read(STORAGE_CFG), "rbd: guests\n");

    cluster.world().file_systems.clear();
    cluster.join(4);
    cluster.remove(3);
    assert_eq!(cluster.settle(), "");
    assert_eq!(
        cluster.world().running("ceph-mon@"),
        ["pve1", "pve2", "pve4"]
    );
    assert_eq!(cluster.world().running("ceph-mds@"), ["pve1"]);
    assert!(cluster.world().file_systems.is_empty());
}

#[test]
fn the_administrators_own_cephfs_pool_or_storage_is_left_alone() {
    let mut cluster = Cluster::formed(3);
    cluster.site.ceph.cephfs = true;
    cluster.world().pools.insert("cephfs_data".to_owned());
    assert!(cluster.settle().contains("exists already"));
    cluster.world().pools.remove("cephfs_data");
    cluster.server(1).write(STORAGE_CFG, "nfs: cephfs\n");
    assert!(cluster.settle().contains("exists already"));

    cluster.server(1).write(STORAGE_CFG, "");
    cluster.world().file_systems.insert("mine".to_owned());
    assert_eq!(cluster.settle(), "");
    cluster.world().file_systems.clear();
    assert_eq!(cluster.settle(), "");
    let world = cluster.world();
    assert!(world.running("ceph-mds@").is_empty() && world.memory_settings.is_empty());
    assert_eq!(world.pools.len(), 1);
}

#[test]
fn a_failure_to_make_the_cephfs_is_reported_although_pveceph_exits_with_0() {
    let cluster = Cluster::with_cephfs(3);
    cluster.world().has_too_many_groups = true;
    assert!(cluster.settle().contains("has failed: ERANGE"));
    cluster.world().has_too_many_groups = false;
    cluster.assert_completes();
}

#[test]
fn a_kernel_that_cannot_read_the_keys_mounts_through_fuse() {
    for (has_new_ceph, kernel, wanted) in [
        (true, "6.17.2-1-pve", true),
        (true, "7.0.2-6-pve", false),
        (false, "6.17.2-1-pve", false),
    ] {
        let cluster = Cluster::with_cephfs(3);
        cluster.world().has_new_ceph = has_new_ceph;
        cluster
            .server(1)
            .write("/proc/sys/kernel/osrelease", kernel);
        assert_eq!(cluster.settle(), "");
        assert_eq!(cluster.server(1).read(STORAGE_CFG).contains("fuse"), wanted);
    }
}

#[test]
fn the_memory_of_the_osds_is_set_only_when_its_key_changes() {
    let mut cluster = Cluster::formed(3);
    for gib in [None, Some(2), Some(2), None, None] {
        cluster.site.ceph.osd_memory_gib = gib;
        cluster.assert_completes();
    }
    assert_eq!(
        cluster.world().memory_settings,
        ["set osd osd_memory_target 2147483648"]
    );
}

#[test]
fn a_monitor_that_the_administrator_has_moved_is_replaced_after_a_removal() {
    let mut cluster = Cluster::formed(3);
    cluster.join(4);
    cluster.assert_completes();
    cluster.server(1).destroy_monitor();
    cluster
        .server(4)
        .create_monitor(&mut cluster.world(), "10.254.1.4")
        .unwrap();
    assert_eq!(cluster.settle(), "");
    cluster.remove(4);
    cluster.assert_completes();
}

#[test]
fn an_unfinished_upgrade_by_the_administrator_is_left_alone() {
    let cluster = Cluster::formed(3);
    cluster.server(1).set_packages("unpacked", 20);
    assert!(cluster.settle().contains("no longer complete"));
}

#[test]
fn a_later_server_follows_the_release_of_the_monitors() {
    for (major, other) in [(19, 20), (20, 19)] {
        let mut cluster = Cluster::new(3);
        for number in 1..=3 {
            cluster.server(number).set_packages("installed", major);
        }
        cluster.assert_completes();
        cluster.join(4);
        cluster.assert_completes();

        cluster.server(4).set_packages("installed", other);
        assert!(
            cluster
                .settle()
                .contains(&format!("found Ceph {other} on this node, wanted {major}"))
        );
    }
}

#[test]
fn a_node_whose_disks_fail_still_gets_the_library_for_the_keys() {
    let cluster = Cluster::new(3);
    cluster.world().has_new_ceph = true;
    cluster.assert_completes();

    let server = cluster.server(1);
    server.set_package(LIBRARY, "installed", "9.1.5");
    server.write("/var/lib/cias/disks.json", "damaged");
    let error = server.pass(usize::MAX).unwrap_err();
    assert!(format!("{error:#}").contains("disks.json"), "{error:#}");
    assert_eq!(server.version_of(LIBRARY).unwrap(), "9.2.20");
}

#[test]
fn each_node_gets_the_packages_of_proxmox_that_the_keys_need() {
    let mut cluster = Cluster::new(3);
    cluster.world().has_new_ceph = true;
    cluster.world().lacks_new_library = true;
    for number in 1..=3 {
        cluster
            .server(number)
            .set_package(LIBRARY, "installed", "9.1.5");
    }
    let missing = cluster.settle();
    let complaint = "found libpve-storage-perl 9.1.5, wanted 9.1.10";
    assert_eq!(missing.matches(complaint).count(), 3, "{missing}");
    assert_eq!(cluster.world().pools.len(), 1, "the rest goes on");
    cluster.world().lacks_new_library = false;
    let missing = cluster.settle();
    assert_eq!(missing.matches(complaint).count(), 3, "apt rests");
    for number in 1..=3 {
        let failure = cluster
            .server(number)
            .root
            .path(super::pass::LIBRARY_FAILURE_FILE.path());
        std::fs::remove_file(failure).unwrap();
    }
    cluster.assert_completes();

    // These servers come from old media: without Ceph, with the same, and with an older one.
    for (number, ceph) in [
        (4, None),
        (5, Some("20.2.6-pve1")),
        (6, Some("20.2.3-pve1")),
    ] {
        cluster.join(number);
        let server = cluster.server(number);
        server.set_package(LIBRARY, "installed", "9.0.13");
        server.set_package("pve-manager", "installed", "9.0.3");
        if let Some(version) = ceph {
            server.set_ceph("installed", version);
        }
        cluster.assert_completes();
    }
    for number in 1..=6 {
        let server = cluster.server(number);
        assert_eq!(server.version_of(LIBRARY).unwrap(), "9.2.20");
        assert_eq!(server.version_of("ceph-osd").unwrap(), "20.2.6-pve1");
    }

    cluster.join(7);
    cluster.server(7).set_packages("installed", 20);
    cluster.world().has_new_ceph = false;
    assert!(cluster.settle().contains("too old for the cluster's keys"));
}

#[test]
fn only_a_node_with_work_left_says_which_process_it_waits_for() {
    let cluster = Cluster::formed(3);
    let server = cluster.server(1);
    let place = json!({"address": "10.254.1.1", "name": "pve1", "fqdn": "pve1.example.com"});
    let journal = json!({"schema": 1, "place": place, "role": "founder", "stages": []});
    server.write("/var/lib/cias/journal.json", &journal.to_string());
    server.write("/proc/7/cmdline", "apt\0upgrade\0");
    let published = || {
        let pid = forming::find_changing_process(&server.root).unwrap();
        let setup = CephSetup::default();
        setup.publish_wait_for(&server.root, pid).unwrap();
        server.read(PROGRESS_FILE.path())
    };

    assert_eq!(published(), "");
    server.write(pmxcfs::cias::CEPH_SETUP, r#"{"stage": "has-monitor"}"#);
    assert!(published().contains("waits for process 7"));
}
