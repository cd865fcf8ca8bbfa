use std::time::Duration;

use cias_host::outcome::ErrorClass;
use cias_host::testing::Tree;
use cias_host::testing::cluster::put;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_platform::pmxcfs::cias::MOOSEFS_CREATED;
use cias_site::testing::example_site;
use cias_state::node::Node;

use super::bundle::{Bundle, BundleWriter};
use super::settings::{RecoveryRecord, SealedSettings, SiteSettings, cluster_id, key_id};
use super::status::CopyStatus;
use super::{chunks, copier, hold, store};
use crate::moosefs::data_disks::{DataDisk, DiskAccess};
use crate::moosefs::history::data_path;
use crate::moosefs::metadata::RUNNING_FILE;
use crate::testing::{metadata_file, node_with_files, settings_with};

const DISK: &str = "/data/disk1";
const CHUNK: &str = "chunk_0000000000000007_00000002.mfs";

fn log(numbers: std::ops::Range<u64>) -> Vec<u8> {
    numbers
        .flat_map(|number| format!("{number}: 9|ACCESS(1)\n").into_bytes())
        .collect()
}

fn bundle_path() -> String {
    format!("{DISK}/cias-recovery/{}/bundle", cluster_id("old"))
}

/// A Master with metadata of version 5 and two later changes, and its bundle.
fn master_with_bundle() -> (Tree, BundleWriter) {
    let tree = node_with_files(&[
        (RUNNING_FILE, &metadata_file(5)),
        ("changelog.0.mfs", &log(3..7)),
    ]);
    let path = tree.root().path(&bundle_path());
    put(&path, "");
    let node = Node::example(example_site()).named("a", [10, 254, 0, 1]);
    let writer = BundleWriter::create(&node.on(tree.root()), &settings_with(&[]), &path);
    (tree, writer.unwrap())
}

#[test]
fn a_bundle_follows_the_log_across_a_rotation_and_ignores_what_the_server_has_lost() {
    let (tree, mut writer) = master_with_bundle();
    let root = tree.root();
    put(&data_path(&root, "changelog_ml.0.mfs"), log(3..999));
    put(&data_path(&root, "changelog.1.mfs"), log(3..300));

    for end in [400, 401, 500] {
        let half_written = [log(300..end), format!("{end}: 9|ACC").into_bytes()];
        put(&data_path(&root, "changelog.0.mfs"), half_written.concat());
        assert!(writer.add_changes(&root).unwrap());

        let bytes = store::read_bytes(&root, &bundle_path()).unwrap();
        let bundle = Bundle::parse(&bytes).unwrap();
        assert_eq!(bundle.metadata, metadata_file(5));
        assert_eq!(bundle.log, log(5..end));
        assert_eq!(writer.next_version, end);
    }
}

#[test]
fn a_bundle_takes_a_long_log_and_is_renewed_once_there_is_newer_metadata() {
    let (tree, mut writer) = master_with_bundle();
    let root = tree.root();
    let padding = "x".repeat(100_000);
    let line = |number| format!("{number}: 9|SETXATTR({padding})\n").into_bytes();
    let long: Vec<_> = (7..177).map(line).collect();
    let long = long.concat();
    put(&data_path(&root, "changelog.0.mfs"), &long);

    assert!(writer.add_changes(&root).unwrap());
    let bytes = store::read_bytes(&root, &bundle_path()).unwrap();
    assert!(Bundle::parse(&bytes).unwrap().log == [log(5..7), long].concat());
    assert!(!writer.has_long_log(&root));

    put(&data_path(&root, RUNNING_FILE), metadata_file(177));
    assert!(writer.has_long_log(&root));
}

