use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_host::testing::Tree;
use cias_platform::pmxcfs::{self, AUTHORIZED_KEYS};
use cias_site::testing::example;

use super::*;
use crate::migrations::undone_login_changes;
use crate::peers::{self, ClusterPeer, NodeSshKeys};
use crate::root_keys::ROOT_AUTHORIZED_KEYS;
use crate::site_file;

fn key(letter: u8) -> String {
    let blob = [b"\0\0\0\x0bssh-ed25519\0\0\0\x20", &[letter; 32][..]].concat();
    format!("ssh-ed25519 {}", STANDARD.encode(blob))
}

fn hash(letter: &str) -> String {
    format!("$6$salt${}", letter.repeat(86))
}

fn site_text(keys: &[String], password: &str) -> String {
    let old = cias_site::testing::example_site().site.root_password_hash;
    example()
        .replace(&old, &hash(password))
        .replace("[site]\n", &format!("[site]\nssh_keys = {keys:?}\n"))
}

fn put(root: &Sysroot, path: &str, text: &str) {
    files::write(&root.path(path), text, 0o600).unwrap();
}

/// A node that was installed with `keys` and the password "a".
fn node(keys: &[String]) -> Tree {
    let tree = Tree::from_text(&format!(
        "/etc/cias/\n/var/lib/cias/\n/etc/pve/local -> nodes/a\n/etc/pve/priv/\n\
         {ROOT_AUTHORIZED_KEYS} -> ../../etc/pve/priv/authorized_keys\n"
    ));
    let root = tree.root();
    put(&root, installed::SITE_FILE, &site_text(keys, "a"));
    put(&root, AUTHORIZED_KEYS, &keys.join("\n"));
    put_password(&root, &hash("a"));
    tree
}

fn put_password(root: &Sysroot, hash: &str) {
    put(root, SHADOW_FILE, &format!("root:{hash}:1::::::\n"));
}

fn password(root: &Sysroot) -> String {
    let text = root.read_text(SHADOW_FILE).unwrap();
    shadow::root_hash(&text).unwrap().to_owned()
}

fn take(root: &Sysroot, text: &str) {
    update_logins(root, text).unwrap();
    site_file::replace(root, text).unwrap();
}

#[test]
fn a_removed_key_is_revoked_with_any_options_and_all_other_lines_stay() {
    let [gone, kept, added, theirs] = [1, 2, 3, 4].map(key);
    let tree = node(&[format!("{gone} anna"), format!("{kept} bob")]);
    let root = tree.root();
    let others = format!("# ours\n{kept} bob\r\n{theirs} root@b\n");
    let all = format!("{gone} anna\n{others}from=\"*\" {gone} her laptop");
    put(&root, AUTHORIZED_KEYS, &all);

    take(
        &root,
        &site_text(&[format!("{kept} robert"), added.clone()], "a"),
    );
    let found = root.read_text(AUTHORIZED_KEYS).unwrap();
    assert_eq!(found, format!("{others}{added}\n"));
}

#[test]
fn a_nodes_key_stays_when_the_site_loses_it() {
    let tree = node(&[key(1), key(2)]);
    let root = tree.root();
    let peer = ClusterPeer {
        name: "b".to_owned(),
        address: [10, 0, 0, 2].into(),
        keys: Some(NodeSshKeys {
            root: key(2),
            host: Vec::new(),
        }),
        in_maintenance: false,
    };
    peers::save(&root, &[peer]).unwrap();

    take(&root, &site_text(&[], "a"));
    assert_eq!(root.read_text(AUTHORIZED_KEYS).unwrap(), key(2));
}

#[test]
fn a_removed_key_also_leaves_a_file_that_has_replaced_the_link() {
    let tree = node(&[key(1)]);
    let root = tree.root();
    std::fs::remove_file(root.path(ROOT_AUTHORIZED_KEYS)).unwrap();
    put(&root, ROOT_AUTHORIZED_KEYS, &key(1));

    take(&root, &site_text(&[], "a"));
    for file in [AUTHORIZED_KEYS, ROOT_AUTHORIZED_KEYS] {
        assert_eq!(root.read_text(file).unwrap(), "", "{file}");
    }
}

