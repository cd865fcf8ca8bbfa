use cias_host::testing::Tree;

use super::*;
use crate::format::json_name;
use crate::peers::NodeReport;
use crate::problem::FindingKind;
use crate::promises::{HealthReading, ProbeResult, Problem, PromiseState};
use crate::readings::{READINGS_DIR, ServerProgress};
use crate::snapshot::{Level, NodeState, Setup};
use crate::testing::healthy_cluster;

fn election_of(inputs: &mut Inputs) -> &mut ElectionReading {
    &mut inputs.election.as_mut().unwrap().value
}

fn kinds(snapshot: &Snapshot) -> Vec<&str> {
    snapshot
        .findings
        .iter()
        .map(|it| it.kind.as_str())
        .collect()
}

#[test]
fn a_healthy_cluster_is_fine() {
    let snapshot = healthy_cluster(3, 6).into_snapshot(0);

    assert_eq!(snapshot.health.summary, "Everything is fine");
    assert!(snapshot.nodes[0].is_master);
    assert_eq!(snapshot.nodes[2].guest_count, 2);
    assert_eq!(snapshot.guests[5].state, GuestState::Running);
}

#[test]
fn the_election_reports_a_dead_master_before_proxmox_ve_does() {
    let mut inputs = healthy_cluster(3, 3);
    election_of(&mut inputs).nodes[1].is_reachable = false;
    election_of(&mut inputs).nodes[2].frozen_guests.insert(102);
    election_of(&mut inputs).election.master = None;

    let snapshot = inputs.into_snapshot(0);

    assert_eq!(snapshot.health.summary, "node-1 is unreachable");
    assert_eq!(snapshot.health.level, Level::Error);
    assert_eq!(snapshot.nodes[1].state, NodeState::Unreachable);
    assert_eq!(snapshot.guests[1].state, GuestState::Unknown);
    assert_eq!(snapshot.guests[2].state, GuestState::Frozen);
}

#[test]
fn the_headline_names_a_node_in_maintenance_also_beside_a_failure() {
    let headline = |is_other_lost: bool| {
        let mut inputs = healthy_cluster(3, 0);
        inputs.settings.members.push(crate::readings::Member {
            name: "node-1".to_owned(),
            address: [10, 254, 1, 1].into(),
            in_maintenance: true,
        });
        election_of(&mut inputs).nodes[2].is_reachable = !is_other_lost;
        inputs.into_snapshot(0).health.summary
    };

    assert_eq!(headline(false), "node-1 is in maintenance");
    assert_eq!(
        headline(true),
        "node-2 is unreachable; node-1 is in maintenance"
    );
}

#[test]
fn a_removed_node_is_not_listed_although_the_election_remembers_it() {
    let mut inputs = healthy_cluster(3, 0);
    election_of(&mut inputs).nodes[2].is_reachable = false;
    inputs.cluster.as_mut().unwrap().value.nodes.pop();
    inputs.reports.nodes.remove("node-2");

    let snapshot = inputs.into_snapshot(0);

    assert_eq!(
        (snapshot.nodes.len(), snapshot.health.level),
        (2, Level::Ok)
    );
}

#[test]
fn a_dead_node_is_the_headline_and_the_first_finding_and_leaves_no_promise_unknown() {
    for (dead, serving) in [(1, "node-0"), (0, "node-1")] {
        let name = format!("node-{dead}");
        let mut inputs = healthy_cluster(3, 0);
        serving.clone_into(&mut inputs.own_name);
        election_of(&mut inputs).nodes[dead].is_reachable = false;
        inputs.reports.nodes.remove(&name);
        health_of(&mut inputs, serving).as_mut().unwrap().value.view = vec![
            Problem::of_kind(FindingKind::NoQuorum, "no-quorum", ""),
            Problem::of_kind(FindingKind::Silent, format!("unreachable:{name}"), ""),
        ];

        let snapshot = inputs.into_snapshot(0);

        assert_eq!(snapshot.health.summary, format!("{name} is unreachable"));
        assert_eq!(kinds(&snapshot), ["unreachable", "no-quorum"]);
        assert!(
            snapshot
                .promises
                .iter()
                .all(|it| it.state != PromiseState::Unknown)
        );
        assert_eq!(snapshot.promises[3].state, PromiseState::Warning);
    }
}

