use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use cias_election::founder::MachineId;
use cias_election::founder::ledger::LedgerEntry;
use cias_host::runner::Output;
use cias_host::runner::fake::{FakeRunner, ProgramTable};
use cias_host::testing::assert_fails;
use cias_platform::Platform;
use cias_platform::cluster::credentials;
use cias_platform::programs::{Fake, Pve9Fake};

use super::*;
use crate::enrol::protocol::{MasterMessage, RefusalMessage, read_message, write_message};
use crate::membership;
use crate::testing::simulated::TestNode;

const MULTICAST_PASSES: MulticastProbe = |_, _, own| {
    assert_eq!(own, Ipv4Addr::new(10, 254, 1, 1));
    Ok(ProbeOutcome {
        asked: 3,
        answered: 3,
    })
};

const MULTICAST_BLOCKED: MulticastProbe = |_, _, _| {
    Ok(ProbeOutcome {
        asked: 50,
        answered: 0,
    })
};

/// How the command begins that asks the Master for its packages.
const PACKAGE_QUERY: &str = "ssh -o BatchMode=yes -o ConnectTimeout=30 root@10.254.0.1";

fn step(node: &TestNode) -> Box<dyn Step> {
    Box::new(JoinClusterStep {
        probe: MULTICAST_PASSES,
        ..JoinClusterStep::new(&node.context, |_| Ok(()))
    })
}

/// What the Master received from the node.
type ReceivedMessages = Arc<Mutex<Vec<NodeMessage>>>;

fn with_master<T: ProgramTable>(
    commands: FakeRunner<T>,
    answers: Vec<MasterMessage>,
) -> (FakeRunner<T>, ReceivedMessages) {
    let received = ReceivedMessages::default();
    let record = received.clone();
    let commands =
        commands
            .prints(PACKAGE_QUERY, "keepalived: no\n")
            .speaks(move |mut stream: UnixStream| {
                let mut input = BufReader::new(stream.try_clone().unwrap());
                while let Ok(Some(message)) = read_message::<NodeMessage>(&mut input) {
                    record.lock().unwrap().push(message.clone());
                    match message {
                        NodeMessage::Request(_) => answers
                            .iter()
                            .for_each(|answer| write_message(&mut stream, answer).unwrap()),
                        NodeMessage::Joined => {
                            write_message(&mut stream, &MasterMessage::Confirmed).unwrap();
                        }
                        NodeMessage::Failed(_) => {}
                    }
                    if answers.is_empty()
                        || matches!(answers.last(), Some(MasterMessage::Refused(_)))
                    {
                        drop(stream.shutdown(std::net::Shutdown::Both));
                        return;
                    }
                }
            });
    (commands, received)
}

fn welcome(cluster: &str) -> MasterMessage {
    MasterMessage::Welcome(JoinWelcome {
        master: "m".into(),
        address: [10, 254, 0, 1].into(),
        host_keys: vec!["ssh-rsa MASTER".into()],
        cluster: cluster.into(),
        warning: None,
        links: pvecm::LinkAddresses::new(),
    })
}

fn with_welcoming_master(node: &TestNode) -> Fake {
    with_master(
        node.commands(),
        vec![
            MasterMessage::Wait("another joins".into()),
            welcome("DLLL-CIAS"),
        ],
    )
    .0
}

/// Joins a cluster in which all is well.
fn assert_joins(node: &TestNode, when: &str) {
    node.run(step(node).as_ref(), &with_welcoming_master(node))
        .unwrap();
    node.assert_member(when);
}

#[test]
fn a_node_joins_wherever_the_power_fails() {
    TestNode::assert_survives_power_cuts(Platform::Pve3, step, with_welcoming_master);
}

