//! `init --from`, with answer files in the shapes of public ones.

use std::fs;
use std::path::Path;
use std::process::Command;

use cias_site::{DiskFilter, Site};

use super::{HASH, builder, text};
use crate::match_facts::{GB, disk, facts};

const PASSWORD: &str = "example-only";

fn answer_file(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/answers");
    fs::read_to_string(directory.join(name).with_extension("toml")).unwrap()
}

/// The site, and the keys that are listed as not taken over.
fn import(answer: &str, options: &str) -> (Site, Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("answer.toml"), answer).unwrap();
    let line = format!("init --from answer.toml --accept-eula --json {options}");
    let output = builder(dir.path(), &line.split_whitespace().collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");

    let loaded = cias_site::load(&dir.path().join("site.toml")).unwrap();
    assert!(!format!("{output:?}{}", loaded.text).contains(PASSWORD));

    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut keys = Vec::new();
    for note in report["not_imported"].as_array().unwrap() {
        let key = note["key"].as_str().unwrap();
        assert!(text(&output.stderr).contains(&format!("note: {key}: ")));
        keys.push(key.to_owned());
    }
    (loaded.site, keys)
}

#[test]
fn each_answer_file_imports_and_what_is_left_out_is_listed() {
    for (name, first_node, left_out) in [
        ("dhcp-minimal", "pve1.example.net", "global.fqdn network"),
        (
            "colocated-raid",
            "pve01.example.org",
            "network.gateway network.cidr network disk-setup.filter first-boot.source first-boot.url first-boot.ordering",
        ),
        (
            "power-off",
            "box1.office.example",
            "global.fqdn network.cidr",
        ),
        (
            "zfs-one-disk",
            "pve02.example.com",
            "network first-boot.source",
        ),
        ("zfs-mirror", "pve01.lan", "network"),
        (
            "webhook",
            "oak1.example.com",
            "global.fqdn network.cidr network.filter.ID_NET_NAME_MAC post-installation-webhook.url",
        ),
    ] {
        let (site, notes) = import(&answer_file(name), "");
        assert_eq!(site.founder_identity(None).fqdn, first_node);
        assert_eq!(notes.join(" "), left_out, "{name}");
        assert_eq!(site.install.disk.pick, None, "{name}");
    }
}

#[test]
fn the_values_reach_the_site() {
    let (site, _) = import(&answer_file("power-off"), "");
    // Perl calls the C library's `crypt`, as a login does.
    let hash = &site.site.root_password_hash;
    let login = Command::new("perl")
        .args(["-e", "print crypt(shift, shift)", PASSWORD, hash])
        .output();
    assert_eq!(String::from_utf8(login.unwrap().stdout).unwrap(), *hash);
    assert_eq!(
        [site.site.country, site.site.keyboard, site.site.timezone],
        ["fr", "fr", "Europe/Paris"]
    );
    assert_eq!(site.network.lan.to_string(), "192.168.7.0/24");
    assert_eq!(site.network.ports.only[0].to_string(), "enp1s0");
    assert_eq!(site.install.disk.path.unwrap(), "/dev/nvme0n1");
    assert!(site.install.power_off);

    let (site, _) = import(&answer_file("colocated-raid").replace("= 64", "= 64.0"), "");
    assert!(site.site.root_password_hash.starts_with("$y$"));
    assert!(site.site.ssh_keys[0].starts_with("ssh-ed25519 "));
    assert_eq!(site.network.dns[0].to_string(), "192.0.2.53");
    assert_eq!(site.install.size_gib("maxroot"), Some(64));
    assert!(site.install.disk.model.is_some() && site.install.disk.wwn.is_some());

    let (site, _) = import(&answer_file("zfs-one-disk"), "");
    assert_eq!(site.install.size_gib("hdsize"), Some(200));
    assert_eq!(site.install.filesystem.name(), "zfs");
    assert_eq!(site.install.disk.model.unwrap(), "EXAMPLE?SSD*");
}

#[test]
fn options_win_over_the_file() {
    let options = format!(
        "--password-hash {HASH} --domain lan --names n0 --gateway 192.0.2.1/24 --system-disk largest --repository no-subscription"
    );
    let (site, _) = import(&answer_file("power-off"), &options);

    assert_eq!(site.founder_identity(None).fqdn, "n0.lan");
    assert_eq!(site.site.root_password_hash, HASH);
    assert_eq!(site.network.dns[0].to_string(), "192.0.2.1");
    assert_eq!(site.install.disk.path, None);
    assert_eq!(site.proxmox.repository.unwrap(), "no-subscription");
}