#[test]
fn a_problem_of_the_cluster_arrives_as_such_also_in_disguise() {
    let tree = Tree::from_text(&format!("{READINGS_DIR}/\n"));
    let mut reports = healthy_cluster(2, 0).reports;
    let sender = reports.nodes.remove("node-1").unwrap();
    let mut health = sender.health.unwrap();
    health.value.results.push(ProbeResult {
        promise: Promise::Cluster,
        probe: "recovery".to_owned(),
        problems: vec![
            Problem::of_kind(FindingKind::Mount, "recovery@node-1", "")
                .with_state(PromiseState::Failed),
        ],
    });
    health.publish(&tree.root()).unwrap();
    sender.node.publish(&tree.root()).unwrap();

    let sent = serde_json::to_string(&NodeReport::of_this_node(&tree.root())).unwrap();
    // ONLY-FOR-0.5.0
    let disguised = sent
        .replace(r#""promise":"cluster""#, r#""promise":"redundancy""#)
        .replacen('{', r#"{"cluster_probes":["recovery"],"#, 1);

    for report in [sent, disguised] {
        let mut inputs = healthy_cluster(2, 0);
        inputs.reports.add(serde_json::from_str(&report).unwrap());
        let snapshot = inputs.into_snapshot(0);

        assert_eq!(kinds(&snapshot), ["mount"], "{report}");
        assert_eq!(snapshot.health.summary, "The site waits for a recovery");
        assert_eq!(snapshot.promises[3].state, PromiseState::Ok);
    }
}

#[test]
fn scripts_wait_only_for_the_storage_that_cias_sets_up() {
    for (id, state, is_awaited) in [
        ("storage:nas@node-1", PromiseState::Failed, false),
        ("waits:101@node-1", PromiseState::Failed, false),
        ("storages@node-1", PromiseState::Unknown, false),
        ("storages@node-1", PromiseState::Pending, true),
        ("write@node-1", PromiseState::Pending, true),
        ("storage:guests@node-1", PromiseState::Failed, true),
        ("ceph-writes", PromiseState::Unknown, true),
        ("ceph-writes", PromiseState::Warning, false),
        ("ceph-writes", PromiseState::Acknowledged, false),
    ] {
        let mut inputs = healthy_cluster(2, 0);
        let report = inputs.reports.nodes.get_mut("node-1").unwrap();
        let results = &mut report.health.as_mut().unwrap().value.results;
        results.push(ProbeResult {
            promise: Promise::Writes,
            probe: String::new(),
            problems: vec![Problem::new(state, id, "")],
        });

        let health = inputs.into_snapshot(0).verdict_only().health;
        let wanted = Some(is_awaited);
        assert_eq!(health.awaits_shared_storage, wanted, "{id} {state:?}");
    }
}

#[test]
fn a_script_without_the_token_learns_whether_ceph_has_a_pool() {
    for has_pool in [false, true] {
        let mut inputs = healthy_cluster(3, 0);
        inputs.reports.ceph =
            has_pool.then(|| Reading::now(crate::snapshot::CephStorage::default()));

        let verdict = inputs.into_snapshot(0).verdict_only();
        assert_eq!(verdict.has_ceph_pool, has_pool);
        assert!(verdict.ceph.is_none());
    }
}

#[test]
fn a_node_that_has_never_read_its_cluster_does_not_call_it_fine() {
    let mut inputs = healthy_cluster(1, 0);
    inputs.cluster = None;

    assert_eq!(inputs.into_snapshot(0).health.level, Level::Busy);
}

#[test]
fn a_dead_collector_is_one_warning() {
    let mut inputs = healthy_cluster(3, 3);
    inputs.election.as_mut().unwrap().at_ms -= 300_000;
    inputs.cluster.as_mut().unwrap().at_ms -= 300_000;

    assert_eq!(kinds(&inputs.into_snapshot(0)), ["stale"]);
}

#[test]
fn stale_data_can_be_acknowledged_but_a_dead_collector_is_never_fine() {
    for (health_age_ms, level) in [(0, Level::Ok), (300_000, Level::Busy)] {
        let mut inputs = healthy_cluster(3, 3);
        inputs.cluster.as_mut().unwrap().at_ms -= 300_000;
        let own = inputs.reports.nodes.get_mut(&inputs.own_name).unwrap();
        let health = own.health.as_mut().unwrap();
        health.at_ms -= health_age_ms;
        health.value.acknowledged = [format!("stale@{}", inputs.own_name)].into();

        assert_eq!(inputs.into_snapshot(0).health.level, level);
    }
}

#[test]
fn a_stale_source_keeps_its_data_and_is_a_warning() {
    let mut inputs = healthy_cluster(3, 3);
    inputs.cluster.as_mut().unwrap().at_ms -= 300_000;

    let snapshot = inputs.into_snapshot(0);

    assert_eq!(snapshot.health.level, Level::Warning);
    assert!(
        snapshot.findings[0]
            .message
            .contains("not answered for 5 min")
    );
    assert_eq!(snapshot.election.has_quorum, None);
    assert_eq!(snapshot.nodes.len(), 3);
}

#[test]
fn announced_servers_are_listed_last_and_a_failed_one_is_a_problem() {
    let server = |name: &str, stage: &str, has_failed| ServerProgress {
        name: name.to_owned(),
        setup: Some(Setup {
            stage: stage.to_owned(),
            step: None,
            reason: Some("no disk".to_owned()),
            has_failed,
        }),
        ..ServerProgress::default()
    };
    let mut inputs = healthy_cluster(1, 0);
    inputs.arrivals = Some(Reading::now(ArrivalsReading(vec![
        server("A", "install", false),
        server("B", "identity", false),
        server("C", "install", true),
    ])));

    let snapshot = inputs.into_snapshot(0);

    let states: Vec<_> = snapshot
        .nodes
        .iter()
        .map(|it| json_name(it.state))
        .collect();
    assert_eq!(states, ["online", "installing", "joining", "failed"]);
    assert_eq!(
        snapshot.findings[0].message,
        "its setup has stopped: no disk"
    );
}

fn health_of<'a>(inputs: &'a mut Inputs, node: &str) -> &'a mut Option<Reading<HealthReading>> {
    &mut inputs.reports.nodes.get_mut(node).unwrap().health
}

