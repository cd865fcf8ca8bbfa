//! A site with Ceph: `init`, and what `check`, `build` and `match` refuse or warn of.

use serde_json::{Value, json};

use super::{bench, bench_with, run};
use crate::bench::{HASH, TestBench};
use crate::common;
use crate::match_facts::{GB, disk, facts};
use crate::site_questions::Terminal;

const WITH_NAS: &str = "--gateway 192.168.1.1/24 --backup-storage nfs=192.168.1.5:/pve";

const CEPH_NETWORK: &str =
    "[[networks]]\nname = 'fast'\nports = ['eth1']\nsubnet = '172.16.0.0/16'\ncarries = ['ceph']\n";

/// Asserts the exit code and a part of the output, and returns all of it.
#[track_caller]
fn assert_prints(bench: &TestBench, line: &str, code: i32, part: &str) -> String {
    let output = run(bench, line);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    assert!(text.contains(part), "{line}: wanted {part:?} in {text}");
    text
}

fn init_line(options: &str) -> String {
    format!(
        "init --force --mail a@example.com --accept-eula --password-hash {HASH} \
         --shared-storage ceph {options}"
    )
}

/// Returns the new site file.
fn init(bench: &TestBench, options: &str) -> String {
    assert_prints(bench, &init_line(options), 0, "wrote site.toml");
    String::from_utf8(bench.bytes("site.toml")).unwrap()
}

fn write_site(bench: &TestBench, text: &str) {
    common::put(bench.path(), "site.toml", 0o600, text.as_bytes());
}

fn add_package(bench: &TestBench, name: &str, version: &str) {
    let path = format!("debs/{name}_{version}_amd64.deb");
    common::put(bench.path(), &path, 0o644, &common::deb(name, version));
}

#[test]
fn one_choice_gives_a_site_without_warnings_or_moosefs() {
    let bench = bench();
    init(&bench, WITH_NAS);
    let check = "check --iso in.iso site.toml";
    let plan = assert_prints(&bench, check, 0, "Ceph      tentacle in 192.168.1.0/24");
    let storage = "\nstorage   guests (Ceph), with 3 copies on different nodes\n\
                   guests    backed up on Sundays at 04:00 to backup on 192.168.1.5\n";
    assert!(plan.contains(storage), "{plan}");
    assert!(plan.contains("the storage cephfs for ISOs"), "{plan}");
    assert!(
        !plan.contains("warning") && !plan.contains("moosefs"),
        "{plan}"
    );

    let needs_key = "subscription key";
    assert_prints(&bench, &init_line("--repository enterprise"), 0, needs_key);
    assert_prints(&bench, check, 0, needs_key);
    let plan = assert_prints(&bench, check, 0, "at 04:00 to cias-backup");
    assert!(!plan.contains("nothing is backed up"), "{plan}");
}

#[test]
fn init_explains_the_choice_and_asks_for_backups_but_not_for_a_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!(
        "init --proxmox-version 9 --mail a@example.com --password-hash '{HASH}' --domain lan \
         --gateway 10.0.0.254/8 --cluster-name a --system-disk smallest --erase-data no \
         --timezone UTC --keyboard de --auto-remove never --auto-power-off ups --auto-reset yes"
    );
    let mut terminal = Terminal::of(dir.path(), &line);
    for answer in [
        "zfs-mirror\r",
        "ceph\r",
        "yes\r",
        "\r",
        "\r",
        "\r",
        "nas\r",
        "nas:/pve\r",
        "\r",
        "none\r",
    ] {
        terminal.answer("]: ", answer);
    }
    terminal.answer("(yes/no) ", "yes\r\u{4}");

    let seen = terminal.end();
    for wanted in ["suits three", "backups stay", "enter nfs=HOST", "code 0"] {
        assert!(seen.contains(wanted), "{wanted} in {seen}");
    }
    assert!(
        !seen.contains("MooseFS's") && !seen.contains("gateway VM"),
        "{seen}"
    );
    let site = cias_site::load(&dir.path().join("site.toml")).unwrap().site;
    assert!(site.ceph.enable && site.install.filesystem.is_mirror());
    assert_eq!(site.storage[0].options["server"], "nas");
}