#[test]
fn a_disk_rule_that_cannot_be_imported_never_becomes_a_guess() {
    for rule in [
        "disk-list = ['sda', 'sdb']",
        "disk-list = 'sda'",
        "filter.ID_SERIAL = '[AB]*'",
        "filter.ID_PATH = 'pci-*'",
        "filter.DEVNAME = 'largest'",
    ] {
        let answer = answer_file("dhcp-minimal").replace("disk_list = [\"sda\"]", rule);
        let (site, notes) = import(&answer, "");
        assert_eq!(site.install.disk, DiskFilter::default(), "{rule}");
        assert!(notes.contains(&"disk-setup".to_owned()), "{notes:?}");
    }
}

#[test]
fn a_filter_for_id_serial_chooses_the_disks_that_proxmoxs_installer_would() {
    let mirror = answer_file("zfs-mirror");
    let list = "disk-list = [\"sda\", \"sdb\"]";
    let dir = tempfile::tempdir().unwrap();
    let answer = mirror.replace(list, "filter.ID_SERIAL = '*_BOOT_*'");
    fs::write(dir.path().join("answer.toml"), answer).unwrap();
    builder(
        dir.path(),
        &["init", "--from", "answer.toml", "--accept-eula"],
    );
    let plan = text(&builder(dir.path(), &["check", "site.toml"]).stdout);
    assert!(plan.contains("two disks: ID_SERIAL *_BOOT_*\n"), "{plan}");

    let mut disks = ["sda", "sdb", "sdc", "sdd"].map(|name| disk(name, 960 * GB));
    for (disk, id) in disks[1..]
        .iter_mut()
        .zip(["ACME_DATA_1", "ACME_BOOT_2", "ACME_BOOT_3"])
    {
        disk["id_serial"] = id.into();
    }
    fs::write(dir.path().join("facts"), facts(&disks).to_string()).unwrap();
    let forecast = text(&builder(dir.path(), &["match", "site.toml", "facts"]).stdout);
    let erased = forecast
        .split("ALL DATA ON ")
        .skip(1)
        .map(|rest| &rest[..8]);
    assert_eq!(
        erased.collect::<Vec<_>>(),
        ["/dev/sdc", "/dev/sdd"],
        "{forecast}"
    );
}

#[test]
fn a_file_in_the_wrong_place_is_recognised_and_its_password_is_not_shown() {
    let good = answer_file("dhcp-minimal");
    let broken = good.replace("only\"", "only");
    let huge_name = format!("{good}[{}]\na = 1\n", "x".repeat(100_000));
    for (content, line, code, wanted) in [
        (&*good, "check a.toml", 3, "1 finding(s)"),
        (&good, "check a.toml", 3, "init --from a.toml"),
        (
            &good,
            "init --from a.toml --out ./a.toml --force",
            5,
            "is the answer file",
        ),
        (&broken, "init --from a.toml", 3, "a.toml:9: "),
        (
            &huge_name,
            "init --from a.toml",
            3,
            "name exceeds 512 bytes",
        ),
        ("schema = 1", "init --from a.toml", 3, "lacks [global]"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.toml"), content).unwrap();
        let output = builder(dir.path(), &line.split(' ').collect::<Vec<_>>());

        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{errors}");
        assert!(
            errors.contains(wanted) && !errors.contains(PASSWORD),
            "{errors}"
        );
        assert!(!dir.path().join("site.toml").exists());
    }
}

#[test]
fn a_mirror_is_imported_with_its_options_and_other_layouts_are_not() {
    let mirror = answer_file("zfs-mirror");
    let install = import(&mirror, "").0.install;
    assert!(install.filesystem.is_mirror());
    assert_eq!(install.disk.paths(), ["/dev/sda", "/dev/sdb"]);
    assert_eq!(
        serde_json::json!(install.zfs),
        serde_json::json!({"ashift": 12, "compress": "lz4", "checksum": "on", "copies": 2, "arc_max_mib": 2048})
    );

    for (answer, options, left_out) in [
        (mirror.replace("RAID1", "raidz-1"), "", "filesystem"),
        (mirror.replace("zfs", "btrfs"), "", "filesystem"),
        (mirror.replace("RAID1", "raid0"), "", "disk-list"),
        (mirror.replace("\"sdb\"", "'sdb', 'sdc'"), "", "disk-list"),
        (mirror.clone(), "--filesystem ext4", "zfs.ashift"),
    ] {
        let (site, notes) = import(&answer, options);
        assert!(
            notes.contains(&format!("disk-setup.{left_out}")),
            "{notes:?}"
        );
        assert_eq!(site.install.disk, DiskFilter::default(), "{answer}");
    }
}