#[test]
fn another_history_or_a_gap_needs_a_new_bundle() {
    for (name, bytes, changes) in [
        ("history.json", br#"{"reign":2,"after":[]}"#.to_vec(), 7..9),
        (RUNNING_FILE, metadata_file(20), 20..22),
    ] {
        let (tree, mut writer) = master_with_bundle();
        let root = tree.root();
        put(&data_path(&root, name), bytes);
        put(&data_path(&root, "changelog.0.mfs"), log(changes));
        assert!(!writer.add_changes(&root).unwrap(), "{name}");
        assert_eq!(writer.next_version, 7);
    }
}

#[test]
fn a_damaged_bundle_is_reported_and_the_previous_one_is_offered() {
    let (tree, _) = master_with_bundle();
    let root = tree.root();
    let whole = store::read_bytes(&root, &bundle_path()).unwrap();
    put(&root.path(&(bundle_path() + ".previous")), &whole);
    assert_eq!(store::find(&root, DISK).unwrap().len(), 1);

    for at in (0..whole.len() - log(5..7).len()).step_by(7) {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &whole[..at]] {
            put(&root.path(&bundle_path()), damaged);
            let found = store::find(&root, DISK).unwrap();
            assert!(matches!(found[..], [Err(_), Ok(_)]), "byte {at}");
        }
    }
}

#[test]
fn media_from_before_a_rotation_open_the_guests_but_no_secret() {
    let mut site = example_site();
    let first_key = std::mem::replace(&mut site.secrets.key, "6b".repeat(32));
    site.secrets.disk_key = Some(first_key.clone());
    let mut settings = settings_with(&[
        ("nodes/a/qemu-server/101.conf", "a guest"),
        ("nodes/a/pve-ssl.key", "top secret"),
        ("priv/shadow.cfg", "top secret"),
        ("ceph/ceph.client.crash.keyring", "top secret"),
        ("priv/cias/gateway/key", "top secret"),
        ("priv/cias/gateway-machine/host_key", "top secret"),
        ("user.cfg", "top secret"),
    ]);
    settings
        .node_files
        .insert("site.toml".into(), "top secret".into());
    let sealed = SealedSettings::new(&site, &settings).unwrap();

    for (keys, guests, secrets) in [
        (vec![first_key.clone(), site.secrets.key], 1, 7),
        (vec![first_key], 1, 0),
        (vec!["7c".repeat(32)], 0, 0),
    ] {
        let seen = serde_json::to_string(&(&sealed, sealed.open(&keys).unwrap())).unwrap();
        assert_eq!(seen.matches("a guest").count(), guests);
        assert_eq!(seen.matches("top secret").count(), secrets);
    }
}

#[test]
fn a_site_that_was_recovered_from_revoked_media_stores_no_secret_until_it_rotates() {
    let mut site = example_site();
    let record = RecoveryRecord {
        revoked_key_id: key_id(&site).ok(),
        ..RecoveryRecord::default()
    };
    let settings = settings_with(&[(
        "priv/cias/recovered.json",
        &serde_json::to_string(&record).unwrap(),
    )]);

    for (key, has_secrets) in [(site.secrets.key.clone(), false), ("6b".repeat(32), true)] {
        site.secrets.key.clone_from(&key);
        let opened = SealedSettings::new(&site, &settings).unwrap().open(&[key]);
        assert_eq!(opened.unwrap().unwrap().has_secrets, has_secrets);
    }
}

#[test]
fn a_copy_of_etc_pve_from_before_the_file_system_gives_the_cluster_no_second_id() {
    let tree = Tree::from_text("/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n/var/lib/cias/\n");
    let root = tree.root();
    put(&root.path("/etc/pve/priv/cias/ledger/a"), "{}");
    put(&root.path("/etc/pve/pve-root-ca.pem"), "CA");
    PmxcfsSnapshot::take(&root).unwrap().save(&root).unwrap();
    let id = || SiteSettings::read(&root).unwrap().cluster_id().unwrap();
    assert_eq!(id(), cluster_id("CA"));

    put(&root.path(MOOSEFS_CREATED), "new\n");
    assert_eq!(id(), cluster_id("new"));
}

