use std::time::Duration;

use cias_cluster::ledger_store;
use cias_cluster::testing::voting::single_voter_view;
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::PeerStatus;
use cias_state::journal::{ResumeCause, ResumePoint, StepRecord};
use cias_state::role::ELECTOR_VIEW_FILE;
use cias_status_page::promises::{HealthReading, Problem, Promise, PromiseState};
use cias_status_page::readings::Reading;

use super::*;

fn journal_of(identity: WorkProgress, provision: Option<WorkProgress>) -> JournalState {
    let mut journal = JournalState::default();
    let steps = |progress: WorkProgress| {
        let warnings = if progress == WorkProgress::Warning {
            vec!["/dev/vdd was refused".into()]
        } else {
            vec![]
        };
        let last = StepRecord {
            name: "second".into(),
            progress,
            warnings,
        };
        vec![
            StepRecord {
                name: "first".into(),
                progress: WorkProgress::Done,
                warnings: vec![],
            },
            last,
        ]
    };
    for (name, progress) in [("identity", Some(identity)), ("provision", provision)] {
        let Some(progress) = progress else { continue };
        let stage = journal.stage_mut(name);
        stage.progress = progress;
        stage.steps = steps(progress);
        stage.resumed = (name == "identity").then_some(ResumePoint {
            step: 2,
            step_count: 2,
            cause: ResumeCause::PowerLoss,
        });
        stage.reason =
            (progress == WorkProgress::Failed).then(|| "step 2 of 2: second: broken".into());
    }
    journal
}

#[test]
fn the_first_stage_that_is_not_done_decides() {
    use WorkProgress as P;
    for (identity, provision, is_running, wanted, step) in [
        (P::Done, Some(P::Done), true, OverallState::Done, None),
        (P::Done, Some(P::Warning), false, OverallState::Done, None),
        (P::Done, None, false, OverallState::Pending, None),
        (
            P::Done,
            Some(P::Working),
            true,
            OverallState::Working,
            Some(2),
        ),
        (
            P::Done,
            Some(P::Working),
            false,
            OverallState::Interrupted,
            Some(2),
        ),
        (P::Failed, None, false, OverallState::Failed, Some(2)),
        (
            P::Waiting,
            Some(P::Done),
            false,
            OverallState::Waiting,
            Some(2),
        ),
    ] {
        let status = NodeStatus::from_journal(&journal_of(identity, provision), is_running);
        assert_eq!(status.state, wanted);
        assert_eq!(status.step.map(|at| at.number), step, "{wanted:?}");
    }
}

#[test]
fn a_machine_that_has_stopped_is_not_done_whatever_its_journal_says() {
    let tree = cias_host::testing::Tree::from_text("/run/cias/\n");
    let mut journal = journal::Journal::open(&tree.root()).unwrap();
    journal
        .update(|state| *state = journal_of(WorkProgress::Done, Some(WorkProgress::Done)))
        .unwrap();
    let mut published = runtime::RuntimeStatus::of_this_process();
    for (stopped, wanted) in [
        (None, OverallState::Done),
        (Some("it was removed"), OverallState::Stopped),
    ] {
        published.stopped = stopped.map(ToOwned::to_owned);
        published.write(&tree.root()).unwrap();
        let status = NodeStatus::read(&tree.root()).unwrap();
        assert_eq!(status.state, wanted);
        let text = status.to_text(false);
        let expected = [
            "STOPPED\n",
            "reason: it was removed\n",
            "what to do: if you have checked",
        ];
        assert!(
            expected
                .iter()
                .all(|expected| text.contains(expected) == stopped.is_some()),
            "{text}"
        );
    }
}

#[test]
fn the_text_shows_reason_warning_and_remedy() {
    let text = NodeStatus::from_journal(
        &journal_of(WorkProgress::Warning, Some(WorkProgress::Failed)),
        false,
    )
    .to_text(true);
    assert!(
        text.starts_with(concat!(
            "ERROR: this server's setup has failed\n\nCIAS ",
            env!("CARGO_PKG_VERSION"),
            ": a node without a name (unsettled): failed at step 2 of 2 of provision\n"
        )),
        "{text}"
    );
    for line in [
        "identity: 2 of 2 steps done, resumed at step 2 of 2 after power loss",
        "provision: 1 of 2 steps done",
        "warning: /dev/vdd was refused",
        "reason: step 2 of 2: second: broken",
    ] {
        assert!(text.lines().any(|found| found == line), "{text}");
    }
    assert!(text.contains("what to do: "));
}

