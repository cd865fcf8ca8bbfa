//! The storage key on a node: what the steps write, and how the agent takes it through the rounds.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use cias_cluster::testing::add_to_ledger;
use cias_election::founder::ledger::LedgerState;
use cias_host::testing::cluster::{join, put};
use cias_platform::cluster::liveness::testing::freeze;
use cias_platform::packages::{DPKG_STATUS_FILE, PENDING_PACKAGE};
use cias_platform::pmxcfs::cias::{LEDGER_DIR, STORAGE_KEY_ROUND, node_status};
use cias_site::NodeIdentity;
use cias_site::testing::{example_site, example_with};

use super::super::detect::FAULTY_VERSION;
use super::super::dialect::{ALL_DIALECTS, V4};
use super::super::key_file::KeyFile;
use super::super::key_rounds::local::{KEY_FILE, is_key_file_current, suspend_proof};
use super::super::key_rounds::{self, KeyObstacle};
use super::testing::{FakeNode, fake_node, provision};
use super::*;

const ME: &str = "pve-rack-a-0-1";

fn install(world: &FakeNode, version: &str) {
    let status = crate::testing::dpkg_status(&V4, version);
    put(&world.tree.root().path(DPKG_STATUS_FILE), status);
}

fn add_member(world: &FakeNode, name: &str, number: u8) {
    let identity = NodeIdentity {
        name: name.to_owned(),
        fqdn: name.to_owned(),
        address: [10, 254, 1, number].into(),
    };
    add_to_ledger(&world.tree, identity, number, LedgerState::Member);
}

fn founder_with(version: &str) -> Arc<FakeNode> {
    let world = fake_node(&V4);
    install(&world, version);
    add_member(&world, ME, 1);
    provision(&world, true);
    world
}

fn founder() -> Arc<FakeNode> {
    founder_with("4.57.5-1+cias5")
}

fn take_part(root: &Sysroot, site: &Site) -> Result<()> {
    let node = Node::example(site.clone()).named(ME, [10, 254, 0, 1]);
    key_rounds::take_part(&node.on(root.clone()))
}

/// The file that the node's configuration names, after enough passes of its agent for all rounds.
fn key_file_after_rounds(root: &Sysroot, site: &Site) -> KeyFile {
    for _ in 0..5 {
        take_part(root, site).unwrap();
    }
    KeyFile::configured(root).unwrap().unwrap()
}

fn requires_key(file: &KeyFile) -> bool {
    file.send.is_some_and(|key| file.accept == [key]) && !file.admits_any_stock_peer
}

fn is_off(file: &KeyFile) -> bool {
    file.render() == "stock any\n"
}

/// The files in `/etc/mfs` that name the key file.
fn naming_files(root: &Sysroot) -> Vec<String> {
    let mut names = root.list_dir("/etc/mfs");
    names.retain(|name| {
        let text = root.read_text(&format!("/etc/mfs/{name}")).unwrap();
        text.contains(KEY_FILE)
    });
    names
}

#[test]
fn a_new_cluster_requires_a_random_key_from_the_start_if_its_moosefs_is_ours() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        let root = world.tree.root();
        let commands = provision(&world, true);
        if !dialect.is_durable {
            assert!(naming_files(&root).is_empty() && !root.exists(KEY_FILE));
            continue;
        }

        let file = KeyFile::configured(&root).unwrap().unwrap();
        assert!(requires_key(&file), "{file:?}");
        let names = ["chunkserver", "master", "metalogger", "mount"];
        assert_eq!(naming_files(&root), names.map(|it| format!("mfs{it}.cfg")));
        let mode = fs::metadata(root.path(KEY_FILE)).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o640);
        assert!(!commands.concat().contains(&file.accept[0].to_hex()));

        let other = KeyFile::configured(&founder().tree.root()).unwrap();
        assert_ne!(other.unwrap().send, file.send);
    }
}

#[test]
fn an_upgraded_cluster_requires_the_key_once_its_mount_is_replaced() {
    let world = founder_with(FAULTY_VERSION);
    let (root, site) = (world.tree.root(), example_site());
    take_part(&root, &site).unwrap();
    assert!(naming_files(&root).is_empty() && !root.exists(KEY_FILE));

    let guests_disk = root.path("/proc/4711/fd/4");
    fs::create_dir_all(guests_disk.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/mnt/mfs/a/images/101/disk.raw", &guests_disk).unwrap();
    install(&world, "4.57.5-1+cias10");
    provision(&world, true);
    let file = key_file_after_rounds(&root, &site);
    assert!(file.send.is_some() && file.admits_any_stock_peer);
    let awaited = key_rounds::obstacles(&root).unwrap();
    assert_eq!(awaited, [(ME.to_owned(), KeyObstacle::OldMount)]);

    fs::remove_file(guests_disk).unwrap();
    // The stand-in of the mount keeps its files in the directory below it.
    fs::remove_dir_all(root.path("/mnt/mfs")).unwrap();
    fs::create_dir(root.path("/mnt/mfs")).unwrap();
    provision(&world, true);
    assert!(requires_key(&key_file_after_rounds(&root, &site)));
}

#[test]
fn a_first_key_waits_for_an_upgrade_that_may_be_taken_back_and_for_every_old_mfsmount() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    let before = key_file_after_rounds(&root, &site);
    let suspension = suspend_proof(&root).unwrap();
    assert!(is_off(&key_file_after_rounds(&root, &site)));

    put(&root.path(PENDING_PACKAGE), "");
    let old_program = root.path("/proc/4711/exe");
    fs::create_dir_all(old_program.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("/usr/bin/mfsmount (deleted)", &old_program).unwrap();
    drop(suspension);
    assert_eq!(key_file_after_rounds(&root, &site).send, None);

    fs::remove_file(root.path(PENDING_PACKAGE)).unwrap();
    let file = key_file_after_rounds(&root, &site);
    assert!(file.send.is_some() && file.admits_any_stock_peer);

    fs::remove_file(old_program).unwrap();
    let after = key_file_after_rounds(&root, &site);
    assert!(requires_key(&after) && after.send != before.send);
}

#[test]
fn a_mount_that_release_0_5_0_has_made_since_does_not_count_as_keyed() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    let suspension = suspend_proof(&root).unwrap();
    assert!(is_off(&key_file_after_rounds(&root, &site)));

    let marker = fs::File::open(root.path("/run/cias/mount-is-hard")).unwrap();
    let later = SystemTime::now() + Duration::from_secs(1);
    marker.set_modified(later).unwrap();
    drop(suspension);
    let file = key_file_after_rounds(&root, &site);
    assert!(file.send.is_some() && file.admits_any_stock_peer);
}

