//! Which configuration files get the chunkservers' authentication code.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cias_host::testing::cluster::put;
use cias_platform::pmxcfs::cias::MOOSEFS_CREATED;
use cias_site::testing::example_site;

use super::super::auth;
use super::super::config_file::ConfigFile;
use super::super::dialect::{ALL_DIALECTS, V4};
use super::testing::{FakeNode, context, fake_node, fake_runner, provision};
use super::*;

/// Whether the metadata server's and the chunkserver's file have the site's code.
fn has_code(world: &FakeNode) -> [bool; 2] {
    let code = auth::site_auth_code(&example_site()).unwrap();
    [ConfigFile::Master, ConfigFile::Chunkserver]
        .map(|file| auth::configured_code(&world.tree.root(), file).as_ref() == Some(&code))
}

/// A node that has joined a cluster whose file system an earlier release created.
fn node_of_an_existing_cluster() -> Arc<FakeNode> {
    let world = fake_node(&V4);
    put(&world.tree.root().path(MOOSEFS_CREATED), "by another");
    let mut state = world.state.lock().unwrap();
    state.has_remote_master = true;
    state.is_remote_restorable = true;
    drop(state);

    provision(&world, false);
    world
}

#[test]
fn a_new_cluster_authenticates_if_its_version_can() {
    for dialect in ALL_DIALECTS {
        let world = fake_node(dialect);
        provision(&world, true);

        // The second run finds a file system, and must keep the setting.
        assert_eq!(provision(&world, true), [""; 0]);
        assert_eq!(
            has_code(&world),
            [dialect.version != "1.6.27"; 2],
            "{dialect:?}"
        );
    }
}

#[test]
fn in_an_existing_cluster_only_the_chunkservers_get_the_code_until_it_is_turned_on() {
    let world = node_of_an_existing_cluster();
    assert_eq!(has_code(&world), [false, true]);

    for is_required in [true, false] {
        auth::set_required(&world.tree.root(), is_required).unwrap();
        assert_eq!(
            provision(&world, false),
            [""; 0],
            "the chunkserver stays connected"
        );
        assert_eq!(has_code(&world), [is_required, true]);
    }
}

#[test]
fn a_running_metadata_server_reloads_the_setting() {
    let world = fake_node(&V4);
    provision(&world, true);

    auth::set_required(&world.tree.root(), false).unwrap();

    assert_eq!(provision(&world, true), ["mfsmaster reload"]);
}

#[test]
fn a_node_keeps_its_setting_while_the_cluster_file_system_is_away() {
    for is_required in [true, false] {
        let world = node_of_an_existing_cluster();
        let root = world.tree.root();
        auth::set_required(&root, is_required).unwrap();
        provision(&world, false);

        fs::remove_dir_all(root.path("/etc/pve")).unwrap();

        assert_eq!(auth::is_required(&root), is_required);
    }
}

#[test]
fn the_code_survives_a_rotation_and_differs_between_sites() {
    let mut site = example_site();
    let before = auth::site_auth_code(&site).unwrap();

    let old_key = std::mem::replace(&mut site.secrets.key, "ab".repeat(32));
    assert_ne!(auth::site_auth_code(&site).unwrap(), before);

    site.secrets.disk_key = Some(old_key);
    assert_eq!(auth::site_auth_code(&site).unwrap(), before);
}

#[test]
fn the_code_is_in_no_plan_and_in_no_file_that_everybody_may_read() {
    let world = fake_node(&V4);
    let root = world.tree.root();
    let node = context(&world, MasterRole::Founder);
    let code = auth::site_auth_code(&node.site).unwrap();

    let plan = (files::WRITE_CONFIG.check)(&node, &V4, &fake_runner(&world).on(root.clone()))
        .unwrap()
        .todo;
    assert!(
        !plan.is_empty() && !plan.concat().contains(&code),
        "{plan:?}"
    );
    assert!(!provision(&world, true).concat().contains(&code));

    for file in [ConfigFile::Master, ConfigFile::Chunkserver] {
        let path = root.path(&file.path());
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(), 0o640);

        fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).unwrap();
        provision(&world, true);
        assert_eq!(mode(), 0o640, "a wider mode is repaired");
    }
}