#[test]
fn what_cannot_work_with_ceph_is_refused() {
    let bench = bench();
    for (options, reason) in [
        ("--proxmox-version 3.2", "Ceph needs Proxmox VE 9"),
        ("--gateway-vm appliance", "backed up to MooseFS"),
        (
            "--gateway 192.168.1.1/24 --addresses 192.168.1.11..192.168.1.12",
            "at least 3 nodes",
        ),
    ] {
        assert_prints(&bench, &init_line(options), 3, reason);
    }

    let site = init(&bench, "--backup-storage nfs=nas:/pve") + CEPH_NETWORK;
    let gateway = "[gateway]\nkind = 'appliance'\nproxmox_address = '192.168.56.102'\n\
                   netmask = '255.255.255.0'\ngateway = '192.168.56.1'\n";
    for (old, new, reason) in [
        ("version = \"9\"", "version = '3.2'", "cannot set up Ceph"),
        ("\nenable = false", "", "would both take the data disks"),
        ("\nenable = true", "", "ceph.enable is false"),
        (
            "[disks]\n",
            "[disks]\nenable = false\n",
            "would get no disk",
        ),
        ("#~ system_volume_gib", "system_volume_gib", "whole disks"),
        ("[gateway]\n", gateway, "would be lost with its node"),
        ("= \"backup\"", "= 'guests'", "another storage is named"),
        ("= \"backup\"", "= 'cephfs'", "another storage is named"),
        ("\nenable = true", "", "only for a Ceph that CIAS sets up"),
        ("cephfs = true", "osd_memory_gib = 1", "ceph.osd_memory_gib"),
        ("tentacle", "reef", "squid, tentacle"),
    ] {
        write_site(&bench, &site.replace(old, new));
        assert_prints(&bench, "check site.toml", 3, reason);
    }
    write_site(&bench, &site);
    assert_prints(&bench, "check site.toml", 0, "tentacle in 172.16.0.0/16");

    let site = site.replace("'ceph'", "'ceph-replication'");
    write_site(&bench, &site.replace("cephfs = true", "osd_memory_gib = 2"));
    let plan = assert_prints(&bench, "check site.toml", 0, "tentacle in 10.0.0.0/8");
    for wanted in [
        "between the OSDs in 172.16.0.0/16",
        "2 GiB of memory for each OSD",
        "no CephFS",
    ] {
        assert!(plan.contains(wanted), "{plan}");
    }
}

#[test]
fn the_release_must_fit_the_iso() {
    let bench = bench_with(|tree| {
        let packages = tree.iso.join("proxmox/packages");
        std::fs::remove_file(packages.join("pve-manager_9.2.2_amd64.deb")).unwrap();
        let older = common::deb("pve-manager", "9.1.5");
        common::put(&packages, "pve-manager_9.1.5_amd64.deb", 0o644, &older);
    });
    bench.built();
    init(&bench, WITH_NAS);
    let fix = "the ISO has 9.1.5: set it to \"squid\"";
    assert_prints(&bench, "check --iso in.iso site.toml", 3, fix);
    assert_prints(&bench, "customize --site site.toml out.iso", 3, fix);
    let build = bench.build("ceph.iso", &[]);
    assert!(
        String::from_utf8_lossy(&build.stderr).contains(fix),
        "{build:?}"
    );

    assert!(init(&bench, "--iso in.iso").contains("cephfs = true"));
    assert_prints(&bench, "check --iso in.iso site.toml", 0, "Ceph      squid");
    add_package(&bench, "ceph-common", "20.2.0-pve1");
    let check = "check --iso in.iso --packages debs site.toml";
    assert_prints(&bench, check, 3, "apt does not go back to squid");
}

#[test]
fn an_offline_site_learns_what_its_packages_lack() {
    let bench = bench();
    assert_prints(&bench, "packages init --ceph squid", 2, "--profile pve-9");
    assert_prints(
        &bench,
        "packages init --ceph squid --profile pve-9",
        0,
        "wrote",
    );
    let request = String::from_utf8(bench.bytes("packages.toml")).unwrap();
    let request: toml_edit::DocumentMut = request.parse().unwrap();
    assert_eq!(request["packages"][0].as_str(), Some("ceph"));
    assert!(
        request["packages"]
            .to_string()
            .contains("libpve-storage-perl>=9.1.10")
    );
    assert!(
        request["source"][2]["uri"]
            .to_string()
            .contains("/debian/pve")
    );
    assert!(
        request["source"][1]["uri"]
            .to_string()
            .contains("ceph-squid")
    );

    let site = init(&bench, WITH_NAS);
    let check = "check --iso in.iso --packages debs site.toml";
    for name in ["ceph-mon", "ceph-mgr", "ceph-osd"] {
        add_package(&bench, name, "19.2.3-pve1");
    }
    assert_prints(&bench, check, 0, "add ceph-volume with --packages");
    add_package(&bench, "ceph-volume", "19.2.3-pve1");
    let text = assert_prints(&bench, check, 0, "the nodes get Ceph 19 from the ISO");
    assert!(text.contains("name a time server"), "{text}");

    write_site(
        &bench,
        &site.replace("tentacle", "squid").replace("#~ ntp", "ntp"),
    );
    let text = assert_prints(&bench, check, 0, "Ceph      squid");
    assert!(!text.contains("warning"), "{text}");
}

