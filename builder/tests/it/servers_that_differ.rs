//! Three clusters whose servers differ. Each fits without a hook, and `check` and `match` show what
//! becomes of each server.

use serde_json::{Value, json};

use crate::bench::TestBench;
use crate::common::{self, pve9};
use crate::match_facts::{GB, disk, facts, port};
use crate::public_sites::write_site;

const COMMON: &str = r#"schema = 1
[site]
domain = "lan"
mail = "admin@example.com"
secrets_file = "secrets.toml"
[proxmox]
version = "9"
[network]
lan = "192.168.1.0/24"
gateway = "192.168.1.1"
vip = "192.168.1.10"
[nodes]
addresses = "192.168.1.11..192.168.1.19"
[moosefs]
enable = false
[install]
accept_eula = true
disk.pick = "smallest"
"#;

const ONE_OF_FOUR_HAS_A_MIRROR: &str = r#"filesystem = "zfs"
[disks]
enable = false

[[nodes.machine]]
serial = "BOX-1"
install.filesystem = "zfs-mirror"
install.disk.pick = "smallest"
"#;

const CEPH_ON_AN_SSD_AND_ZFS_ON_A_HARD_DISK: &str = r#"[ceph]
enable = true
[disks]
match = ["type=ssd"]
zfs_pool = "single"
zfs_match = ["type=hdd"]
[[template]]
name = "debian-13"
vmid = 9000
url = "https://cloud.example.com/debian-13.qcow2"
checksum = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
"#;

const UNLIKE_PCS_WITH_THEIR_OWN_STORAGE_ADDRESSES: &str = r#"[ceph]
enable = true
[[networks]]
name = "storage"
ports = ["ixgbe"]
subnet = "10.10.10.0/24"
carries = ["ceph", "corosync"]

[[nodes.machine]]
serial = "BOX-1"
name = "oak"
address = "192.168.1.50"
other_addresses = ["10.10.10.1"]
disks.match = ["serial=SERIAL-sdb"]

[[nodes.machine]]
serial = "BOX-2"
name = "ash"
address = "192.168.1.73"
other_addresses = ["10.10.10.2"]
disks.match = ["type=ssd"]

[[nodes.machine]]
serial = "BOX-3"
name = "pve3"
other_addresses = ["10.10.10.3"]
"#;

fn ssd(name: &str, gb: u64) -> Value {
    let mut ssd = disk(name, gb * GB);
    ssd["rotational"] = json!(false);
    ssd
}

/// A directory with the site, and with `N.json` for the server `BOX-N`, counted from 1.
fn site_with_servers(keys: &str, disks_by_server: &[Vec<Value>]) -> TestBench {
    let bench = TestBench::with_iso(pve9::iso);
    write_site(bench.path(), &format!("{COMMON}{keys}"));
    for (number, disks) in (1..).zip(disks_by_server) {
        let mut server = facts(disks);
        server["serial"] = json!(format!("BOX-{number}"));
        server["memory"] = json!(32 * GB);
        server["nics"] = json!([
            port("eno1", "52:54:00:00:00:01", "igb", "ethernet"),
            port("enp2s0", "52:54:00:00:00:02", "ixgbe", "ethernet"),
        ]);
        let name = format!("{number}.json");
        common::put(bench.path(), &name, 0o644, server.to_string().as_bytes());
    }
    bench
}

/// Runs the command `line`, and returns all that it prints.
#[track_caller]
fn assert_says(bench: &TestBench, line: &str, code: i32, parts: &[&str]) -> String {
    let output = bench.run(&Vec::from_iter(line.split(' ')));
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{said}");
    for part in parts {
        assert!(said.contains(part), "{part:?} in:\n{said}");
    }
    said
}

/// For each server: its file system, and each disk that it erases, with what for.
fn erased_disks(bench: &TestBench, count: usize) -> Vec<String> {
    let files = Vec::from_iter((1..=count).map(|number| format!("{number}.json")));
    let files = Vec::from_iter(files.iter().map(String::as_str));
    let output = bench.run(&[&["match", "--json", "site.toml"], &files[..]].concat());
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();

    let describe = |server: &Value| {
        let mut words = vec![server["filesystem"].as_str().unwrap().to_owned()];
        let system = ["system", "second_system"].map(|key| server[key]["path"].as_str());
        words.extend(system.into_iter().flatten().map(str::to_owned));
        for disk in server["data"].as_array().unwrap() {
            let (path, _) = disk["name"].as_str().unwrap().split_once(',').unwrap();
            let uses = ["osd", "zfs_pool"]
                .into_iter()
                .filter(|it| disk[it] == true);
            words.extend(uses.map(|name| format!("{name}={path}")));
        }
        words.join(" ")
    };
    report["machines"]
        .as_array()
        .unwrap()
        .iter()
        .map(describe)
        .collect()
}

