use std::collections::BTreeMap;

use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::testing::{Tree, cluster};
use cias_site::NodeIdentity;
use cias_storage::recovery::bundle::BundleHeader;
use cias_storage::recovery::store::FoundBundle;
use cias_storage::testing::settings_with;

use super::choose::{BundleSource, choose_bundles, match_nodes};
use super::plan::require_no_guests;
use super::translate::{RecoveredFiles, translate};
use crate::common::request::{DiskSurvey, NodeSurvey};

/// A node with one bundle. Its disk has as many chunks as its file system's id says.
fn node(file_system: u8, recoveries: usize, term: u64, version: u64) -> NodeSurvey {
    let header = BundleHeader {
        cluster: format!("{file_system}-{recoveries}"),
        file_system: file_system.into(),
        recoveries,
        term,
        ..BundleHeader::default()
    };
    NodeSurvey {
        disks: vec![DiskSurvey {
            file_system: file_system.into(),
            chunks: file_system.into(),
            ..DiskSurvey::default()
        }],
        bundles: vec![FoundBundle {
            header,
            version,
            ..FoundBundle::default()
        }],
        ..NodeSurvey::default()
    }
}

#[test]
fn the_newest_metadata_of_the_lost_file_system_is_chosen() {
    let running = NodeSurvey {
        file_system: Some(99),
        ..node(99, 9, 9, 99)
    };
    for (other, why) in [
        (node(7, 1, 2, 49), "fewer changes"),
        (node(7, 1, 1, 99), "an earlier term"),
        (node(7, 0, 9, 99), "from before the last recovery"),
        (node(1, 9, 9, 99), "a nearly empty file system"),
        (running, "the new cluster's own"),
    ] {
        let surveys = [("best".into(), node(7, 1, 2, 50)), ("other".into(), other)].into();
        assert_eq!(
            choose_bundles(&surveys, None).unwrap().metadata.node,
            "best",
            "{why}"
        );
    }
}

#[test]
fn a_given_bundle_hides_no_newer_metadata_and_replaces_no_running_storage() {
    let older = node(7, 0, 1, 10);
    let given = Some(BundleSource {
        node: "given",
        bundle: &older.bundles[0],
    });
    let mut surveys = BTreeMap::from([("a".to_owned(), node(7, 0, 1, 50))]);
    let chosen = choose_bundles(&surveys, given).unwrap();
    assert_eq!((chosen.metadata.node, chosen.settings.node), ("a", "given"));

    surveys.get_mut("a").unwrap().file_system = Some(7);
    assert!(
        choose_bundles(&surveys, given)
            .unwrap_err()
            .contains("already runs")
    );
}

#[test]
fn an_old_bundle_with_a_high_term_does_not_hide_a_cluster_that_was_restored_by_hand() {
    let mut current = node(7, 0, 1, 900);
    current.bundles[0].header.cluster = "by hand".into();
    current.bundles[0].metadata_at = 1;
    let surveys = [("a".into(), node(7, 0, 5, 50)), ("b".into(), current)].into();
    assert!(
        choose_bundles(&surveys, None)
            .unwrap_err()
            .contains("on b is newer")
    );
}