#[test]
fn no_directory_is_named_after_the_ca_until_etc_pve_shows_that_there_is_no_creation_record() {
    const MOUNTED: &str = "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n";

    let mut settings = settings_with(&[("pve-root-ca.pem", "CA")]);
    settings
        .etc_pve
        .0
        .retain(|path, _| path == "pve-root-ca.pem");
    for (entries, is_accepted) in [
        (String::new(), false),
        (format!("{MOUNTED}{MOOSEFS_CREATED}/\n"), false),
        (format!("{MOUNTED}{MOOSEFS_CREATED} = new\n"), false),
        (MOUNTED.to_owned(), true),
        (
            format!("{DISK}/cias-recovery/{}/\n", cluster_id("CA")),
            true,
        ),
    ] {
        let tree = Tree::from_text(&format!(
            "/proc/mounts = /dev/sdb1 {DISK} ext4 rw 0 0\n{DISK}/cias-recovery/\n{entries}"
        ));
        let root = tree.root();

        // This node has no site file, so a write that gets its directory fails afterwards.
        let error = store::write(&root, DISK, &settings).map(drop).unwrap_err();

        let is_refused = error.to_string().contains("the cluster's id");
        assert_eq!(is_refused, !is_accepted, "{entries}: {error:#}");
        let clusters = store::clusters_on(&root, DISK).unwrap();
        assert_eq!(clusters.len(), usize::from(is_accepted), "{entries}");
    }
}

#[test]
fn a_reinstalled_server_waits_unless_its_disk_belongs_to_its_cluster() {
    let tree = Tree::from_text(&format!(
        "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n{} = x\n{DISK}/0A/{CHUNK} = data\n",
        bundle_path()
    ));
    let root = tree.root();
    let disks = [DataDisk {
        mount_point: DISK.into(),
        size: 0,
        access: DiskAccess::ReadWrite,
    }];
    let check = || hold::check(&root, &example_site(), &disks, || false);
    let late_disks = || hold::late_disks(&root, &disks).unwrap();

    for record in ["", "new\n"] {
        put(&root.path(MOOSEFS_CREATED), record);
        let error = check().unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
        assert!(
            error.to_string().contains("`cias recover` on 10.254.0.1"),
            "{error}"
        );
    }
    put(&root.path(MOOSEFS_CREATED), "old\n");
    check().unwrap();
    assert_eq!(late_disks(), [""; 0]);

    // A server that runs without a record was restored by hand.
    for (record, may_start) in [("", true), ("new", false)] {
        put(&root.path(MOOSEFS_CREATED), record);
        assert_eq!(
            hold::check(&root, &example_site(), &disks, || true).is_ok(),
            may_start
        );
    }

    // The server comes after the recovery.
    put(&root.path(MOOSEFS_CREATED), "recovered\n");
    let record = RecoveryRecord {
        ancestors: [cluster_id("old")].into(),
        ..RecoveryRecord::default()
    };
    record.write(&root).unwrap();
    check().unwrap();
    assert_eq!(late_disks(), [DISK]);

    // Only the disk comes late.
    put(&data_path(&root, RUNNING_FILE), metadata_file(5));
    put(&root.path(hold::KEEPS_CHUNKS_MARKER), "");
    assert_eq!(late_disks(), [DISK]);
    chunks::keep(&root, DISK).unwrap();
    assert_eq!(late_disks(), [""; 0]);
    assert!(root.exists(&format!("{}/{CHUNK}", chunks::kept_dir(DISK))));
}

#[test]
fn only_a_usable_nas_for_backups_gets_bundles() {
    let storages = "nfs: a\n\tpath /mnt/pve/a\n\tcontent iso,backup\n\n\
                    nfs: b\n\tpath /mnt/pve/b\n\tcontent iso\n\n\
                    nfs: c\n\tpath /mnt/pve/c\n\tcontent backup\n\tdisable\n\n\
                    dir: d\n\tpath /mnt/mfs/backup\n\tcontent backup\n";
    assert_eq!(copier::nas_mount_points(storages, "me"), ["/mnt/pve/a"]);
}

#[test]
fn a_copy_that_fails_or_hangs_is_reported_after_five_minutes() {
    for (error, cause) in [(None, "hangs"), (Some("No space left"), "No space left")] {
        let status = CopyStatus {
            error: error.map(str::to_owned),
            ..CopyStatus::default()
        };
        assert_eq!(status.problem(DISK, Duration::from_mins(4)), None);
        assert!(
            status
                .problem(DISK, Duration::from_mins(6))
                .unwrap()
                .contains(cause)
        );
    }
}