#[test]
fn of_four_nodes_on_zfs_only_one_has_a_mirror() {
    let one = vec![ssd("sda", 240)];
    let servers = [
        vec![ssd("sda", 240), ssd("sdb", 240)],
        vec![ssd("sda", 240), ssd("sdb", 250)],
        one.clone(),
        one,
    ];
    let bench = site_with_servers(ONE_OF_FOUR_HAS_A_MIRROR, &servers);
    let plan = [
        "system    zfs on the disk",
        "system on two disks",
        "its system gets zfs-mirror",
    ];
    assert_says(&bench, "check --iso in.iso site.toml", 0, &plan);
    assert_eq!(
        erased_disks(&bench, 4),
        [
            "zfs-mirror /dev/sda /dev/sdb",
            "zfs /dev/sda",
            "zfs /dev/sda",
            "zfs /dev/sda"
        ]
    );
    assert_says(
        &bench,
        "match site.toml 1.json 2.json",
        0,
        &["with zfs-mirror; ", "with zfs; "],
    );

    let mixed = ONE_OF_FOUR_HAS_A_MIRROR.replace("\"zfs\"", "\"ext4\"");
    write_site(bench.path(), &format!("{COMMON}{mixed}"));
    assert_says(&bench, "check site.toml", 0, &["local-lvm or local-zfs"]);
}

#[test]
fn three_mini_pcs_have_ceph_on_an_ssd_and_a_zfs_pool_on_a_hard_disk() {
    let disks = vec![
        ssd("nvme0n1", 256),
        ssd("nvme1n1", 1000),
        disk("sda", 2000 * GB),
    ];
    let bench = site_with_servers(CEPH_ON_AN_SSD_AND_ZFS_ON_A_HARD_DISK, &vec![disks; 3]);
    let plan = [
        "guests (Ceph)",
        "guests-zfs (ZFS)",
        "those of type=hdd for the ZFS pool",
        "debian-13 as VM 9000",
    ];
    assert_says(&bench, "check --iso in.iso site.toml", 0, &plan);
    assert_eq!(
        erased_disks(&bench, 3),
        ["ext4 /dev/nvme0n1 osd=/dev/nvme1n1 zfs_pool=/dev/sda"; 3]
    );
    let fates = ["given to Ceph as an OSD", "put into the ZFS pool"];
    let said = assert_says(&bench, "match site.toml 1.json", 0, &fates);
    assert!(!said.contains("would form one pool"), "{said}");

    // All three disks have this model.
    let ambiguous = CEPH_ON_AN_SSD_AND_ZFS_ON_A_HARD_DISK.replace("type=hdd", "ST*");
    write_site(bench.path(), &format!("{COMMON}{ambiguous}"));
    assert_eq!(
        erased_disks(&bench, 1),
        ["ext4 /dev/nvme0n1 zfs_pool=/dev/sda"]
    );
    assert_says(
        &bench,
        "match site.toml 1.json",
        0,
        &["left alone, it is in both"],
    );
}

#[test]
fn three_unlike_pcs_have_their_own_disks_and_storage_addresses() {
    let servers = [
        vec![ssd("sda", 120), ssd("sdb", 960), ssd("sdc", 960)],
        vec![ssd("nvme0n1", 256), disk("sda", 4000 * GB), ssd("sdb", 500)],
        vec![ssd("sda", 240), ssd("sdb", 1000)],
        vec![ssd("sda", 240), ssd("sdb", 1000)],
    ];
    let site = UNLIKE_PCS_WITH_THEIR_OWN_STORAGE_ADDRESSES;
    let bench = site_with_servers(site, &servers);
    let nodes = [
        "oak.lan at 192.168.1.50 and 10.10.10.1",
        "ash.lan at 192.168.1.73 and 10.10.10.2",
        "pve3.lan at 192.168.1.13 and 10.10.10.3",
    ];
    assert_says(&bench, "match site.toml 1.json 2.json 3.json", 0, &nodes);
    let plan = assert_says(&bench, "check --iso in.iso site.toml", 0, &nodes);
    assert!(
        plan.contains("its data: other disks of serial=SERIAL-sdb"),
        "{plan}"
    );
    assert_eq!(
        erased_disks(&bench, 4),
        [
            "ext4 /dev/sda osd=/dev/sdb",
            "ext4 /dev/nvme0n1 osd=/dev/sdb",
            "ext4 /dev/sda osd=/dev/sdb",
            // This server has no entry.
            "ext4 /dev/sda",
        ]
    );

    let mistyped = site.replace("SERIAL-sdb", "SERIAL-sbd");
    write_site(bench.path(), &format!("{COMMON}{mistyped}"));
    let refusal = "1.json: serial=SERIAL-sbd in nodes.machine.disks matches no data disk";
    let said = assert_says(&bench, "match site.toml 1.json", 5, &[refusal]);
    assert!(!said.contains("given to Ceph"), "{said}");
}

#[test]
fn proxmox_ve_3_has_no_file_system_for_one_server() {
    let bench = TestBench::new();
    let site = COMMON
        .replace("\"9\"", "\"3.2\"")
        .replace("\"lan\"", "\"example.com\"");
    let entry = "[[nodes.machine]]\nserial = 'A'\ninstall.filesystem = 'ext3'\n";
    write_site(bench.path(), &(site + entry));
    assert_says(&bench, "check site.toml", 3, &["get one file system"]);
}
