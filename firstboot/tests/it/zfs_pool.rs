//! `disks.zfs_pool` on loop devices. The lab's scenario `zfs-data-pool` uses a real pool.
//!
//! Stand-in: `pvesh` and `zpool` only make the kernel's statistics show the pool, and the tests write
//! the labels.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;
use cias_host::testing::cluster;
use cias_machine::data_disks::site_uuid::pool_comment;
use cias_site::Site;
use cias_state::step::Step;
use cias_storage::disks::DataDisks;

use crate::data_disks::{self, boot, site_with};
use crate::support::loop_devices::{Machine, put};

const GIB: u64 = 1 << 30;
const STATISTICS: &str = "proc/spl/kstat/zfs/guests";
const CREATE: &str = "pvesh create /nodes/localhost/disks/zfs --name guests --raidlevel";

/// A site that may overwrite anything at any boot.
fn site(layout: &str) -> Site {
    site_with(&format!(
        "[moosefs]\nenable = false\n[disks]\nwipe = 'all'\nzfs_pool = '{layout}'\n"
    ))
}

fn server() -> Machine {
    let mut machine = data_disks::node();
    for program in ["pvesh", "zpool"] {
        machine.answers.push((program.into(), 0, "no luck".into()));
    }
    cluster::put(
        &machine.root().join("sys/class/dmi/id/product_serial"),
        "S1",
    );
    machine
}

fn pool_appears_with(machine: &Machine, command: &str) {
    let statistics = machine.root().join(STATISTICS);
    let appear = Box::new(move || {
        cluster::put(&statistics.join("state"), "ONLINE");
        cluster::put(&statistics.join("guid"), "7");
    });
    *machine.pending_event.lock().unwrap() = Some((command.into(), appear));
}

/// The calls of `pvesh` and `zpool` since the last time.
fn take_calls(machine: &Machine) -> Vec<String> {
    let mut calls = std::mem::take(&mut *machine.calls.lock().unwrap());
    calls.retain(|call| call.starts_with("pvesh") || call.starts_with("zpool"));
    calls
}

fn comment_of(serial: &str) -> String {
    pool_comment(site("single").secrets.data_disk_key(), serial).unwrap()
}