#[test]
fn a_held_lock_is_seen_without_touching_it() {
    let tree = cias_host::testing::Tree::from_text("");
    let journal = journal::Journal::open(&tree.root()).unwrap();
    assert!(is_journal_locked(&tree.root()));
    drop(journal);
    assert!(!is_journal_locked(&tree.root()));
}

#[test]
fn a_web_url_is_shown_even_if_the_cluster_is_unreadable() {
    let tree = cias_host::testing::Tree::from_text("/etc/cias/\n/var/lib/cias/\n");
    let root = tree.root();
    let web_urls = || NodeStatus::read(&root).unwrap().web_urls;
    assert_eq!(web_urls(), [""; 0]);
    let path = root.path(cias_site::installed::SITE_FILE);
    cias_host::files::write(&path, cias_site::testing::example(), 0o600).unwrap();
    let promised = ["https://10.254.0.1:8006/", "https://10.254.0.254:8006/"];
    assert_eq!(web_urls(), promised, "it waits for its place");
    let mut journal = journal::Journal::open(&root).unwrap();
    let identity = cias_site::NodeIdentity {
        address: [10, 254, 1, 1].into(),
        name: "n".into(),
        fqdn: "n.x".into(),
    };
    journal
        .update(|state| state.identity = Some(identity))
        .unwrap();
    cias_cluster::last_cluster::record(&root, "DLLL-CIAS").unwrap();
    let status = NodeStatus::read(&root).unwrap();
    assert_eq!(
        status.web_urls,
        [&promised[..], &["https://10.254.1.1:8006/"]].concat()
    );
    let text = status.to_text(false);
    assert!(
        text.contains("\nnodes: the cluster's file system is not mounted"),
        "{text}"
    );
    assert!(text.ends_with("https://10.254.1.1:8006/\n"), "{text}");
    std::fs::create_dir_all(root.path("/etc/pve/priv/cias/ledger")).unwrap();
    cias_host::testing::cluster::join(tree.path(), "m", 1, &[("m", 1), ("n", 0)]);
    let line = |number: u8, name: &str| {
        let machine = format!("{number:02x}").repeat(16);
        format!(
            "{{\"machine\":\"{machine}\",\"state\":\"member\",\"address\":\"10.254.3.{number}\",\"name\":\"{name}\",\"fqdn\":\"x\"}}\n"
        )
    };
    std::fs::write(
        root.path("/etc/pve/priv/cias/ledger/3"),
        line(1, "m") + &line(2, "n"),
    )
    .unwrap();
    assert_eq!(
        web_urls(),
        ["https://10.254.3.1:8006/"],
        "only of nodes that are there"
    );
}

#[test]
fn the_reason_for_waiting_is_shown_only_during_a_run() {
    let tree = cias_host::testing::Tree::from_text("/run/cias/waits-for = another node joins\n");
    let mut journal = journal::Journal::open(&tree.root()).unwrap();
    journal
        .update(|state| *state = journal_of(WorkProgress::Done, Some(WorkProgress::Working)))
        .unwrap();
    let expected = NodeStatus::read(&tree.root()).unwrap().to_text(false);
    assert!(
        expected.contains("\nreason: another node joins\n"),
        "{expected}"
    );
    drop(journal);
    assert_eq!(NodeStatus::read(&tree.root()).unwrap().error, None);
}