#[test]
fn the_keys_of_a_new_ceph_need_a_newer_storage_library_and_kernel() {
    let bench = bench_with(|tree| {
        let packages = tree.iso.join("proxmox/packages");
        for entry in std::fs::read_dir(&packages).unwrap() {
            let entry = entry.unwrap();
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with("proxmox-kernel")
            {
                std::fs::remove_file(entry.path()).unwrap();
            }
        }
        for (name, version) in [
            ("libpve-storage-perl", "9.1.5"),
            ("proxmox-kernel-6.17", "6.17.2-1"),
        ] {
            let file = format!("{name}_{version}_amd64.deb");
            common::put(&packages, &file, 0o644, &common::deb(name, version));
        }
    });
    assert!(init(&bench, "--iso in.iso").contains("cephfs = false"));
    let site = init(&bench, WITH_NAS);
    let online = "check --iso in.iso site.toml";
    let text = assert_prints(&bench, online, 0, "containers on Ceph need kernel 7.0");
    assert!(!text.contains("libpve-storage-perl"), "{text}");
    assert!(text.contains("mounted through FUSE"), "{text}");
    write_site(&bench, &site.replace("\nrepository =", "\n#repository ="));
    assert_prints(&bench, online, 0, "the nodes cannot download it");

    let offline = "check --iso in.iso --packages debs site.toml";
    let add_ceph = |version| {
        for name in ["ceph-mon", "ceph-mgr", "ceph-osd", "ceph-volume"] {
            add_package(&bench, name, version);
        }
    };
    add_ceph("20.2.3-pve1");
    let text = assert_prints(&bench, offline, 0, "tentacle");
    assert!(!text.contains("kernel 7.0"), "{text}");

    add_ceph("20.2.4-pve4");
    let refusal = "libpve-storage-perl 9.1.10, but the ISO has 9.1.5";
    assert_prints(&bench, offline, 3, refusal);
    let build = bench.build("ceph.iso", &["--packages", "debs"]);
    assert!(
        String::from_utf8_lossy(&build.stderr).contains(refusal),
        "{build:?}"
    );
    add_package(&bench, "libpve-storage-perl", "9.1.10");
    assert_prints(&bench, offline, 0, "containers on Ceph need kernel 7.0");
}

#[test]
fn match_judges_disks_memory_and_the_network_that_carries_ceph() {
    let bench = bench();
    let site = init(&bench, WITH_NAS);
    let put = |name: &str, server: &Value| {
        common::put(bench.path(), name, 0o644, server.to_string().as_bytes());
    };
    let mut server = facts(&[disk("sda", 240 * GB), disk("sdb", 960 * GB)]);
    put("small", &server);
    server["memory"] = json!(64 * GB);
    server["nics"][2]["speed"] = json!(10_000);
    put("good", &server);
    let mut used = server.clone();
    used["disks"][1]["contents"] = json!({"read": [{"kind": "bluestore", "offset": 0}]});
    put("used", &used);
    server["disks"][1]["size"] = json!(4 * GB);
    put("tiny-disk", &server);

    let text = assert_prints(
        &bench,
        "match site.toml small",
        0,
        "given to Ceph as an OSD",
    );
    assert!(
        text.contains("about 9 GiB") && text.contains("1000 Mbit/s"),
        "{text}"
    );
    assert_prints(&bench, "match site.toml tiny-disk", 0, "no disk for Ceph");
    assert_prints(
        &bench,
        "match site.toml good good tiny-disk",
        5,
        "in 2 of these",
    );
    assert_prints(
        &bench,
        "match site.toml good good good tiny-disk",
        0,
        "1 data disk",
    );

    let slow_nic = "only 1000 Mbit/s whenever its bond uses eth0";
    assert_prints(&bench, "match site.toml good", 0, slow_nic);

    write_site(&bench, &site.replace("# wipe = \"blank\"", "wipe = 'all'"));
    assert_prints(&bench, "match site.toml used", 0, "an OSD, kept as it is");

    write_site(&bench, &(site.clone() + CEPH_NETWORK));
    let text = assert_prints(&bench, "match site.toml good", 0, "as an OSD");
    assert!(!text.contains("warning"), "{text}");
    for traffic in ["'ceph'", "'ceph-replication'"] {
        let network = CEPH_NETWORK.replace("'ceph'", traffic);
        for (nic, code, part) in [("eth0", 0, "1000 Mbit/s"), ("eth7", 5, "has no NIC in")] {
            write_site(&bench, &(site.clone() + &network.replace("eth1", nic)));
            assert_prints(&bench, "match site.toml good", code, part);
        }
    }

    write_site(&bench, &site.replace("cephfs = true", "osd_memory_gib = 6"));
    assert_prints(
        &bench,
        "match site.toml small",
        0,
        "about 10 GiB (6 for each OSD)",
    );
}