#[test]
fn a_new_key_replaces_the_old_one_and_the_sites_clients_stay_exempt() {
    let world = founder();
    let root = world.tree.root();
    let site = example_with("[moosefs]\nclosed = true\nclients = [\"10.0.7.7\"]\n");
    let before = key_file_after_rounds(&root, &site);

    key_rounds::ask_for_new_key(&root).unwrap();
    let after = key_file_after_rounds(&root, &site);
    assert!(requires_key(&after) && after.send != before.send);
    assert!(after.render().ends_with("\nstock 10.0.7.7/32\n"));
}

/// The agent may begin a round between the step's writing and the check that follows it.
#[test]
fn the_step_is_done_while_the_agent_goes_through_the_rounds() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    let is_done = || is_key_file_current(&root, &site).unwrap();
    let first = root.read_text(KEY_FILE).unwrap();

    key_rounds::ask_for_new_key(&root).unwrap();
    for pass in 0..5 {
        take_part(&root, &site).unwrap();
        assert!(is_done(), "after pass {pass}");
    }

    fs::write(root.path(KEY_FILE), first).unwrap();
    assert!(!is_done(), "the other nodes refuse the first key");
}

#[test]
fn the_step_follows_a_round_that_a_dead_agent_has_not() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    key_rounds::ask_for_new_key(&root).unwrap();
    take_part(&root, &site).unwrap();

    let round = fs::File::open(root.path(STORAGE_KEY_ROUND)).unwrap();
    let begun = SystemTime::now() - Duration::from_mins(2);
    round.set_modified(begun).unwrap();
    provision(&world, true);

    assert_eq!(KeyFile::configured(&root).unwrap().unwrap().accept.len(), 2);
}

#[test]
fn the_proof_is_off_only_while_the_site_a_command_or_an_old_release_needs_that() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    let comes_back = || assert!(requires_key(&key_file_after_rounds(&root, &site)));

    let open_site = example_with("[moosefs]\nclosed = false\n");
    assert!(is_off(&key_file_after_rounds(&root, &open_site)));
    comes_back();

    let suspension = suspend_proof(&root).unwrap();
    assert!(is_off(&key_file_after_rounds(&root, &site)));
    drop(suspension);
    comes_back();

    add_member(&world, "old", 2);
    join(world.tree.path(), ME, 1, &[(ME, 1), ("old", 1)]);
    comes_back();
    let status = r#"{"version": "0.5.0", "role": "node", "at": 1}"#;
    put(&root.path(&node_status("old")), status);
    assert!(is_off(&key_file_after_rounds(&root, &site)));
    let awaited = key_rounds::obstacles(&root).unwrap();
    assert_eq!(awaited, [("old".to_owned(), KeyObstacle::OldPackages)]);
}

#[test]
fn a_newcomers_own_site_file_does_not_open_the_storage() {
    let world = founder();
    let root = world.tree.root();
    put(&root.path("/var/lib/cias/site-file-unconfirmed"), "");
    let open_site = example_with("[moosefs]\nclosed = false\n");
    assert!(requires_key(&key_file_after_rounds(&root, &open_site)));
}

#[test]
fn the_nodes_agree_on_a_key_again_once_a_damaged_round_is_removed() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    fs::remove_file(root.path(STORAGE_KEY_ROUND)).unwrap();
    assert!(requires_key(&key_file_after_rounds(&root, &site)));
    assert!(!key_rounds::is_proof_off(&root).unwrap());
}

#[test]
fn a_node_keeps_its_key_while_the_clusters_is_damaged_or_out_of_reach() {
    let world = founder();
    let (root, site) = (world.tree.root(), example_site());
    let before = key_file_after_rounds(&root, &site);
    let key = before.accept[0].to_hex();

    fs::write(root.path(KEY_FILE), "").unwrap();
    assert_eq!(key_file_after_rounds(&root, &site), before);

    for damaged in [String::new(), format!("send {key}"), key.clone()] {
        put(&root.path(STORAGE_KEY_ROUND), damaged);
        let error = take_part(&root, &site).unwrap_err();
        let message = format!("{error:#}");
        assert!(message.contains("is damaged") && !message.contains(&key));
        assert_eq!(provision(&world, true), [""; 0]);
    }

    // An empty database.
    fs::remove_file(root.path(STORAGE_KEY_ROUND)).unwrap();
    fs::remove_dir_all(root.path(LEDGER_DIR)).unwrap();
    assert_eq!(key_file_after_rounds(&root, &site), before);

    add_member(&world, ME, 1);
    freeze(&root);
    assert_eq!(provision(&world, true), [""; 0]);
    assert_eq!(key_file_after_rounds(&root, &site), before);
}