#[test]
fn a_node_is_succeeded_by_its_disk_then_its_server_then_its_name() {
    let entry = |(name, machine): (&str, u8)| LedgerEntry {
        machine: MachineId([machine; 16]),
        state: LedgerState::Member,
        identity: NodeIdentity {
            address: [10, 0, 0, machine].into(),
            name: name.into(),
            fqdn: String::new(),
        },
        serial: None,
    };
    let old = [("a", 1), ("b", 2), ("c", 3), ("d", 4)].map(entry);
    let new = [("a", 2), ("b", 3), ("d", 9)].map(entry);
    let names = match_nodes(&old, &new, |new, old| (new, old) == ("b", "a"));
    assert_eq!(format!("{names:?}"), r#"{"a": "b", "b": "a", "d": "d"}"#);
}

#[test]
fn the_sites_files_get_the_new_names_and_the_old_membership_is_left_out() {
    let settings = settings_with(&[
        ("cluster.conf", ""),
        ("ha/rules.cfg", "nodes n1:2,n10:1\n"),
        ("nodes/gone/qemu-server/102.conf", "lock: rollback\n"),
        ("nodes/n1/host.fw", "rules"),
        ("nodes/n1/pve-ssl.key", ""),
        ("nodes/n1/qemu-server/100.conf", "gateway"),
        ("nodes/n1/qemu-server/101.conf", "lock: backup\nname: n1\n"),
        ("priv/authorized_keys", ""),
        ("priv/cias/gateway-machine/record.json", "{}"),
        ("priv/cias/gateway/key", "key"),
        (
            "priv/cias/health/acknowledged",
            "memory\nsmart:sda@gone\nsmart:sdb@n1\n",
        ),
        ("priv/cias/ledger/0", ""),
        ("priv/pve-root-ca.key", ""),
        ("priv/shadow.cfg", "hash"),
        (
            "storage.cfg",
            "dir: n1\n\tpath /n1\n\tpool n1\n\tnodes n1,n2\n",
        ),
        ("vzdump.cron", "vzdump --node n1 --storage n1\n"),
    ]);
    let names = [("n1".into(), "n2".into()), ("n2".into(), "n1".into())].into();
    let stack = cias_platform::cluster::of(&Tree::from_text("").root());

    assert_eq!(
        serde_json::to_value(translate(stack, &settings, &names, "n1")).unwrap(),
        serde_json::json!({
            "cluster": {
                "nodes/n2/host.fw": "rules",
                "priv/cias/gateway-machine/record.json": "{}",
                "priv/cias/gateway/key": "key",
                "priv/cias/health/acknowledged": "memory\nsmart:sdb@n2\n",
                "priv/shadow.cfg": "hash",
                "storage.cfg": "dir: n1\n\tpath /n1\n\tpool n1\n\tnodes n2,n1\n",
                "vzdump.cron": "vzdump --node n2 --storage n1\n",
            },
            "guests": {
                "nodes/n1/qemu-server/100.conf": "gateway",
                "nodes/n1/qemu-server/102.conf": "lock: rollback\n",
                "nodes/n2/qemu-server/101.conf": "name: n1\n",
            },
            "ha": { "ha/rules.cfg": "nodes n2:2,n10:1\n" },
        })
    );
}

#[test]
fn a_guest_that_was_being_restored_is_recovered_with_its_own_settings() {
    let settings = settings_with(&[
        ("nodes/n1/qemu-server/101.conf.dead", "name: web\n"),
        ("nodes/n2/qemu-server/101.conf", "meta: rtime=1,uid=a\n"),
        (
            "priv/cias/moves/101",
            r#"{"id":101,"from":"n1","to":"n2","way":{"restore":"x"},"outcome":null}"#,
        ),
    ]);
    let stack = cias_platform::cluster::of(&Tree::from_text("").root());

    let files = translate(stack, &settings, &[].into(), "n3");

    let wanted = ("nodes/n3/qemu-server/101.conf".into(), "name: web\n".into());
    assert_eq!(files.guests, [wanted].into());
}

#[test]
fn guests_on_each_local_storage_may_be_restored() {
    let mut files = RecoveredFiles::default();
    let storages = "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n\nlvmthin: local-lvm\n\tvgname pve\n\n\
                    zfspool: local-zfs\n\tpool rpool/data\n";
    files.cluster.insert("storage.cfg".into(), storages.into());
    for (file, text) in [
        ("qemu-server/101", "scsi0: a_mfs:101/a.raw"),
        ("qemu-server/102", "scsi0: local-lvm:vm-102-disk-0"),
        ("qemu-server/103", "scsi0: local-zfs:vm-103-disk-0"),
        ("lxc/104", "rootfs: local-zfs:subvol-104-disk-0"),
    ] {
        files
            .guests
            .insert(format!("nodes/a/{file}.conf"), text.into());
    }

    assert_eq!(files.guests_with_local_disks(), [102, 103, 104].into());
}

#[test]
fn the_sites_own_template_is_no_sign_of_work_until_it_is_changed() {
    let tree = Tree::from_text("/run/cias/\n");
    cluster::join(tree.path(), "a", 1, &[("a", 1)]);
    let root = tree.root();
    let put = |path: &str, text: &str| cluster::put(&root.path(&format!("/etc/pve/{path}")), text);
    put(
        ".vmlist",
        r#"{"ids": {"9000": {"node": "a", "type": "qemu"}}}"#,
    );
    put(
        "priv/cias/templates.json",
        r#"{"deb": {"vmid": 9000, "config": "template: 1\n", "chunks": []}}"#,
    );

    put("nodes/a/qemu-server/9000.conf", "template: 1\n");
    require_no_guests(&root, None).unwrap();

    put("nodes/a/qemu-server/9000.conf", "cores: 4\ntemplate: 1\n");
    let refusal = require_no_guests(&root, None).unwrap_err();
    assert!(refusal.to_string().contains("the guest 9000"));
}