#[test]
fn no_key_counts_as_revoked_while_pmxcfs_is_down() {
    let tree = node(&[key(1)]);
    let root = tree.root();
    std::fs::remove_dir_all(root.path("/etc/pve")).unwrap();
    assert!(!pmxcfs::is_mounted(&root));
    assert!(update_logins(&root, &site_text(&[], "a")).is_err());
}

#[test]
fn a_password_changes_only_with_the_sites_hash_and_keeps_its_lock() {
    let tree = node(&[]);
    let root = tree.root();
    put_password(&root, "$6$by$hand");
    take(&root, &site_text(&[key(1)], "a"));
    undone_login_changes(&root).unwrap().apply(&root).unwrap();
    assert_eq!(password(&root), "$6$by$hand");

    take(&root, &site_text(&[], "b"));
    assert_eq!(password(&root), hash("b"));

    put_password(&root, &format!("!{}", hash("b")));
    take(&root, &site_text(&[], "c"));
    assert_eq!(password(&root), format!("!{}", hash("c")));
}

#[test]
fn the_password_of_a_file_that_the_last_release_took_is_set_once() {
    let tree = node(&[]);
    let root = tree.root();
    site_file::replace(&root, &site_text(&[], "b")).unwrap();

    undone_login_changes(&root).unwrap().apply(&root).unwrap();
    assert_eq!(password(&root), hash("b"));
    assert_eq!(undone_login_changes(&root).unwrap().describe(), [""; 0]);
}

#[test]
fn a_newcomer_takes_the_password_and_brings_only_keys_that_are_not_from_its_media() {
    let [of_media, by_hand, of_cluster, deleted] = [1, 2, 3, 4].map(key);
    let tree = node(std::slice::from_ref(&of_media));
    let root = tree.root();
    put(&root, AUTHORIZED_KEYS, &format!("{of_media}\n{by_hand}\n"));
    site_file::mark_newcomer(&root).unwrap();
    root_keys::back_up(&root).unwrap();

    put(&root, AUTHORIZED_KEYS, &of_cluster);
    crate::membership_steps::restore_own_keys(&root).unwrap();
    let wanted = format!("{of_cluster}\n{by_hand}\n");
    assert_eq!(root.read_text(AUTHORIZED_KEYS).unwrap(), wanted);

    take(&root, &site_text(&[of_cluster, deleted], "b"));
    assert_eq!(root.read_text(AUTHORIZED_KEYS).unwrap(), wanted);
    assert_eq!(password(&root), hash("b"));
}

#[test]
fn neither_the_key_in_use_nor_the_last_way_in_is_revoked() {
    // `ssh-keygen -l` prints this for the first key.
    let in_use = Some("SHA256:RXm/ruZ0eTzRXKwi1AQEDynB0VgHQ2ac9KPSFdf/YnA");
    let tree = node(&[key(1), key(2)]);
    let root = tree.root();
    let check = |keys: &[String], login_key| {
        let new = site_file::parse(&root, &site_text(keys, "a")).unwrap();
        let changes = LoginChanges::brought_by(&root, &new).unwrap();
        changes
            .require_way_in(&root, login_key)
            .map_err(|error| error.to_string())
    };

    assert_eq!(check(&[key(1)], in_use), Ok(()));
    assert!(
        check(&[key(2), key(3)], in_use)
            .unwrap_err()
            .contains("has logged in")
    );
    assert_eq!(check(&[], None), Ok(()));

    put_password(&root, &format!("!{}", hash("a")));
    assert!(check(&[], None).unwrap_err().contains("last key"));
    assert_eq!(check(&[key(2)], None), Ok(()));
    assert_eq!(check(&[key(3)], None), Ok(()));
}

fn update_logins(root: &Sysroot, text: &str) -> Result<()> {
    LoginChanges::brought_by(root, &site_file::parse(root, text)?)?.apply(root)
}