fn xdr_string(text: &str) -> Vec<u8> {
    let mut bytes = u32::try_from(text.len()).unwrap().to_be_bytes().to_vec();
    bytes.extend(text.bytes());
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Writes the first label of a pool named `guests`, with one uberblock.
fn put_label(file: &mut File, guid: u64, comment: Option<&str>) {
    let mut properties = vec![
        ("name", xdr_string("guests")),
        ("pool_guid", guid.to_be_bytes().to_vec()),
    ];
    properties.extend(comment.map(|text| ("comment", xdr_string(text))));

    let mut list = Vec::new();
    for (name, value) in properties {
        let body = [vec![0; 4], xdr_string(name), vec![0; 8], value].concat();
        list.extend(u32::try_from(body.len() + 4).unwrap().to_be_bytes());
        list.extend(body);
    }
    put(file, (16 << 10) + 12, &list);
    put(file, 128 << 10, &0x00ba_b10c_u64.to_le_bytes());
}

#[test]
fn a_pool_is_made_once_and_the_disk_that_is_left_over_stays_untouched() {
    needs_root!();
    let mut machine = server();
    machine.add("eda", GIB, |_| ());
    machine.add("edb", 2 * GIB, |file| put(file, 0, b"photos"));
    machine.add("edc", GIB, |_| ());
    let left_over = machine.fingerprint("edb");

    pool_appears_with(&machine, "pvesh");
    boot(&machine, &site("mirror"));
    let wanted = [
        format!("{CREATE} mirror --devices /dev/eda,/dev/edc"),
        format!("zpool set comment={} guests", comment_of("S1")),
    ];
    assert_eq!(take_calls(&machine), wanted);
    assert_eq!(machine.fingerprint("edb"), left_over);

    // The administrator destroys the pool.
    fs::remove_dir_all(machine.root().join(STATISTICS)).unwrap();
    assert_eq!(boot(&machine, &site("mirror")), (vec![], vec![]));
    assert_eq!(take_calls(&machine), [""; 0]);

    let disks = DataDisks::new(&site("mirror")).with_extra_devices(machine.names());
    let refusal = disks.plan_addition(&machine.system(), "/dev/eda", true);
    assert_eq!(ErrorClass::of(&refusal.unwrap_err()), ErrorClass::Refused);
}

#[test]
fn a_task_that_fails_behind_exit_code_0_is_a_warning_and_is_tried_again() {
    needs_root!();
    let mut machine = server();
    machine.add("eda", GIB, |_| ());
    let (_, warnings) = boot(&machine, &site("single"));
    assert!(
        warnings[0].contains("has not appeared: no luck"),
        "{warnings:?}"
    );

    // After the first setup, a node asks which disks its guests use.
    cluster::put(
        &machine.root().join("etc/pve/nodes/a/qemu-server/120.conf"),
        "",
    );
    symlink("nodes/a", machine.root().join("etc/pve/local")).unwrap();
    pool_appears_with(&machine, "pvesh");
    assert_eq!(boot(&machine, &site("single")).1, [""; 0]);
    assert_eq!(
        take_calls(&machine)[1],
        format!("{CREATE} single --devices /dev/eda")
    );
}

#[test]
fn only_this_servers_own_pool_is_imported_and_none_is_overwritten() {
    needs_root!();
    let own = comment_of("S1");
    let another_servers = comment_of("S2");
    for (labels, is_imported) in [
        (&[(7, Some(&*own))][..], true),
        (&[(7, Some(&*another_servers))], false),
        (&[(7, None)], false),
        (&[(7, Some(&*own)), (8, Some(&*own))], false),
    ] {
        let mut machine = server();
        machine.add("eda", 2 * GIB, |_| ());
        for (name, &(guid, comment)) in ["edb", "edc"].into_iter().zip(labels) {
            machine.add(name, GIB, |file| put_label(file, guid, comment));
        }
        let before = machine.fingerprints();

        pool_appears_with(&machine, "zpool import");
        let (_, warnings) = boot(&machine, &site("single"));
        let wanted = Vec::from_iter(is_imported.then_some("zpool import -f 7"));
        assert_eq!(take_calls(&machine), wanted);
        let is_explained = warnings.iter().any(|it| it.contains("another server's"));
        assert_eq!(is_explained, !is_imported, "{warnings:?}");
        assert_eq!(machine.fingerprints(), before);
    }
}

#[test]
fn a_pool_whose_making_was_cut_off_is_imported_and_marked() {
    needs_root!();
    let mut machine = server();
    machine.add("eda", GIB, |_| ());
    machine.errors = vec![("pvesh".into(), ErrorClass::Interrupted)];
    let step = DataDisks::new(&site("single")).with_extra_devices(machine.names());
    step.apply(&machine.system()).unwrap_err();
    let mut device = File::options()
        .write(true)
        .open(machine.device("eda"))
        .unwrap();
    put_label(&mut device, 7, None);
    device.sync_all().unwrap();
    take_calls(&machine);

    pool_appears_with(&machine, "zpool import");
    boot(&machine, &site("single"));
    let mark = format!("zpool set comment={} guests", comment_of("S1"));
    assert_eq!(take_calls(&machine), ["zpool import -f 7", &mark]);
}

#[test]
fn a_server_without_an_identity_of_its_own_imports_nothing() {
    needs_root!();
    for uuid in [
        "03000200-0400-0500-0006-000700080009",
        "00020003-0004-0005-0006-000700080009",
    ] {
        let mut machine = server();
        fs::remove_file(machine.root().join("sys/class/dmi/id/product_serial")).unwrap();
        cluster::put(&machine.root().join("sys/class/dmi/id/product_uuid"), uuid);
        let comment = comment_of(uuid);
        machine.add("eda", GIB, |file| put_label(file, 7, Some(&comment)));

        let (_, warnings) = boot(&machine, &site("single"));
        assert_eq!(take_calls(&machine), [""; 0]);
        assert!(warnings[0].contains("another server's"), "{warnings:?}");
    }
}

#[test]
fn a_comment_that_cannot_be_read_is_not_replaced() {
    needs_root!();
    let mut machine = server();
    machine.add("eda", GIB, |file| put_label(file, 7, Some("mine")));
    // Without the pool's GUID, no disk is known to be its member.
    cluster::put(&machine.root().join(STATISTICS).join("state"), "ONLINE");

    boot(&machine, &site("single"));
    assert_eq!(take_calls(&machine), [""; 0]);
}

#[test]
fn a_second_pool_of_the_same_name_is_named_in_a_warning() {
    needs_root!();
    let mut machine = server();
    machine.add("eda", GIB, |file| put_label(file, 7, None));
    machine.add("edb", GIB, |file| put_label(file, 8, Some("mine")));
    cluster::put(&machine.root().join(STATISTICS).join("state"), "ONLINE");
    cluster::put(&machine.root().join(STATISTICS).join("guid"), "7");

    let (_, warnings) = boot(&machine, &site("single"));
    let mark = format!("zpool set comment={} guests", comment_of("S1"));
    assert_eq!(take_calls(&machine), [mark]);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains("/dev/edb"), "{warnings:?}");
}

