//! The product's parsers against recordings of the real programs of Proxmox VE 3.2
//! (ci/pve-standins/tests/transcripts/README.md).
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![expect(clippy::disallowed_methods, reason = "tests set their machines up")]

#[path = "../../ci/pve-standins/tests/transcripts/reader.rs"]
mod transcripts;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use cias_host::runner::{Command, Output, Runner};
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::conf;
use cias_platform::cluster::members::Members;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_platform::guests::list::GuestList;
use cias_platform::guests::{GuestKind, commands, local};
use cias_site::BackupConfig;
use cias_storage::backup::{archive_names, schedule};
use cias_storage::definitions::config as storage;
use transcripts::Record;

const CLUSTER: &str = "DLLL-CIAS";

fn record(file: &str, line: usize) -> Record {
    let found = transcripts::all()
        .into_iter()
        .find(|record| record.file == file && record.line == line);
    found.unwrap_or_else(|| panic!("no record begins at {file}.txt:{line}"))
}

/// Answers every command with the recorded output.
impl Runner for Record {
    fn output(&self, _: &Command) -> anyhow::Result<Output> {
        Ok(Output {
            code: self.code,
            stdout: self.stdout.clone(),
            stderr: self.stderr.clone(),
        })
    }
}

/// A node with a mounted /etc/pve, and these files.
fn node(files: &[(&str, &str)]) -> (tempfile::TempDir, Sysroot) {
    let directory = tempfile::tempdir().unwrap();
    let root = Sysroot::new(directory.path());
    fs::create_dir_all(root.path("/etc/pve/nodes/me/qemu-server")).unwrap();
    std::os::unix::fs::symlink("nodes/me", root.path("/etc/pve/local")).unwrap();
    for (path, text) in files {
        fs::create_dir_all(root.path(path).parent().unwrap()).unwrap();
        fs::write(root.path(path), text).unwrap();
    }
    (directory, root)
}

#[test]
fn every_recorded_members_file_is_understood() {
    // The record's line, whether it shows quorum, the nodes that are online, and those with an
    // address.
    let wanted = [
        (1, Some(true), 1, 1),
        (39, Some(true), 3, 3),
        (140, Some(true), 3, 3),
        (155, Some(true), 2, 3),
        (170, Some(false), 1, 1),
        (193, Some(true), 3, 3),
        (217, Some(true), 2, 3),
        (232, None, 0, 0),
        (244, Some(true), 2, 2),
        (274, None, 0, 0),
        (283, Some(true), 1, 1),
        (299, Some(true), 2, 2),
        (316, Some(true), 2, 1),
        (330, Some(true), 3, 3),
        (351, Some(false), 1, 3),
    ];

    let mut found = Vec::new();
    for record in transcripts::all()
        .iter()
        .filter(|record| record.command.starts_with("cat /etc/pve/.members"))
    {
        // Other commands' output may follow the file.
        let text = &record.stdout[..=record.stdout.rfind('}').unwrap()];
        let (_directory, root) = node(&[("/etc/pve/.members", text)]);
        let members = Members::read(&root).unwrap().unwrap();

        let quorum = members
            .cluster
            .is_some()
            .then(|| members.is_quorate_in(CLUSTER));
        assert_eq!(
            members.lacks_quorum_in(CLUSTER),
            quorum == Some(false),
            "line {}",
            record.line
        );
        let online = members
            .nodes
            .keys()
            .filter(|name| members.is_online(name))
            .count();
        let with_address = members
            .nodes
            .values()
            .filter(|node| node.ip.is_some())
            .count();
        found.push((record.line, quorum, online, with_address));
    }
    assert_eq!(found, wanted);
}

#[test]
fn the_list_of_guests_may_have_no_ids() {
    for (line, wanted) in [(14, &[][..]), (127, &[101, 102, 103])] {
        let (_directory, root) =
            node(&[("/etc/pve/.vmlist", &record("pmxcfs-files", line).stdout)]);
        let guests = GuestList::read(&root).unwrap().ids;
        assert_eq!(guests.keys().copied().collect::<Vec<_>>(), wanted);
        assert!(
            guests
                .values()
                .all(|owner| owner.node == "pve-rack-a-0-1" && owner.type_name == "qemu")
        );
    }
}

#[test]
fn nodes_that_share_a_line_of_cluster_conf_are_all_found() {
    let names = ["pve-rack-a-0-1", "pve-rack-a-1-1", "pve-rack-a-1-2"];
    for (line, wanted) in [(23, &names[..1]), (54, &names[..]), (258, &names[1..])] {
        let (_directory, root) = node(&[(
            "/etc/pve/cluster.conf",
            &record("pmxcfs-files", line).stdout,
        )]);
        assert_eq!(conf::configured_nodes(&root).unwrap(), wanted);
    }
}

#[test]
fn the_recorded_storages_need_no_change() {
    let (_directory, root) = node(&[(
        cias_site::installed::SITE_FILE,
        include_str!("support/site.toml"),
    )]);
    fs::set_permissions(
        root.path(cias_site::installed::SITE_FILE),
        fs::Permissions::from_mode(0o600),
    )
    .unwrap();
    let mut wanted = storage::wanted_storages(
        &cias_platform::storage::PVE3_STORAGES,
        &cias_site::installed::load(&root).unwrap(),
        true,
    );
    wanted.retain(|storage| storage.kind == "dir");
    assert_eq!(wanted.len(), 2);

    let found = cias_platform::storage::parse_storage_cfg(&record("pvesm", 1).stdout);
    let plan = storage::plan_storages(&found, &storage::AppliedStorages::default(), wanted);
    assert_eq!((plan.actions, plan.warnings), (vec![], vec![]));
}

