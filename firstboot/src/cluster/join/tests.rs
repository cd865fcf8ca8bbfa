use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use super::super::credentials;
use super::super::testing::Node;
use super::*;
use crate::cluster::enrol::protocol::{FromMaster, Refused, hear, tell};
use crate::host::testing::assert_fails;
use cias_platform::programs::Fake;

const PASSES: Probe = |_, _, own| {
    assert_eq!(own, Ipv4Addr::new(10, 254, 1, 1));
    Ok(Outcome {
        asked: 3,
        answered: 3,
    })
};

const SILENCE: Probe = |_, _, _| {
    Ok(Outcome {
        asked: 50,
        answered: 0,
    })
};

/// How the command begins that asks the Master for its packages.
const ASK_PACKAGES: &str = "ssh -o BatchMode=yes -o ConnectTimeout=30 root@10.254.0.1";

fn step(node: &Node) -> Box<dyn Step> {
    Box::new(Join {
        probe: PASSES,
        ..Join::new(&node.site, &node.place, |_| Ok(()))
    })
}

/// What the Master received from the node.
type Heard = Arc<Mutex<Vec<FromNode>>>;

fn master(commands: Fake, answers: Vec<FromMaster>) -> (Fake, Heard) {
    let received = Heard::default();
    let record = received.clone();
    let commands =
        commands
            .prints(ASK_PACKAGES, "keepalived: no\n")
            .speaks(move |mut stream: UnixStream| {
                let mut input = BufReader::new(stream.try_clone().unwrap());
                while let Ok(Some(message)) = hear::<FromNode>(&mut input) {
                    record.lock().unwrap().push(message.clone());
                    match message {
                        FromNode::Ask(_) => answers
                            .iter()
                            .for_each(|answer| tell(&mut stream, answer).unwrap()),
                        FromNode::Joined => tell(&mut stream, &FromMaster::Confirmed).unwrap(),
                        FromNode::Failed(_) => {}
                    }
                    if answers.is_empty() || matches!(answers.last(), Some(FromMaster::Refused(_)))
                    {
                        drop(stream.shutdown(std::net::Shutdown::Both));
                        return;
                    }
                }
            });
    (commands, received)
}

fn welcome(cluster: &str) -> FromMaster {
    FromMaster::Welcome(Welcome {
        master: "m".into(),
        address: [10, 254, 0, 1].into(),
        host_keys: vec!["ssh-rsa MASTER".into()],
        cluster: cluster.into(),
        warning: None,
    })
}

fn kind(node: &Node) -> Fake {
    master(
        node.commands(),
        vec![
            FromMaster::Wait("another joins".into()),
            welcome("DLLL-CIAS"),
        ],
    )
    .0
}

/// Joins a cluster in which all is well.
fn joins(node: &Node, when: &str) {
    node.run(step(node).as_ref(), &kind(node)).unwrap();
    node.is_member(when);
}

#[test]
fn a_node_joins_wherever_the_power_goes() {
    Node::survives_cuts(step, kind);
}

#[test]
fn the_master_hears_who_asks_and_the_joined_node_leaves_no_key_behind() {
    let node = Node::new();
    let (commands, received) = master(node.commands(), vec![welcome("DLLL-CIAS")]);
    node.run(step(&node).as_ref(), &commands).unwrap();
    node.is_member("joined");
    let received = received.lock().unwrap();
    let FromNode::Ask(ask) = &received[0] else {
        panic!("{received:?}")
    };
    assert_eq!(
        (ask.name.as_str(), ask.key.as_str()),
        ("me", "ssh-rsa OWN me")
    );
    assert_eq!(ask.site, enrol::tag(&node.site.secrets.key).unwrap());
    assert_eq!(received[1..], [FromNode::Joined]);
    assert!(!node.root().has("/run/cias/join/key"));
    assert_eq!(
        node.root().text("/root/.ssh/known_hosts").unwrap(),
        "10.254.0.1,m ssh-rsa MASTER\n"
    );
    let lines = commands.lines();
    let session = lines
        .iter()
        .find(|line| line.starts_with("ssh -T"))
        .unwrap();
    assert!(
        session.ends_with("root@10.254.0.254") && session.contains("StrictHostKeyChecking=yes"),
        "{session}"
    );
    let known = node.root().text("/run/cias/join/known_hosts").unwrap();
    assert!(
        known.starts_with("cias-enrol ecdsa-sha2-nistp256 "),
        "{known}"
    );
}