#[test]
fn green_needs_fresh_results_of_every_node_and_of_a_master() {
    let changes: [fn(&mut Inputs); 3] = [
        |inputs| *health_of(inputs, "node-2") = None,
        |inputs| health_of(inputs, "node-2").as_mut().unwrap().at_ms -= 31_000,
        |inputs| {
            health_of(inputs, "node-0")
                .as_mut()
                .unwrap()
                .value
                .covers_site = false;
        },
    ];
    for change in changes {
        let mut inputs = healthy_cluster(3, 0);
        change(&mut inputs);

        let snapshot = inputs.into_snapshot(0);

        assert_eq!(snapshot.health.level, Level::Busy);
        assert!(
            snapshot
                .promises
                .iter()
                .any(|it| it.state == PromiseState::Unknown)
        );
    }
}

#[test]
fn one_nodes_problem_is_the_state_of_the_site() {
    for (state, level) in [
        (PromiseState::Acknowledged, Level::Ok),
        (PromiseState::Pending, Level::Busy),
        (PromiseState::Unknown, Level::Warning),
        (PromiseState::Warning, Level::Warning),
        (PromiseState::Failed, Level::Error),
    ] {
        let mut inputs = healthy_cluster(3, 0);
        let health = &mut health_of(&mut inputs, "node-1").as_mut().unwrap().value;
        health.results[2]
            .problems
            .push(Problem::new(state, "id", "text"));

        let snapshot = inputs.into_snapshot(0);

        assert_eq!(snapshot.health.level, level);
        assert_eq!(snapshot.promises[2].state, state);
        assert_eq!(
            snapshot.findings.len() + snapshot.promises[2].notes.len(),
            1
        );
    }
}
