//! Disks that come and go after a server's first setup, on loop devices.

use std::fs;
use std::os::unix::fs::symlink;

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;
use cias_host::testing::cluster::put;
use cias_site::Site;
use cias_storage::disks::DataDisks;

use crate::data_disks::{boot, disk, fstab, node};
use crate::support::loop_devices::{Machine, put_signature, run};
use crate::support::node::site_with;

const GIB: u64 = 1 << 30;
const VM: &str = "etc/pve/nodes/a/qemu-server/120.conf";

fn site(first_setup_only: bool) -> Site {
    site_with(&format!(
        "[disks]\nwipe = \"foreign\"\nfirst_setup_only = {first_setup_only}\n"
    ))
}

fn node_with_guest() -> Machine {
    let machine = node();
    put(&machine.root().join(VM), "");
    symlink("nodes/a", machine.root().join("etc/pve/local")).unwrap();
    symlink("/proc/self/mounts", machine.root().join("proc/mounts")).unwrap();
    machine
}

/// A node whose first setup has formatted `eda`.
fn running_node() -> Machine {
    let mut machine = node_with_guest();
    machine.add("eda", GIB, |_| ());
    boot(&machine, &site(true));
    machine
}

fn disks(machine: &Machine) -> DataDisks {
    DataDisks::new(&site(true)).with_extra_devices(machine.names())
}

fn add(machine: &Machine, target: &str, may_wipe: bool) -> anyhow::Result<()> {
    let plan = disks(machine).plan_addition(&machine.system(), target, may_wipe)?;
    disks(machine).add(&machine.system(), &plan)?;
    boot(machine, &site(true));
    Ok(())
}

fn remove(machine: &Machine, target: &str) -> anyhow::Result<()> {
    let system = machine.system();
    disks(machine)
        .plan_removal(&system, target)?
        .finish(&system)
}

fn states(machine: &Machine) -> Vec<serde_json::Value> {
    let list = serde_json::to_value(disks(machine).list(&machine.system()).unwrap()).unwrap();
    let listed = list["disks"].as_array().unwrap();
    listed.iter().map(|disk| disk["state"].clone()).collect()
}

fn count_mails(machine: &Machine) -> usize {
    let calls = machine.calls.lock().unwrap();
    calls
        .iter()
        .filter(|call| call.starts_with("sendmail"))
        .count()
}

#[track_caller]
fn assert_refused(result: anyhow::Result<()>, reason: &str) {
    let error = result.unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::Refused, "{error:#}");
    assert!(error.to_string().contains(reason), "{error:#}");
}

#[test]
fn a_later_disk_waits_and_only_the_one_that_is_added_is_formatted() {
    needs_root!();
    let mut machine = running_node();
    machine.add("edb", GIB, |_| ());
    machine.add("edc", GIB, |file| put_signature(file, "xfs"));
    let blank = machine.fingerprint("edb");
    let (todo, warnings) = boot(&machine, &site(true));
    assert_eq!(todo, [""; 0]);
    assert!(warnings[0].ends_with("waits for `cias disk add /dev/edb`"));

    assert_refused(add(&machine, "/dev/edc", false), "--wipe");
    // The name disk2 is the administrator's.
    let theirs = fstab(&machine) + "LABEL=mine /data/disk2 xfs noauto 0 0\n";
    put(&machine.root().join("etc/fstab"), theirs);
    for _ in 0..2 {
        add(&machine, "/dev/edc", true).unwrap();
    }
    assert_eq!(disk(&machine, "edc").mounts, ["/data/disk3"]);
    assert_eq!(states(&machine), ["data", "unused", "data"]);
    assert_eq!(machine.fingerprint("edb"), blank);
    assert_eq!(count_mails(&machine), 1);
}

fn add_wiped_disk(machine: &mut Machine, name: &str, sector_size: u32) {
    machine.add_with_sector_size(name, GIB, sector_size, |_| ());
    run("sgdisk", &["-n", "1:0:0", machine.device(name)]);
    run("wipefs", &["--all", machine.device(name)]);
}

#[test]
fn a_wiped_disk_counts_as_blank_at_the_first_setup_unless_it_was_used_since() {
    needs_root!();
    let mut machine = node_with_guest();
    for (name, sector_size) in [("eda", 512), ("edb", 4096), ("edc", 512), ("edd", 512)] {
        add_wiped_disk(&mut machine, name, sector_size);
    }
    // Proxmox's "Wipe Disk" also zeroes the start.
    for name in ["edc", "edd"] {
        fs::write(machine.device(name), vec![0; 2 << 20]).unwrap();
    }
    fs::write(machine.device("edd"), "bluestore block device").unwrap();
    boot(&machine, &site_with("[disks]\nfirst_setup_only = true\n"));
    assert_eq!(states(&machine), ["data", "data", "data", "unused"]);

    add_wiped_disk(&mut machine, "ede", 512);
    let (todo, warnings) = boot(&machine, &site_with(""));
    assert_eq!(todo, [""; 0]);
    assert!(
        warnings[1].contains("it was wiped, and waits"),
        "{warnings:?}"
    );
    add(&machine, "/dev/ede", false).unwrap();
    assert_eq!(disk(&machine, "ede").mounts, ["/data/disk4"]);
}