#[test]
fn a_refusal_has_its_class_and_changes_nothing() {
    for (is_final, wanted) in [(true, Class::Refused), (false, Class::TryLater)] {
        let node = Node::new();
        let refused = FromMaster::Refused(Refused {
            reason: "not on the list".into(),
            is_final,
        });
        let (commands, _) = master(node.commands(), vec![refused]);
        assert_fails(
            node.run(step(&node).as_ref(), &commands),
            wanted,
            "not on the list",
        );
        assert!(
            !commands
                .lines()
                .iter()
                .any(|line| line.starts_with("pvecm"))
        );
    }
    let node = Node::new();
    let (commands, _) = master(
        node.commands().fails("ssh -T", 255, "Connection refused"),
        Vec::new(),
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        Class::TryLater,
        "exit code 255: Connection refused",
    );
}

#[test]
fn without_multicast_nothing_is_begun_and_the_master_is_told() {
    let node = Node::new();
    let (commands, received) = master(node.commands(), vec![welcome("DLLL-CIAS")]);
    let step = Join {
        probe: SILENCE,
        ..Join::new(&node.site, &node.place, |_| Ok(()))
    };
    let error = node.run(&step, &commands).unwrap_err();
    assert_eq!(Class::of(&error), Class::TryLater);
    assert!(
        error.to_string().contains("IGMP querier") && error.to_string().contains("0 of 50"),
        "{error:#}"
    );
    assert!(
        !commands
            .lines()
            .iter()
            .any(|line| line.starts_with("pvecm"))
    );
    assert!(
        matches!(&received.lock().unwrap()[1], FromNode::Failed(reason) if reason.contains("239.192.141.238"))
    );
}

#[test]
fn another_sites_master_is_refused() {
    let node = Node::new();
    let (commands, _) = master(node.commands(), vec![welcome("OTHER")]);
    assert_eq!(
        Class::of(&node.run(step(&node).as_ref(), &commands).unwrap_err()),
        Class::Refused
    );
}

#[test]
fn what_does_not_become_a_member_is_rolled_back_and_joins_the_next_time() {
    let node = Node::new();
    node.world.has_others(false);
    let (commands, received) = master(
        node.commands().fails("pvecm add", 1, "no luck"),
        vec![welcome("DLLL-CIAS")],
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        Class::TryLater,
        "no luck",
    );
    let seen = Seen::look(&node.root());
    assert_eq!(
        membership::stand(&seen, "DLLL-CIAS"),
        Stand::Alone,
        "{seen:?}"
    );
    assert!(
        node.root()
            .text("/etc/pve/priv/authorized_keys")
            .unwrap()
            .contains("ADMIN")
    );
    assert!(
        node.root()
            .has("/var/lib/pve-cluster/cias-before-config.db")
    );
    assert!(matches!(
        received.lock().unwrap().last(),
        Some(FromNode::Failed(_))
    ));
    node.world.has_others(true);
    joins(&node, "the next time");
}

#[test]
fn a_join_ends_with_its_session_and_is_tried_again() {
    let node = Node::new();
    node.world.has_others(false);
    // The Master's power goes after its welcome.
    let dying = |mut stream: UnixStream| {
        hear::<FromNode>(&mut BufReader::new(stream.try_clone().unwrap())).unwrap();
        tell(&mut stream, &welcome("DLLL-CIAS")).unwrap();
        stream.shutdown(std::net::Shutdown::Both).unwrap();
    };
    let commands = node.commands().prints(ASK_PACKAGES, "keepalived: no\n");
    assert_fails(
        node.run(
            step(&node).as_ref(),
            &commands.speaks(dying).hangs("pvecm add"),
        ),
        Class::TryLater,
        "killed, because the session with the Master ended",
    );
    assert_eq!(
        membership::stand(&Seen::look(&node.root()), "DLLL-CIAS"),
        Stand::Alone
    );
    node.world.has_others(true);
    joins(&node, "the next time");
}

#[test]
fn a_master_that_is_too_slow_to_let_root_in_is_asked_again() {
    let node = Node::new();
    let slow = "Connection timed out during banner exchange";
    let (commands, _) = master(
        node.commands().fails(ASK_PACKAGES, 255, slow),
        vec![welcome("DLLL-CIAS")],
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        Class::TryLater,
        slow,
    );
    joins(&node, "the next time");
}