/// A server with blank disks that Ceph would accept. Each has its name as its serial number.
fn server_with_disks(names: &[&str]) -> Machine {
    let mut machine = server();
    for name in names {
        machine.add(name, 6 * GIB, |_| ());
        let question = format!("udevadm info --query=property --path=/sys/block/{name}");
        machine
            .answers
            .push((question, 0, format!("ID_SERIAL_SHORT={name}\n")));
    }
    cluster::put(
        &machine.root().join("etc/pve/nodes/a/qemu-server/120.conf"),
        "",
    );
    symlink("nodes/a", machine.root().join("etc/pve/local")).unwrap();
    machine
}

/// A site that gives the disks with these serial numbers to Ceph and to the pool, whatever they hold.
fn site_with_both(ceph: &[&str], pool: &[&str], more: &str) -> Site {
    let list = |names: &[&str]| Vec::from_iter(names.iter().map(|it| format!("serial={it}")));
    crate::support::node::site_with(&format!(
        "[moosefs]\nenable = false\n[ceph]\nenable = true\n[disks]\nwipe = 'all'\n\
         zfs_pool = 'single'\nmatch = {:?}\nzfs_match = {:?}\n{more}",
        list(ceph),
        list(pool)
    ))
}

/// The serial numbers of the disks that the node has released for an OSD.
fn given_to_ceph(machine: &Machine) -> Vec<String> {
    let record = fs::read(machine.root().join("var/lib/cias/disks.json")).unwrap();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
    let disks = record["osd_disks"].as_array().into_iter().flatten();
    disks
        .map(|it| it["disk"]["serial"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn ceph_and_the_pool_each_get_their_disk_and_a_disk_in_both_lists_goes_to_neither() {
    needs_root!();
    let machine = server_with_disks(&["eda", "edb", "edc", "edd"]);
    pool_appears_with(&machine, "pvesh");
    let (_, warnings) = boot(
        &machine,
        &site_with_both(&["eda", "edb"], &["edb", "edc"], ""),
    );
    assert_eq!(given_to_ceph(&machine), ["eda"]);
    assert_eq!(
        take_calls(&machine)[0],
        format!("{CREATE} single --devices /dev/edc")
    );
    let [warning] = &warnings[..] else {
        panic!("{warnings:?}")
    };
    assert!(warning.contains("/dev/edd") && warning.contains("does not name it"));

    let site = site_with_both(&["eda", "edb"], &["edb", "edc"], "");
    let disks = DataDisks::new(&site).with_extra_devices(machine.names());
    let list = disks.list(&machine.system()).unwrap().to_string();
    let row = list.lines().find(|line| line.starts_with("/dev/edb"));
    assert!(row.unwrap().contains("is in both"), "{list}");
}

#[test]
fn changed_keys_hand_no_disk_to_the_other_storage_even_during_the_first_setup() {
    needs_root!();
    for has_label in [false, true] {
        // The power fails after Ceph has got its disk, and while the pool is being made.
        let mut machine = server_with_disks(&["eda", "edb"]);
        machine.errors = vec![("pvesh".into(), ErrorClass::Interrupted)];
        let site = site_with_both(&["eda"], &["edb"], "");
        let step = DataDisks::new(&site).with_extra_devices(machine.names());
        step.apply(&machine.system()).unwrap_err();
        machine.errors.clear();
        take_calls(&machine);
        if has_label {
            let mut device = File::options()
                .write(true)
                .open(machine.device("edb"))
                .unwrap();
            put_label(&mut device, 7, Some("the administrator's"));
            device.sync_all().unwrap();
            fs::remove_file(machine.root().join("var/lib/cias/formatting.json")).unwrap();
        }

        pool_appears_with(&machine, "pvesh");
        boot(&machine, &site_with_both(&["edb"], &["eda"], ""));
        assert_eq!(given_to_ceph(&machine), ["eda"]);
        let wanted = (!has_label).then(|| format!("{CREATE} single --devices /dev/edb"));
        assert_eq!(take_calls(&machine).into_iter().next(), wanted);
    }
}

#[test]
fn a_servers_entry_chooses_its_disks_and_a_server_without_one_formats_none() {
    needs_root!();
    let keys = "disks.match = ['serial=edd']\ndisks.zfs_match = ['serial=edb', 'serial=edc']\n\
                disks.zfs_pool = 'mirror'\n";
    let site = |serial: &str| {
        let entry = format!("[[nodes.machine]]\nserial = '{serial}'\n{keys}");
        site_with_both(&["eda"], &["edb"], &entry)
    };

    let machine = server_with_disks(&["eda", "edb", "edc", "edd"]);
    pool_appears_with(&machine, "pvesh");
    boot(&machine, &site("S1"));
    assert_eq!(given_to_ceph(&machine), ["edd"]);
    assert_eq!(
        take_calls(&machine)[0],
        format!("{CREATE} mirror --devices /dev/edb,/dev/edc")
    );

    // Without the entry, the site's own keys would give the spared disk to Ceph.
    boot(&machine, &site_with_both(&["eda"], &["edb"], ""));
    assert_eq!(given_to_ceph(&machine), ["edd"]);

    let machine = server_with_disks(&["eda", "edb"]);
    let (_, warnings) = boot(&machine, &site("Sl"));
    assert_eq!(given_to_ceph(&machine), [""; 0]);
    assert_eq!(take_calls(&machine), [""; 0]);
    for remedy in ["run `cias disk add /dev/eda`", "make the pool under Disks"] {
        let is_advice =
            |it: &String| it.contains("none matches this server") && it.contains(remedy);
        assert!(warnings.iter().any(is_advice), "{warnings:?}");
    }
}

#[test]
fn the_advice_for_a_server_without_an_entry_brings_its_disk_back() {
    needs_root!();
    let site = |serial: &str| {
        crate::support::node::site_with(&format!(
            "[[nodes.machine]]\nserial = '{serial}'\ndisks.match = ['serial=eda']\n"
        ))
    };
    let machine = server_with_disks(&["eda"]);
    for serial in ["Sl", "S1"] {
        let (_, warnings) = boot(&machine, &site(serial));
        assert!(
            warnings[0].contains("`cias disk add /dev/eda`"),
            "{warnings:?}"
        );
    }

    let disks = DataDisks::new(&site("S1")).with_extra_devices(machine.names());
    let addition = disks.plan_addition(&machine.system(), "/dev/eda", false);
    assert!(addition.unwrap().describe().contains("is ERASED"));
}