#[test]
fn a_disk_that_changes_while_the_plan_is_shown_is_not_formatted() {
    needs_root!();
    let mut machine = running_node();
    machine.add("edb", GIB, |_| ());
    let system = machine.system();
    let disks = disks(&machine);
    let shown = disks.plan_addition(&system, "/dev/edb", true).unwrap();

    fs::write(machine.device("edb"), "data").unwrap();
    assert_refused(disks.add(&system, &shown), "has changed");
    put(&machine.root().join(VM), "scsi1: /dev/edb");
    assert_refused(disks.add(&system, &shown), "guest 120");
    assert_eq!(machine.bytes("edb", 0, 4), b"data");
}

#[test]
fn an_older_site_formats_a_later_disk_and_mails_once_no_guest_can_name_it() {
    needs_root!();
    let mut machine = running_node();
    machine.add("edb", GIB, |file| put_signature(file, "xfs"));
    let before = machine.fingerprint("edb");
    symlink("edb", machine.root().join("dev/nas")).unwrap();
    put(&machine.root().join(VM), "scsi1: /dev/nas");
    let (_, warnings) = boot(&machine, &site(false));
    assert!(warnings[0].ends_with("guest 120 names it as /dev/nas"));

    let pve = machine.root().join("etc/pve");
    let unmounted = machine.root().join("unmounted");
    fs::rename(&pve, &unmounted).unwrap();
    machine.unmount_all();
    let (_, warnings) = boot(&machine, &site(false));
    assert!(warnings[0].contains("it is unknown which disks"));
    assert_eq!(disk(&machine, "eda").mounts, ["/data/disk1"]);
    assert_eq!(machine.fingerprint("edb"), before);

    fs::rename(&unmounted, &pve).unwrap();
    put(&machine.root().join(VM), "");
    boot(&machine, &site(false));
    assert_eq!(disk(&machine, "edb").mounts, ["/data/disk2"]);
    assert_eq!(count_mails(&machine), 1);
}

#[test]
fn a_damaged_record_of_former_storages_spares_idle_disks_and_stops_nothing_else() {
    needs_root!();
    let mut machine = running_node();
    machine.add("edb", GIB, |file| put_signature(file, "xfs"));
    let before = machine.fingerprint("edb");
    put(&machine.root().join("var/lib/cias/kept.json"), "torn");
    machine.unmount_all();

    let (_, warnings) = boot(&machine, &site(false));
    assert!(warnings[0].contains("kept.json"), "{warnings:?}");
    assert!(warnings[0].ends_with("run `cias disk add /dev/edb`"));
    assert_eq!(disk(&machine, "eda").mounts, ["/data/disk1"]);
    assert_eq!(machine.fingerprint("edb"), before);

    add(&machine, "/dev/edb", true).unwrap();
    assert_eq!(disk(&machine, "edb").mounts, ["/data/disk2"]);
}

#[test]
fn the_first_setup_formats_exactly_the_disks_of_the_plan_even_with_a_damaged_record() {
    needs_root!();
    for carried_over in [r#"{"files": {}, "keys": ""}"#, "torn"] {
        let mut machine = node_with_guest();
        machine.add("eda", GIB, |_| ());
        let formats = disks(&machine).planned_formats(&machine.system()).unwrap();
        DataDisks::confirm_formats(&machine.system().root, formats).unwrap();
        put(&machine.root().join("var/lib/cias/kept.json"), carried_over);
        machine.add("edb", GIB, |_| ());
        let blank = machine.fingerprint("edb");

        boot(&machine, &site(true));

        assert_eq!(disk(&machine, "eda").mounts, ["/data/disk1"]);
        assert_eq!(machine.fingerprint("edb"), blank);
    }
}

#[test]
fn a_removed_disk_keeps_its_files_and_stays_out_until_it_is_added() {
    needs_root!();
    let machine = running_node();
    let file = machine.root().join("data/disk1/kept");
    put(&file, "data");
    put(&machine.root().join(VM), "ide0: /data/disk1/kept");
    assert_refused(remove(&machine, "/dev/eda"), "guest 120 uses");

    put(&machine.root().join(VM), "ide0: /dev/eda");
    remove(&machine, "/dev/eda").unwrap();
    assert_refused(add(&machine, "/dev/eda", false), "guest 120 names");
    put(&machine.root().join(VM), "");
    assert_eq!(boot(&machine, &site(false)).0, [""; 0]);
    assert!(!file.exists() && !fstab(&machine).contains("/data"));

    add(&machine, "/dev/eda", false).unwrap();
    assert_eq!(fs::read_to_string(file).unwrap(), "data");
}