#[test]
fn a_disabled_nas_is_distinguished_from_an_enabled_one() {
    for (line, is_disabled) in [(52, true), (68, false)] {
        let nas = cias_platform::storage::parse_storage_cfg(&record("pvesm", line).stdout)
            .remove("nas1")
            .unwrap();
        assert_eq!(
            (nas.kind.as_str(), nas.properties["server"].as_str()),
            ("nfs", "10.253.0.1")
        );
        assert_eq!(nas.properties.contains_key("disable"), is_disabled);
    }
}

#[test]
fn the_backup_schedule_matches_the_recorded_one() {
    let backup = BackupConfig {
        guests: "0 2 * * 7".to_owned(),
        gateway: "0 2 * * 1".to_owned(),
        ..BackupConfig::default()
    };
    let wanted = schedule::ScheduleSettings {
        backup: &backup,
        mail: "admin@example.com",
        gateway: schedule::GatewayPresence::Missing,
        storages: schedule::BackupStorages::SHARED,
        default_retention: schedule::DefaultRetention::default(),
    };
    let mut table = schedule::Crontab::parse(None);
    table.update(&[].into(), &wanted);
    assert_eq!(table.text(), record("vzdump", 1).stdout);
}

#[test]
fn running_guests_are_read_from_the_lists() {
    for (file, line, kind, wanted) in [
        ("qm", 1, GuestKind::Vm, &[][..]),
        ("qm", 5, GuestKind::Vm, &[101, 102, 103]),
        ("qm", 90, GuestKind::Vm, &[]),
        ("pvectl", 1, GuestKind::OpenVz, &[]),
        ("pvectl", 5, GuestKind::OpenVz, &[]),
        ("pvectl", 16, GuestKind::OpenVz, &[110]),
    ] {
        let (_directory, root) = node(&[]);
        let runner = record(file, line);
        let system = System::new(root, &runner);
        let wanted: BTreeSet<u32> = wanted.iter().copied().collect();
        assert_eq!(
            local::running_guests(&system, kind).unwrap(),
            wanted,
            "{file}.txt:{line}"
        );
    }
}

#[test]
fn the_disks_of_recorded_guests_are_located() {
    let storages = record("pvesm", 1).stdout;
    let path = "/etc/pve/nodes/me/qemu-server/100.conf";
    for (file, line, disks, files) in [
        // A CD drive, a commented-out drive and an unused disk are not among a guest's disks.
        (
            "qm",
            14,
            DiskSharing::Shared,
            &["/mnt/mfs/a/images/103/vm-103-disk-1.raw"][..],
        ),
        (
            "qmrestore",
            1,
            DiskSharing::Local,
            &["/var/lib/vz/images/107/vm-107-disk-1.raw"],
        ),
        (
            "qmrestore",
            13,
            DiskSharing::Mixed,
            &[
                "/var/lib/vz/images/108/vm-108-disk-1.raw",
                "/mnt/mfs/a/images/108/vm-108-disk-2.raw",
            ],
        ),
        (
            "qmrestore",
            41,
            DiskSharing::Local,
            &["/var/lib/vz/images/130/vm-130-disk-1.raw"],
        ),
        (
            "vma",
            1,
            DiskSharing::Local,
            &["/var/lib/vz/images/102/vm-102-disk-1.raw"],
        ),
    ] {
        let (_directory, root) = node(&[
            ("/etc/pve/storage.cfg", &storages),
            (path, &record(file, line).stdout),
        ]);
        let config = GuestConfig::read(&root, path).unwrap();
        assert_eq!(config.disk_paths, files, "{file}.txt:{line}");
        assert_eq!(
            (config.disk_sharing, config.starts_at_boot),
            (disks, true),
            "{file}.txt:{line}"
        );
        assert_eq!(
            local::local_guests(&root).unwrap()[0].is_on_moosefs,
            disks != DiskSharing::Local,
            "{file}.txt:{line}"
        );
    }
}

#[test]
fn an_archive_is_chosen_and_not_its_log() {
    let listing = record("vzdump", 92).stdout;
    let names: Vec<String> = listing.lines().take(6).map(str::to_owned).collect();
    let newest =
        archive_names::finished_archives(&names, cias_platform::guests::GuestKind::Vm, 107)
            .first()
            .copied();
    assert_eq!(newest, Some("vzdump-qemu-107-2026_12_26-07_16_54.vma.gz"));
}

#[test]
fn the_error_of_a_failed_task_has_the_reason_from_stdout() {
    for (file, line, reason) in [
        ("qm", 54, "VM uses local disks"),
        ("qm", 66, "can't migrate local cdrom 'local:iso/debian.iso'"),
        ("qm", 135, "can't migrate VM which uses local devices"),
        ("qm", 191, "VM is locked (backup)"),
        (
            "pvectl",
            29,
            "cant migrate running container without --online",
        ),
        ("qmrestore", 65, "unable to commit configuration file"),
        ("qmrestore", 103, "short vma extent"),
        ("vzdump", 72, "unable to find VM '100'"),
    ] {
        let command = match file {
            "qm" => commands::migrate(GuestKind::Vm, 100, "b"),
            "pvectl" => commands::migrate(GuestKind::OpenVz, 100, "b"),
            "qmrestore" => commands::restore_vm(
                "a.vma",
                100,
                commands::RestoreOptions {
                    storage: None,
                    new_macs: false,
                },
            ),
            _ => commands::back_up(100, "local"),
        };
        let error = record(file, line).run(&command).unwrap_err().to_string();
        assert!(error.contains(reason), "{file}.txt:{line}: {error}");
    }
}