#[test]
fn the_master_hears_who_asks_and_the_joined_node_leaves_no_key_behind() {
    let node = TestNode::new();
    let (commands, received) = with_master(node.commands(), vec![welcome("DLLL-CIAS")]);
    node.run(step(&node).as_ref(), &commands).unwrap();
    node.assert_member("joined");
    let received = received.lock().unwrap();
    let NodeMessage::Request(request) = &received[0] else {
        panic!("{received:?}")
    };
    assert_eq!(
        (request.name.as_str(), request.key.as_str()),
        ("me", "ssh-rsa OWN me")
    );
    assert_eq!(
        request.site_tag,
        enrol::site_tag(&node.context.site.secrets.key).unwrap()
    );
    assert_eq!(received[1..], [NodeMessage::Joined]);
    assert!(!node.root().exists("/run/cias/join/key"));
    assert_eq!(
        node.root().read_text("/root/.ssh/known_hosts").unwrap(),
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
    let known = node.root().read_text("/run/cias/join/known_hosts").unwrap();
    assert!(
        known.starts_with("cias-enrol ecdsa-sha2-nistp256 "),
        "{known}"
    );
}

#[test]
fn a_refusal_has_its_class_and_changes_nothing() {
    for (is_final, wanted) in [(true, ErrorClass::Refused), (false, ErrorClass::TryLater)] {
        let node = TestNode::new();
        let refused = MasterMessage::Refused(RefusalMessage {
            reason: "not on the list".into(),
            is_final,
        });
        let (commands, _) = with_master(node.commands(), vec![refused]);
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
    let node = TestNode::new();
    let (commands, _) = with_master(
        node.commands().fails("ssh -T", 255, "Connection refused"),
        Vec::new(),
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        ErrorClass::TryLater,
        "exit code 255: Connection refused",
    );
}

#[test]
fn without_multicast_nothing_is_begun_and_the_master_is_told() {
    let node = TestNode::new();
    let (commands, received) = with_master(node.commands(), vec![welcome("DLLL-CIAS")]);
    let step = JoinClusterStep {
        probe: MULTICAST_BLOCKED,
        ..JoinClusterStep::new(&node.context, |_| Ok(()))
    };
    let error = node.run(&step, &commands).unwrap_err();
    assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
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
        matches!(&received.lock().unwrap()[1], NodeMessage::Failed(reason) if reason.contains("239.192.141.238"))
    );
}

#[test]
fn another_sites_master_is_refused() {
    let node = TestNode::new();
    let (commands, _) = with_master(node.commands(), vec![welcome("OTHER")]);
    assert_eq!(
        ErrorClass::of(&node.run(step(&node).as_ref(), &commands).unwrap_err()),
        ErrorClass::Refused
    );
}

#[test]
fn what_does_not_become_a_member_is_rolled_back_and_joins_the_next_time() {
    let node = TestNode::new();
    node.cluster.set_others_reachable(false);
    let (commands, received) = with_master(
        node.commands().fails("pvecm add", 1, "no luck"),
        vec![welcome("DLLL-CIAS")],
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        ErrorClass::TryLater,
        "no luck",
    );
    let seen = ClusterObservation::read(&node.root());
    assert_eq!(
        membership::classify(&seen, "DLLL-CIAS"),
        MembershipState::Standalone,
        "{seen:?}"
    );
    assert!(
        node.root()
            .read_text("/etc/pve/priv/authorized_keys")
            .unwrap()
            .contains("ADMIN")
    );
    assert!(
        node.root()
            .exists("/var/lib/pve-cluster/cias-before-config.db")
    );
    assert!(matches!(
        received.lock().unwrap().last(),
        Some(NodeMessage::Failed(_))
    ));
    node.cluster.set_others_reachable(true);
    assert_joins(&node, "the next time");
}

#[test]
fn a_join_ends_with_its_session_and_is_tried_again() {
    let node = TestNode::new();
    node.cluster.set_others_reachable(false);
    // The Master's power goes after its welcome.
    let dying = |mut stream: UnixStream| {
        read_message::<NodeMessage>(&mut BufReader::new(stream.try_clone().unwrap())).unwrap();
        write_message(&mut stream, &welcome("DLLL-CIAS")).unwrap();
        stream.shutdown(std::net::Shutdown::Both).unwrap();
    };
    let commands = node.commands().prints(PACKAGE_QUERY, "keepalived: no\n");
    assert_fails(
        node.run(
            step(&node).as_ref(),
            &commands.speaks(dying).hangs("pvecm add"),
        ),
        ErrorClass::TryLater,
        "killed, because the session with the Master ended",
    );
    assert_eq!(
        membership::classify(&ClusterObservation::read(&node.root()), "DLLL-CIAS"),
        MembershipState::Standalone
    );
    node.cluster.set_others_reachable(true);
    assert_joins(&node, "the next time");
}

#[test]
fn a_master_that_is_too_slow_to_let_root_in_is_asked_again() {
    let node = TestNode::new();
    let slow = "Connection timed out during banner exchange";
    let (commands, _) = with_master(
        node.commands().fails(PACKAGE_QUERY, 255, slow),
        vec![welcome("DLLL-CIAS")],
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        ErrorClass::TryLater,
        slow,
    );
    assert_joins(&node, "the next time");
}

#[test]
fn a_half_joined_node_rolls_back_only_once_the_master_admits_it_again() {
    let node = TestNode::new();
    let half = || membership::classify(&ClusterObservation::read(&node.root()), "DLLL-CIAS");
    node.cluster.set_others_reachable(false);
    node.run(
        step(&node).as_ref(),
        &with_welcoming_master(&node).cut_after("pvecm add"),
    )
    .unwrap_err();
    node.cluster.boot();
    assert_eq!(half(), MembershipState::HalfJoined);
    // The Master is not there.
    let (commands, _) = with_master(node.commands(), Vec::new());
    node.run(step(&node).as_ref(), &commands).unwrap_err();
    assert_eq!(
        (half(), commands.time_slept()),
        (
            MembershipState::HalfJoined,
            membership_steps::QUORUM_TIMEOUT
        )
    );
    // The Master is back.
    let world = node.cluster.clone();
    let commands = with_welcoming_master(&node).does("service cman stop", move || {
        world.set_others_reachable(true);
    });
    node.run(step(&node).as_ref(), &commands).unwrap();
    node.assert_member("joined anew");
}

#[test]
fn after_an_interrupted_join_a_node_waits_for_the_masters_confirmation() {
    for (state, has_quorum, wanted_wait) in [
        (LedgerState::Member, true, Duration::ZERO),
        (LedgerState::Offered, true, membership_steps::QUORUM_TIMEOUT),
        (
            LedgerState::Offered,
            false,
            membership_steps::QUORUM_TIMEOUT,
        ),
    ] {
        let node = TestNode::new();
        let cut = with_welcoming_master(&node).cut_after("pvecm add");
        node.run(step(&node).as_ref(), &cut).unwrap_err();
        let entry = LedgerEntry {
            machine: MachineId([1; 16]),
            state,
            identity: node.context.identity.clone(),
            serial: None,
        };
        ledger_store::update(&node.root(), |ledger| ledger.insert(entry)).unwrap();
        node.cluster.set_others_reachable(has_quorum);
        node.cluster.start_daemon();

        let commands = node.commands();
        let join = JoinClusterStep::new(&node.context, |_| Ok(()));
        let waited = join.wait_for_confirmation(&commands.on(node.root()));
        assert_eq!(
            (waited.is_ok(), commands.time_slept()),
            (has_quorum, wanted_wait),
            "{state:?}"
        );
    }
}

#[test]
fn an_interrupted_rollback_locks_no_administrator_out() {
    let node = TestNode::new();
    node.cluster.set_others_reachable(false);
    node.run(
        step(&node).as_ref(),
        &with_welcoming_master(&node).cut_after("service pve-cluster start"),
    )
    .unwrap_err();
    node.cluster.boot();
    let shared = || {
        node.root()
            .read_text("/etc/pve/priv/authorized_keys")
            .unwrap()
    };
    assert!(!shared().contains("ADMIN"));
    // The Master is not there, so that the join does not come further.
    node.run(
        step(&node).as_ref(),
        &with_master(node.commands(), Vec::new()).0,
    )
    .unwrap_err();
    assert!(shared().contains("ADMIN"));
}

#[test]
fn a_member_never_rolls_back() {
    let node = TestNode::new();
    node.run(step(&node).as_ref(), &with_welcoming_master(&node))
        .unwrap();
    node.cluster.set_others_reachable(false);
    node.cluster.boot();
    for _ in 0..3 {
        let commands = with_welcoming_master(&node);
        assert_fails(
            node.run(step(&node).as_ref(), &commands),
            ErrorClass::TryLater,
            "",
        );
        assert_eq!(commands.lines(), ["service cman start"]);
    }
    node.cluster.set_others_reachable(true);
    assert_joins(&node, "again");
}

#[test]
fn a_join_that_was_cut_off_after_quorum_gets_its_certificate_and_host_keys_at_the_next_run() {
    let node = TestNode::new();
    node.cluster.make_pvecm_end_early();
    node.run(
        step(&node).as_ref(),
        &with_welcoming_master(&node).cut_after("pvecm add"),
    )
    .unwrap_err();
    node.cluster.boot();
    let lacking = credentials::find_missing(&node.root()).unwrap();
    assert_eq!(lacking.len(), 4, "{lacking:?}");
    let commands = with_welcoming_master(&node);
    node.run(step(&node).as_ref(), &commands).unwrap();
    assert_eq!(commands.lines(), ["pvecm updatecerts"]);
    assert_eq!(credentials::find_missing(&node.root()).unwrap(), [""; 0]);
    node.assert_member("after the next run");
}

#[test]
fn a_package_mismatch_is_recorded_and_prepared_for_before_the_node_joins() {
    let node = TestNode::new();
    let packages =
        "Package: mfs-master\nStatus: install ok installed\nVersion: 1.6.27-5\n\nkeepalived: yes\n";
    let root = node.root();
    let commands = node.commands().prints(PACKAGE_QUERY, packages);
    let commands = commands.does("pvecm add", move || assert!(root.exists("/prepared")));
    let prepare: PrepareStorage = |system| {
        assert!(mismatch::misses_cluster_storage(&system.root));
        files::write(&system.root.path("/prepared"), "", 0o644)
    };

    let step = JoinClusterStep {
        probe: MULTICAST_PASSES,
        ..JoinClusterStep::new(&node.context, prepare)
    };
    node.run(&step, &with_master(commands, vec![welcome("DLLL-CIAS")]).0)
        .unwrap();

    node.assert_member("joined without storage");
    let explanation = mismatch::explanation(&node.root()).unwrap();
    assert!(
        explanation.contains("the cluster has MooseFS 1.6 and keepalived (on m)"),
        "{explanation}"
    );
}

#[test]
fn a_node_that_cannot_learn_the_masters_packages_waits_and_one_that_matches_drops_an_old_record() {
    let node = TestNode::new();
    let (commands, _) = with_master(
        node.commands().prints(PACKAGE_QUERY, ""),
        vec![welcome("DLLL-CIAS")],
    );
    assert_fails(
        node.run(step(&node).as_ref(), &commands),
        ErrorClass::TryLater,
        "for its packages",
    );
    assert!(
        !commands
            .lines()
            .iter()
            .any(|line| line.starts_with("pvecm"))
    );

    cias_host::testing::cluster::put(&node.root().path(mismatch::MISMATCH_FILE), "{}");
    assert_joins(&node, "the next time");
    assert!(!mismatch::excludes_failover(&node.root()));
}

/// A step that would fail if it probed multicast.
fn step_without_multicast(node: &TestNode) -> Box<dyn Step> {
    Box::new(JoinClusterStep {
        probe: MULTICAST_BLOCKED,
        ..JoinClusterStep::new(&node.context, |_| Ok(()))
    })
}

fn pve9_with_welcoming_master(node: &TestNode) -> Pve9Fake {
    with_master(node.pve9_commands(), vec![welcome("DLLL-CIAS")]).0
}

#[test]
fn proxmox_ve_9_joins_without_prompt_or_multicast_wherever_the_power_fails() {
    TestNode::assert_survives_power_cuts(
        Platform::Pve9,
        step_without_multicast,
        pve9_with_welcoming_master,
    );
}

#[test]
fn a_failure_of_pvecm_with_exit_code_0_is_noticed_and_quoted() {
    let node = TestNode::on(Platform::Pve9);
    cias_host::testing::cluster::put(&node.root().path(trust::ROOT_PRIVATE_KEY), "private");
    let refusing = Pve9Fake::default().answers("pvecm add", |_| Output {
        code: 0,
        stdout: "detected the following error(s):\n* this host already contains virtual guests\n"
            .into(),
        stderr: "Check if node may join a cluster failed!\n".into(),
    });
    let (commands, received) = with_master(refusing, vec![welcome("DLLL-CIAS")]);

    assert_fails(
        node.run(step_without_multicast(&node).as_ref(), &commands),
        ErrorClass::TryLater,
        "it said: this host already contains virtual guests; Check if node may join a cluster \
         failed!; `journalctl -u corosync`",
    );
    let told = received.lock().unwrap();
    assert!(matches!(told[1], NodeMessage::Failed(_)), "{told:?}");
}

#[test]
fn a_join_of_proxmox_ve_9_without_quorum_is_rolled_back_and_works_the_next_time() {
    let node = TestNode::on(Platform::Pve9);
    let root = node.root();
    let join = || {
        node.run(
            step_without_multicast(&node).as_ref(),
            &pve9_with_welcoming_master(&node),
        )
    };

    node.cluster.set_others_reachable(false);
    assert_fails(join(), ErrorClass::TryLater, "was rolled back");
    assert_eq!(root.list_dir("/etc/corosync"), [""; 0]);
    assert!(!root.exists("/etc/pve/corosync.conf"));
    assert!(root.exists("/var/lib/pve-cluster/cias-before-config.db"));

    node.cluster.set_others_reachable(true);
    join().unwrap();
    node.assert_member("the second try");
}

#[test]
fn a_key_of_root_that_a_power_cut_has_left_empty_is_generated_again() {
    let node = TestNode::new();
    for path in [trust::ROOT_PRIVATE_KEY, "/root/.ssh/id_rsa.pub"] {
        cias_host::testing::cluster::put(&node.root().path(path), "");
    }

    assert_joins(&node, "with an empty key");
    let key = node.root().read_text(trust::ROOT_PRIVATE_KEY).unwrap();
    assert_eq!(key, "private");
}

#[test]
fn a_node_joins_with_a_link_that_was_added_by_hand_once_it_has_an_address_there() {
    let node = TestNode::on(Platform::Pve9);
    let MasterMessage::Welcome(mut linked) = welcome("DLLL-CIAS") else {
        unreachable!()
    };
    linked.links = [(0, linked.address), (2, Ipv4Addr::new(10, 9, 9, 1))].into();
    let join = |addresses: &str| {
        let commands = node.pve9_commands().prints("ip addr show up", addresses);
        let (commands, _) = with_master(commands, vec![MasterMessage::Welcome(linked.clone())]);
        let result = node.run(step_without_multicast(&node).as_ref(), &commands);
        let mut lines = commands.lines();
        lines.retain(|line| line.starts_with("pvecm add"));
        (result, lines)
    };

    let lan = "inet 10.254.1.1/8 scope global vmbr0\n";
    let (result, lines) = join(lan);
    assert_fails(
        result,
        ErrorClass::TryLater,
        "no address for corosync's link 2",
    );
    assert!(lines.is_empty(), "{lines:?}");

    let (result, lines) = join(&format!("{lan}inet 10.9.9.77/24 scope global nic1\n"));
    result.unwrap();
    assert_eq!(
        lines,
        ["pvecm add 10.254.0.1 --use_ssh 1 --link0 10.254.1.1 --link2 10.9.9.77"]
    );
}