#[test]
fn a_half_joined_node_goes_back_only_when_the_master_lets_it_in_anew() {
    let node = Node::new();
    let half = || membership::stand(&Seen::look(&node.root()), "DLLL-CIAS");
    node.world.has_others(false);
    node.run(step(&node).as_ref(), &kind(&node).cut_after("pvecm add"))
        .unwrap_err();
    node.world.boot();
    assert_eq!(half(), Stand::Half);
    // The Master is not there.
    let (commands, _) = master(node.commands(), Vec::new());
    node.run(step(&node).as_ref(), &commands).unwrap_err();
    assert_eq!((half(), commands.rested()), (Stand::Half, daemons::QUORUM));
    // The Master is back.
    let world = node.world.clone();
    let commands = kind(&node).does("service cman stop", move || world.has_others(true));
    node.run(step(&node).as_ref(), &commands).unwrap();
    node.is_member("joined anew");
}

#[test]
fn a_way_back_that_was_cut_off_leaves_no_person_locked_out() {
    let node = Node::new();
    node.world.has_others(false);
    node.run(
        step(&node).as_ref(),
        &kind(&node).cut_after("service pve-cluster start"),
    )
    .unwrap_err();
    node.world.boot();
    let shared = || node.root().text("/etc/pve/priv/authorized_keys").unwrap();
    assert!(!shared().contains("ADMIN"));
    // The Master is not there, so that the join does not come further.
    node.run(step(&node).as_ref(), &master(node.commands(), Vec::new()).0)
        .unwrap_err();
    assert!(shared().contains("ADMIN"));
}

#[test]
fn a_member_never_goes_back() {
    let node = Node::new();
    node.run(step(&node).as_ref(), &kind(&node)).unwrap();
    node.world.has_others(false);
    node.world.boot();
    for _ in 0..3 {
        let commands = kind(&node);
        assert_fails(
            node.run(step(&node).as_ref(), &commands),
            Class::TryLater,
            "",
        );
        assert_eq!(commands.lines(), ["service cman start"]);
    }
    node.world.has_others(true);
    joins(&node, "again");
}

#[test]
fn a_join_that_was_cut_off_after_quorum_gets_its_certificate_and_host_keys_at_the_next_run() {
    let node = Node::new();
    node.world.ends_early();
    node.run(step(&node).as_ref(), &kind(&node).cut_after("pvecm add"))
        .unwrap_err();
    node.world.boot();
    let lacking = credentials::missing(&node.root()).unwrap();
    assert_eq!(lacking.len(), 4, "{lacking:?}");
    let commands = kind(&node);
    node.run(step(&node).as_ref(), &commands).unwrap();
    assert_eq!(commands.lines(), ["pvecm updatecerts"]);
    assert_eq!(credentials::missing(&node.root()).unwrap(), [""; 0]);
    node.is_member("after the next run");
}

#[test]
fn a_package_mismatch_is_recorded_and_prepared_for_before_the_node_joins() {
    let node = Node::new();
    let packages =
        "Package: mfs-master\nStatus: install ok installed\nVersion: 1.6.27-5\n\nkeepalived: yes\n";
    let root = node.root();
    let commands = node.commands().prints(ASK_PACKAGES, packages);
    let commands = commands.does("pvecm add", move || assert!(root.has("/prepared")));
    let prepare: Prepare = |system| {
        assert!(mismatch::misses_cluster_storage(&system.root));
        files::write(&system.root.path("/prepared"), "", 0o644)
    };

    let step = Join {
        probe: PASSES,
        ..Join::new(&node.site, &node.place, prepare)
    };
    node.run(&step, &master(commands, vec![welcome("DLLL-CIAS")]).0)
        .unwrap();

    node.is_member("joined without storage");
    let explanation = mismatch::explanation(&node.root()).unwrap();
    assert!(
        explanation.contains("the cluster has MooseFS 1.6 and keepalived (on m)"),
        "{explanation}"
    );
}

#[test]
fn a_node_that_cannot_learn_the_masters_packages_waits_and_one_that_matches_drops_an_old_record() {
    let node = Node::new();
    let (commands, _) = master(
        node.commands().prints(ASK_PACKAGES, ""),
        vec![welcome("DLLL-CIAS")],
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        Class::TryLater,
        "for its packages",
    );
    assert!(
        !commands
            .lines()
            .iter()
            .any(|line| line.starts_with("pvecm"))
    );

    crate::tree::cluster::put(&node.root().path(mismatch::FILE), "{}");
    joins(&node, "the next time");
    assert!(!mismatch::excludes_failover(&node.root()));
}
