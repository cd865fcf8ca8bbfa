//! Which release of Proxmox VE the commands take a site for, and its defaults.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{builder, init_with, text};
use crate::common::pve9;
use crate::match_facts::{GB, disk, facts};

const ASSUMPTION: &str = "note: assuming Proxmox VE 3.2";

/// The JSON and the standard error of a command that must succeed.
fn report(dir: &Path, line: &str) -> (Value, String) {
    let args: Vec<&str> = line.split(' ').chain(["--json"]).collect();
    let output = builder(dir, &args);
    assert!(output.status.success(), "{output:?}");
    (
        serde_json::from_slice(&output.stdout).unwrap(),
        text(&output.stderr),
    )
}

/// A directory with `9.iso`.
fn directory_with_iso() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::rename(pve9::iso(dir.path()), dir.path().join("9.iso")).unwrap();
    dir
}

#[test]
fn check_and_match_follow_the_recorded_release_and_only_check_assumes_one() {
    let directory = directory_with_iso();
    let dir = directory.path();
    let server = facts(&[disk("nvme0n1", 500 * GB), disk("sda", 2000 * GB)]);
    fs::write(dir.join("facts.json"), server.to_string()).unwrap();

    for (options, platform, erased) in [
        (
            "--iso 9.iso --repository test --timezone Europe/Kyiv",
            "Proxmox VE 9",
            "/dev/nvme0n1",
        ),
        ("--proxmox-version 9", "Proxmox VE 9", "/dev/nvme0n1"),
        (
            "--iso 9.iso --system-disk /dev/sd*",
            "Proxmox VE 9",
            "/dev/sda",
        ),
        ("--proxmox-version 3.2", "Proxmox VE 3.2", "/dev/sda"),
    ] {
        let init = init_with(dir, &format!("--force {options}"));
        assert!(init.status.success(), "{init:?}");
        assert!(!text(&init.stderr).contains(ASSUMPTION));

        let forecast = report(dir, "match site.toml facts.json");
        assert_eq!(forecast.0["machines"][0]["system"]["path"], erased);
        for (json, errors) in [forecast, report(dir, "check site.toml")] {
            assert_eq!(json["platform"], platform, "{options}");
            assert_eq!(json["platform_assumed"], false, "{options}");
            assert!(!errors.contains(ASSUMPTION), "{errors}");
        }
    }

    assert!(text(&init_with(dir, "--force").stderr).contains(ASSUMPTION));
    for args in [
        &["check", "site.toml"][..],
        &["match", "site.toml", "facts.json"],
    ] {
        let refusal = builder(dir, args);
        assert_eq!(refusal.status.code(), Some(3));
        assert!(text(&refusal.stderr).contains("give --iso, or set proxmox.version"));
    }
    let (forecast, _) = report(dir, "match --iso 9.iso site.toml facts.json");
    assert_eq!(forecast["machines"][0]["system"]["path"], "/dev/nvme0n1");
}

#[test]
fn an_iso_changes_nothing_for_its_own_release_and_refuses_the_other() {
    let directory = directory_with_iso();
    let dir = directory.path();
    init_with(dir, "--iso 9.iso");
    let (without, _) = report(dir, "check site.toml");
    let (mut with, _) = report(dir, "check --iso 9.iso site.toml");
    // Only the ISO can show that this stand-in lacks Python.
    with["shipped"]
        .as_array_mut()
        .unwrap()
        .retain(|name| name != "python3");
    assert_eq!(without, with);

    init_with(dir, "--force --proxmox-version 3.2");
    let output = builder(dir, &["check", "--iso", "9.iso", "site.toml"]);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output.stderr).contains("made for Proxmox VE 3.2, but is used with 9"));
}

#[test]
fn init_differs_from_the_parser_only_in_what_is_no_matter_of_safety() {
    let load = |dir: &Path| cias_site::load(&dir.join("site.toml")).unwrap().site;
    for version in ["", "3.2", "9"] {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        let mut minimal = cias_site::testing::example()
            + "[network]\nlan = '192.168.1.0/24'\ngateway = '192.168.1.1'\nvip = '192.168.1.10'\n\
               [nodes]\naddresses = '192.168.1.11..192.168.1.19'\n";
        let mut options =
            "--gateway 192.168.1.1/24 --addresses 192.168.1.11..192.168.1.19".to_owned();
        if !version.is_empty() {
            minimal = format!("{minimal}[proxmox]\nversion = '{version}'\n");
            options = format!("{options} --proxmox-version {version}");
        }
        init_with(dir, &options);

        let minimal = cias_site::from_text(&minimal).unwrap();
        let changes = cias_site::changes::between(&minimal, &load(dir)).unwrap();
        let mut keys: Vec<String> = changes.into_iter().map(|change| change.name).collect();
        keys.retain(|key| !key.starts_with("site.") && key != "network.vrid");
        // Without a rule for the system disk, a server with two disks stops and erases nothing.
        assert_eq!(keys, ["install.disk"], "{version}");

        assert!(minimal.moosefs.is_closed() && minimal.power.ups_only);
        assert!(minimal.disks.first_setup_only && minimal.role.wait_for_lan);
        assert_eq!(minimal.local_restore_delay(), None);
        assert_eq!(minimal.watch.minutes > 0, version == "3.2");
        assert_eq!(minimal.install.filesystem.name(), "ext4");
    }
}

#[test]
fn init_limits_the_backups_on_a_nas() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    for (options, wanted) in [
        ("--force", None),
        ("--force --backup-storage nfs=10.0.0.5:/a", Some(4)),
        ("--force --shared-storage nfs=10.0.0.5:/a", Some(4)),
    ] {
        init_with(dir, options);
        let site = cias_site::load(&dir.join("site.toml")).unwrap().site;
        assert_eq!(site.backup.kept_count(), wanted, "{options}");
    }
}

#[test]
fn match_warns_if_hard_disks_and_ssds_would_share_the_pool() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    init_with(dir, "--proxmox-version 3.2");
    for (name, is_rotational) in [("hdd", true), ("ssd", false)] {
        let mut server = facts(&[disk("sda", 500 * GB), disk("sdb", 2000 * GB)]);
        server["disks"][1]["rotational"] = json!(is_rotational);
        fs::write(dir.join(name), server.to_string()).unwrap();
    }

    for (servers, warns) in [("hdd", false), ("ssd", false), ("hdd ssd", true)] {
        let (_, errors) = report(dir, &format!("match site.toml {servers}"));
        assert_eq!(errors.contains("would form one pool"), warns, "{errors}");
    }
}

#[test]
fn match_warns_of_a_server_that_gets_no_zfs_pool() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    init_with(dir, "--shared-storage zfs-mirror");
    for (second_size, warns) in [(2000, false), (3000, true)] {
        let disks = [("sda", 500), ("sdb", 2000), ("sdc", second_size)];
        let server = facts(&disks.map(|(name, size)| disk(name, size * GB)));
        fs::write(dir.join("facts"), server.to_string()).unwrap();

        let (forecast, errors) = report(dir, "match site.toml facts");
        assert_eq!(errors.contains("no disk would go"), warns, "{errors}");
        let disk = &forecast["machines"][0]["data"][0];
        assert_eq!(disk["formatted"], !warns, "{forecast}");
    }
}