#[test]
fn a_missing_disk_is_listed_and_can_be_removed() {
    needs_root!();
    let machine = running_node();
    let before = fstab(&machine);
    let with_dead_disk = format!("UUID=1 /data/disk2 ext3 noatime,nofail 0 0\n{before}");
    put(&machine.root().join("etc/fstab"), with_dead_disk);
    assert_eq!(states(&machine), ["data", "missing"]);
    remove(&machine, "/data/disk2").unwrap();
    assert_eq!(fstab(&machine), before);
    assert_eq!(states(&machine), ["data"]);
}

#[test]
fn the_administrators_file_system_is_a_data_disk_only_while_it_is_handed_over() {
    needs_root!();
    let mut machine = running_node();
    machine.add("edb", GIB, |_| ());
    let point = machine.root().join("data/media");
    fs::create_dir(&point).unwrap();
    run("mkfs.ext4", &["-q", "-F", machine.device("edb")]);
    run("mount", &[machine.device("edb"), point.to_str().unwrap()]);
    assert_eq!(states(&machine), ["data", "unused"]);
    assert_refused(add(&machine, "/dev/edb", true), "it is mounted");
    remove(&machine, "/data/media").unwrap_err();

    add(&machine, "/data/media", false).unwrap();
    assert_eq!(states(&machine), ["data", "data"]);
    assert_eq!(boot(&machine, &site(true)).1, [""; 0]);

    put(&point.join("FF/chunk_1"), "data");
    remove(&machine, "/data/media").unwrap();
    assert_eq!(states(&machine), ["data", "unused"]);
    assert!(point.join("FF/chunk_1").exists());
}

#[test]
fn a_node_that_has_missed_site_apply_formats_nothing_by_its_old_file() {
    needs_root!();
    let mut machine = running_node();
    machine.add("edb", GIB, |file| put_signature(file, "xfs"));
    let before = machine.fingerprint("edb");
    let identity =
        serde_json::json!({"address": "10.254.1.1", "name": "a", "fqdn": "a.example.com"});
    let journal = serde_json::json!({"schema": 1, "place": identity, "role": "node", "stages": []});
    put(
        &machine.root().join("var/lib/cias/journal.json"),
        journal.to_string(),
    );
    put(
        &machine.root().join("etc/pve/nodes/a/cias-missed-site-file"),
        "",
    );

    boot(&machine, &site(false));

    assert_eq!(machine.fingerprint("edb"), before);
}

#[test]
fn the_system_volume_is_a_data_disk_and_the_disk_below_it_is_not() {
    needs_root!();
    let site = crate::data_disks::site_with("[disks]\nsystem_volume_gib = 4\nmatch = [\"WDC*\"]\n");
    let mut machine = node_with_guest();
    let (_, warnings) = boot(&machine, &site);
    assert!(warnings[0].contains("/dev/pve/ciasdata is missing"));

    machine.add("eda", 8 * GIB, |file| put_signature(file, "lvm_root"));
    machine.add_system_volume("eda", 4 * GIB);
    let below = machine.fingerprint("eda");
    let (todo, _) = boot(&machine, &site);
    assert_eq!(
        todo,
        ["format /dev/pve/ciasdata, 4.2 GB as ext3 and mount it at /data/disk1"]
    );
    let chunk = machine
        .root()
        .join("data/disk1/FF/chunk_0000000000000001_00000001.mfs");
    put(&chunk, "kept");
    assert_eq!(states(&machine), ["unused", "data"]);

    // The volume outlasts the key.
    machine.unmount_all();
    boot(&machine, &site_with(""));
    assert!(chunk.exists());

    remove(&machine, "/dev/pve/ciasdata").unwrap();
    boot(&machine, &site);
    assert!(!chunk.exists());
    add(&machine, "/dev/pve/ciasdata", false).unwrap();
    assert_eq!(fs::read_to_string(chunk).unwrap(), "kept");
    assert_eq!(machine.fingerprint("eda"), below);
}

#[test]
fn a_site_with_ceph_only_records_its_first_disks_and_never_releases_an_osd() {
    needs_root!();
    let site = site_with(
        "[disks]\nwipe = \"all\"\nfirst_setup_only = true\n[moosefs]\nenable = false\n[ceph]\nenable = true\n",
    );
    let mut machine = node_with_guest();
    machine.add("eda", 5 * GIB, |file| put_signature(file, "xfs"));
    machine.add("edb", 5 * GIB, |_| ());
    machine.add("edc", GIB, |_| ());
    let label = "bluestore block device\n46c9fe12-a2e3-498f-955e-8fa0614a013d\n";
    fs::write(machine.device("edb"), label).unwrap();
    let before = disk(&machine, "eda");

    let (todo, warnings) = boot(&machine, &site);
    assert!(todo[0].starts_with("give /dev/eda"), "{todo:?}");
    assert!(todo[1].starts_with("keep the OSD on /dev/edb"), "{todo:?}");
    assert!(warnings[0].ends_with("at least 5 GiB"), "{warnings:?}");
    assert_eq!(disk(&machine, "eda"), before);

    machine.add("edd", 5 * GIB, |_| ());
    let (todo, warnings) = boot(&machine, &site);
    assert_eq!(todo, [""; 0]);
    assert!(warnings[1].ends_with("waits for `cias disk add /dev/edd`"));
}
