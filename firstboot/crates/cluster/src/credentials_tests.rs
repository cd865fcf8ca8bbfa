//! The repair of what an interrupted `pvecm` has left out, on a simulated node.

use cias_host::outcome::ErrorClass;
use cias_platform::cluster::credentials::find_missing;
use cias_platform::pmxcfs::{BACKUP_SCHEDULE, BACKUP_SCHEDULE_LINK, KNOWN_HOSTS};

use crate::create::CreateClusterStep;
use crate::testing::simulated::TestNode;

const KNOWN_HOSTS_LINK: &str = "/etc/ssh/ssh_known_hosts";
const KEY: &str = "/etc/pve/nodes/me/pve-ssl.key";
const PEM: &str = "/etc/pve/nodes/me/pve-ssl.pem";

/// A member with all of the files.
fn member() -> TestNode {
    let node = TestNode::new();
    node.run(&CreateClusterStep::new(&node.context), &node.commands())
        .unwrap();
    assert_eq!(find_missing(&node.root()).unwrap(), [""; 0]);
    node
}

#[test]
fn the_next_run_creates_what_pvecm_left_out() {
    let step = |node: &TestNode| CreateClusterStep::new(&node.context);
    let updates = "pvecm updatecerts";
    let restart = "service pveproxy restart";
    for (path, left, lacking, wanted) in [
        (KEY, None, &[KEY][..], &[updates, restart][..]),
        // The write was interrupted.
        (
            KEY,
            Some("-----BEGIN RSA PRIVATE KEY-----\n"),
            &[KEY],
            &[updates, restart],
        ),
        (KEY, Some(""), &[KEY], &[updates, restart]),
        (PEM, Some(""), &[PEM], &[updates, restart]),
        (KNOWN_HOSTS, None, &[KNOWN_HOSTS], &[updates]),
        (
            KNOWN_HOSTS,
            Some("|1|salt|hash ssh-rsa OTHER\n"),
            &[KNOWN_HOSTS],
            &[updates],
        ),
        // A plain file, as before the node was in a cluster.
        (
            KNOWN_HOSTS_LINK,
            Some("|1|salt|hash ssh-rsa OTHER\n"),
            &[KNOWN_HOSTS_LINK],
            &[updates],
        ),
        (KNOWN_HOSTS_LINK, None, &[KNOWN_HOSTS_LINK], &[updates]),
    ] {
        let node = member();
        std::fs::create_dir_all(node.root().path("/etc/init.d")).unwrap();
        std::fs::write(node.root().path("/etc/init.d/pveproxy"), "").unwrap();
        let changed = node.root().path(path);
        std::fs::remove_file(&changed).unwrap();
        if let Some(text) = left {
            std::fs::write(&changed, text).unwrap();
        }
        assert_eq!(
            find_missing(&node.root()).unwrap(),
            lacking,
            "{path} {left:?}"
        );
        let commands = node.commands();
        node.run(&step(&node), &commands).unwrap();
        assert_eq!(commands.lines(), wanted, "{path} {left:?}");
        assert_eq!(
            find_missing(&node.root()).unwrap(),
            [""; 0],
            "{path} {left:?}"
        );
        node.assert_member(path);
    }
}

#[test]
fn a_member_whose_cron_does_not_find_the_backups_is_not_done() {
    let node = member();
    std::fs::remove_file(node.root().path(BACKUP_SCHEDULE_LINK)).unwrap();
    node.run(&CreateClusterStep::new(&node.context), &node.commands())
        .unwrap();
    assert_eq!(
        std::fs::read_link(node.root().path(BACKUP_SCHEDULE_LINK))
            .unwrap()
            .to_str(),
        Some(BACKUP_SCHEDULE)
    );
}

#[test]
fn what_cannot_be_made_is_named_and_tried_again() {
    let node = member();
    std::fs::remove_file(node.root().path(PEM)).unwrap();
    let commands =
        cias_platform::programs::Fake::default().fails("pvecm updatecerts", 255, "no openssl");
    let error = node
        .run(&CreateClusterStep::new(&node.context), &commands)
        .unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
    assert!(
        error.to_string().contains(PEM) && error.to_string().contains("no openssl"),
        "{error:#}"
    );
    node.run(&CreateClusterStep::new(&node.context), &node.commands())
        .unwrap();
}