#[test]
fn the_status_and_the_final_message_show_the_addresses_in_the_wan() {
    let tree =
        cias_host::testing::Tree::from_text("/etc/cias/\n/var/lib/cias/\n/run/cias/\n/dev/\n");
    let root = tree.root();
    let site = cias_site::testing::example()
        + "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n\
           [gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n";
    cias_host::files::write(&root.path(cias_site::installed::SITE_FILE), site, 0o600).unwrap();
    let identity = cias_site::NodeIdentity {
        address: [10, 254, 1, 1].into(),
        name: "n".into(),
        fqdn: "n.x".into(),
    };
    let done = JournalState {
        identity: Some(identity),
        ..journal_of(WorkProgress::Done, Some(WorkProgress::Done))
    };

    let runner = cias_host::runner::HostRunner::unrestricted();
    let system = cias_host::system::System::new(root.clone(), &runner);
    let site = cias_site::installed::load(&root).unwrap();
    banner::show_after_run(&system, Some(&site), &done, None).unwrap();

    for text in [
        root.read_text("/etc/issue").unwrap(),
        NodeStatus::read(&root).unwrap().to_text(false),
    ] {
        for line in [
            "from the WAN: https://192.168.56.101:8006/ (Proxmox VE on the Master)\n",
            "from the WAN: https://192.168.56.102:60043/ (Proxmox VE, through the gateway VM)\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}

const NODE_IDS: [MachineId; 3] = [MachineId([0; 16]), MachineId([1; 16]), MachineId([2; 16])];

/// The status on the Master `a` after a `change` of its view. pmxcfs counts `a`, `b` and `c` as
/// online, and the last status that `c` has published says that it is the Master.
fn status_of_three(change: impl FnOnce(&mut ElectorView)) -> NodeStatus {
    status_of_three_with("", change)
}

/// The same with further `files`, in the notation of `Tree::from_text`.
fn status_of_three_with(files: &str, change: impl FnOnce(&mut ElectorView)) -> NodeStatus {
    let tree =
        cias_host::testing::Tree::from_text(&format!("/run/cias/\n/etc/pve/nodes/c/\n{files}"));
    cias_host::testing::cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 1), ("c", 1)]);
    let root = tree.root();
    nodes::publish_status(&root, "c", true).unwrap();
    journal::Journal::open(&root)
        .unwrap()
        .update(|state| *state = journal_of(WorkProgress::Done, Some(WorkProgress::Done)))
        .unwrap();
    runtime::RuntimeStatus::of_this_process()
        .write(&root)
        .unwrap();
    for (machine, name) in NODE_IDS.into_iter().zip(["a", "b", "c"]) {
        let entry = LedgerEntry {
            machine,
            state: LedgerState::Member,
            identity: cias_site::NodeIdentity {
                address: [10, 254, 1, machine.0[0] + 1].into(),
                name: name.into(),
                fqdn: name.into(),
            },
            serial: None,
        };
        ledger_store::update(&root, |ledger| {
            ledger.insert(entry.clone())?;
            Ok(())
        })
        .unwrap();
    }

    let mut view = single_voter_view(ElectorPhase::Master);
    view.voter_set.as_mut().unwrap().voters = VoteWeights::new(NODE_IDS, view.me);
    for (id, name) in [(NODE_IDS[1], "b"), (NODE_IDS[2], "c")] {
        let peer = ElectionPeer {
            status: PeerStatus {
                name: name.into(),
                priority: 50,
                ..PeerStatus::default()
            },
            last_heard: view.written_at,
            heartbeat: None,
        };
        view.peers.insert(id, peer);
    }
    change(&mut view);
    let json = serde_json::to_vec(&view).unwrap();
    cias_host::files::write(&root.path(ELECTOR_VIEW_FILE), json, 0o644).unwrap();

    NodeStatus {
        health: Some(Vec::new()),
        ..NodeStatus::read(&root).unwrap()
    }
}

fn kill_former_master(view: &mut ElectorView) {
    let peer = view.peers.get_mut(&NODE_IDS[2]).unwrap();
    peer.status.phase = ElectorPhase::Master;
    peer.last_heard = view.written_at.saturating_sub(Duration::from_millis(3500));
}

#[test]
fn a_dead_master_is_not_online_while_corosync_still_counts_it() {
    let after_daemon_restart = status_of_three(|view| {
        view.peers.remove(&NODE_IDS[2]);
    });
    for status in [status_of_three(kill_former_master), after_daemon_restart] {
        let rows: Vec<_> = status
            .nodes
            .iter()
            .map(|row| (row.role.as_str(), row.online))
            .collect();
        assert_eq!(rows, [("Master", true), ("node", true), ("node", false)]);
        assert_eq!(
            status.web_urls,
            ["https://10.254.1.1:8006/", "https://10.254.1.2:8006/"]
        );
    }
}

#[test]
fn a_node_that_has_never_taken_part_in_the_election_stays_online() {
    let status = status_of_three(|view| {
        view.peers.remove(&NODE_IDS[2]);
        view.voter_set.as_mut().unwrap().voters = VoteWeights::new([view.me, NODE_IDS[1]], view.me);
    });
    assert!(status.nodes[2].online);
}

#[test]
fn the_text_begins_with_the_verdict_and_the_nodes_and_has_details_only_if_verbose() {
    let status = status_of_three(kill_former_master);
    let text = status.to_text(false);
    let beginning = "\
WARNING: 1 of 3 nodes is unreachable

NODE  ADDRESS     ROLE    STATE        VERSION
a     10.254.1.1  Master  online       -
b     10.254.1.2  node    online       -
c     10.254.1.3  node    unreachable  ";
    assert!(text.starts_with(beginning), "{text}");

    let verbose = status.to_text(true);
    for detail in ["steps done", "frames", &NODE_IDS[1].to_string()] {
        assert!(!text.contains(detail), "{detail} in {text}");
        assert!(verbose.contains(detail), "no {detail} in {verbose}");
    }
}

#[test]
fn the_verdict_is_ok_only_if_nothing_is_wrong_or_unknown() {
    let healthy = status_of_three(|_| ());
    let assert_verdict = |beginning: &str, change: &dyn Fn(&mut NodeStatus)| {
        let mut status = healthy.clone();
        change(&mut status);
        let text = status.to_text(false);
        assert!(text.starts_with(beginning), "{beginning}: {text}");
    };

    assert_verdict("OK: all 3 nodes are online", &|_| ());
    assert_verdict("OK: both nodes", &|it| {
        it.nodes[2].ledger_state = LedgerState::Retired.name();
        it.nodes[2].online = false;
    });
    assert_verdict("BUSY", &|it| it.state = OverallState::Working);
    assert_verdict("UNKNOWN", &|it| it.nodes.clear());
    assert_verdict("UNKNOWN", &|it| it.health = None);
    assert_verdict("WARNING", &|it| it.site_maintenance = true);
    assert_verdict("WARNING", &|it| it.warnings.push("no disk".into()));
    assert_verdict("WARNING", &|it| it.agent.as_mut().unwrap().running = false);
    assert_verdict("ERROR", &|it| it.votes.as_mut().unwrap().master = None);
    for (beginning, state) in [
        ("OK", PromiseState::Acknowledged),
        ("BUSY", PromiseState::Pending),
        ("WARNING", PromiseState::Warning),
        ("ERROR", PromiseState::Failed),
    ] {
        assert_verdict(beginning, &|it| {
            it.health = Some(vec![ProbeResult {
                promise: Promise::Space,
                probe: "space".into(),
                problems: vec![Problem::new(state, "space", "a disk is full")],
            }]);
        });
    }
}

#[test]
fn a_master_is_not_shown_beside_an_older_result_that_misses_it() {
    let tree = cias_host::testing::Tree::from_text("/run/cias/status-page/other = x\n");
    let missing = Problem::of_kind(FindingKind::NoMaster, "no-master", "no Master is heard");
    let health = HealthReading {
        results: vec![ProbeResult {
            promise: Promise::Cluster,
            probe: "no-master".into(),
            problems: vec![missing],
        }],
        ..HealthReading::default()
    };
    Reading::now(health).publish(&tree.root()).unwrap();
    let count_problems = |votes: &ElectionStatus| {
        read_health(&tree.root(), Some(votes)).unwrap()[0]
            .problems
            .len()
    };

    let mut votes = status_of_three(|_| ()).votes.unwrap();
    assert_eq!(count_problems(&votes), 0);
    votes.master = None;
    assert_eq!(count_problems(&votes), 1);
}

#[test]
fn a_node_in_maintenance_is_named() {
    let marker = cias_cluster::peers::maintenance_marker("b");
    let text = status_of_three_with(&format!("{marker} = x\n"), |_| ()).to_text(false);
    assert!(text.starts_with("BUSY: b is in maintenance; "), "{text}");
    assert!(text.contains("  in maintenance\nc "), "{text}");
}

#[test]
fn an_update_that_has_stopped_or_whose_record_is_damaged_is_a_warning() {
    let stopped = UpdateRecord {
        failure: Some("apt has failed".into()),
        ..UpdateRecord::default()
    };
    let stopped = serde_json::to_string(&stopped).unwrap();
    let file = cias_platform::pmxcfs::cias::UNFINISHED_UPDATE;
    for (record, detail) in [(stopped.as_str(), "apt has failed"), ("torn", file)] {
        let text = status_of_three_with(&format!("{file} = {record}\n"), |_| ()).to_text(false);
        assert!(
            text.starts_with("WARNING: an update is unfinished"),
            "{text}"
        );
        assert!(text.contains(detail), "{text}");
    }
}

#[test]
fn an_unreadable_maintenance_marker_is_not_taken_for_absent() {
    let directory = cias_platform::pmxcfs::cias::MAINTENANCE_DIR;
    let text = status_of_three_with(&format!("{directory} = x\n"), |_| ()).to_text(false);
    assert!(
        !text.starts_with("OK") && text.contains(directory),
        "{text}"
    );
}

#[test]
fn an_unreadable_marker_of_a_site_maintenance_is_a_warning() {
    let tree = cias_host::testing::Tree::from_text("/dev/null = x\n");
    let root = tree.root().hiding("/var/lib/cias/site-maintenance");
    let text = NodeStatus::read(&root).unwrap().to_text(false);
    assert!(text.contains("failover may be suspended"), "{text}");
}
