use cias_cluster::testing::voting::single_voter_view;
use cias_election::founder::MachineId;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::self_fencing::local_grace;
use cias_election::master::state::ElectorPhase;
use cias_election::master::wire::PeerStatus;
use cias_site::testing::{example_site, example_with};

use super::*;

const AT: fn(u64) -> Duration = Duration::from_secs;

fn members(others: &[(&str, u8)]) -> Members {
    serde_json::from_str(&cias_host::testing::cluster::members(
        "a",
        1,
        &[&[("a", 1)], others].concat(),
    ))
    .unwrap()
}

/// The view at the time `now` of a node that `heard` this heartbeat from the node b.
fn view_at(now: u64, leads: Option<u64>, heard: u64, heartbeat: Heartbeat) -> ElectorView {
    let status = PeerStatus {
        name: "b".to_owned(),
        ..PeerStatus::default()
    };
    let peer = ElectionPeer {
        status,
        last_heard: AT(heard),
        heartbeat: Some((AT(heard), heartbeat)),
    };
    ElectorView {
        written_at: AT(now),
        peers: [(MachineId([1; 16]), peer)].into(),
        leading_since: leads.map(AT),
        ..single_voter_view(ElectorPhase::Master)
    }
}

fn view(leads: Option<u64>, heard: u64, is_fenced: bool) -> ElectorView {
    view_at(
        200,
        leads,
        heard,
        Heartbeat {
            is_fenced,
            ..Heartbeat::default()
        },
    )
}

/// The heartbeat of a node with one local guest, whose own site file restores after this many
/// `minutes`.
fn with_local_guest(minutes: u64) -> Heartbeat {
    Heartbeat {
        guests: [102].into(),
        fencing_classes: [(102, FencingClass::Local)].into(),
        local_grace: local_grace(Duration::from_mins(minutes)),
        is_fenced: true,
        ..Heartbeat::default()
    }
}

#[test]
fn guests_are_taken_only_from_a_node_that_is_known_to_have_stopped_them() {
    let site = example_site();
    for (what, view, online, declared, wanted) in [
        (
            "unreachable for 45 s",
            view(Some(0), 155, true),
            177,
            0,
            Some(true),
        ),
        ("for 44 s", view(Some(0), 156, true), 177, 190, None),
        ("a new Master", view(Some(156), 100, true), 100, 0, None),
        ("no Master", view(None, 100, true), 100, 0, None),
        ("still online", view(Some(0), 100, true), 200, 0, None),
        (
            "it ran without its election daemon",
            view(Some(0), 100, true),
            190,
            0,
            Some(false),
        ),
        (
            "no watchdog",
            view(Some(0), 100, false),
            100,
            0,
            Some(false),
        ),
        (
            "declared dead",
            view(Some(0), 100, false),
            100,
            150,
            Some(true),
        ),
        (
            "it was back since",
            view(Some(0), 100, false),
            160,
            150,
            Some(false),
        ),
    ] {
        let mut absences = AbsenceTracker::default();
        absences.observe_members(&site, &members(&[("b", 1)]), AT(online));
        absences.declare_dead("b", AT(declared));
        let lost = absences.lost_nodes(&site, &view, &members(&[("b", u8::from(online == 200))]));
        assert_eq!(
            lost.get("b")
                .map(|lost| lost.is_fenced || lost.declared_dead_at.is_some()),
            wanted,
            "{what}"
        );
    }
}

#[test]
fn the_site_sets_how_long_the_master_waits() {
    let site = example_with("[guests]\ntakeover_seconds = 100\n");
    for (heard, is_lost) in [(100, true), (101, false)] {
        let lost = AbsenceTracker::default().lost_nodes(
            &site,
            &view(Some(0), heard, true),
            &members(&[("b", 0)]),
        );
        assert_eq!(lost.contains_key("b"), is_lost);
    }
}

#[test]
fn local_guests_are_restored_only_after_both_sides_times() {
    use LocalGuestState::{Frozen, MayRun, Overdue, ToRestore};
    const SOONER: &str = "[guests]\nrestore_minutes = 5\n";
    const AUTO: &str = "[guests]\nrestore_minutes = 'auto'\n[watch]\nminutes = 30\n";
    const DEFAULT: &str = "[proxmox]\nversion = '3.2'\n";

    for (what, keys, own_minutes, now, leads, requested, c_online, wanted) in [
        ("a pulled cable", AUTO, 30, 120, 0, false, 1, MayRun),
        ("the watcher is early", AUTO, 30, 1700, 0, true, 1, MayRun),
        (
            "the watcher has a reason to wait",
            AUTO,
            30,
            1800,
            0,
            false,
            1,
            Overdue,
        ),
        ("the watcher asks", AUTO, 30, 1800, 0, true, 1, ToRestore),
        (
            "a new Master waits again",
            AUTO,
            30,
            1800,
            900,
            true,
            1,
            MayRun,
        ),
        ("sooner", SOONER, 5, 300, 0, false, 1, ToRestore),
        (
            "sooner only by the Master's file",
            SOONER,
            30,
            300,
            0,
            false,
            1,
            MayRun,
        ),
        (
            "sooner only by the node's file",
            AUTO,
            5,
            300,
            0,
            true,
            1,
            Frozen,
        ),
        (
            "several nodes are unreachable",
            SOONER,
            5,
            300,
            0,
            false,
            0,
            Overdue,
        ),
        ("never", DEFAULT, 30, 9000, 0, true, 1, Frozen),
    ] {
        let site = example_with(keys);
        let mut absences = AbsenceTracker::default();
        absences.observe_members(&site, &members(&[("b", 1)]), AT(22));
        if requested {
            absences.request_restore("b", AT(now));
        }

        let view = view_at(now, Some(leads), 0, with_local_guest(own_minutes));
        let lost = absences.lost_nodes(&site, &view, &members(&[("b", 0), ("c", c_online)]));
        assert_eq!(lost["b"].local_guests, wanted, "{what}");
    }
}

#[test]
fn a_guest_that_is_never_frozen_leaves_the_master_unsure_and_one_in_a_backup_has_not_run() {
    let fencing_classes = [(103, FencingClass::Pinned), (104, FencingClass::BackupOnly)].into();
    let heartbeat = Heartbeat {
        guests: [103, 104].into(),
        fencing_classes,
        is_fenced: true,
        ..Heartbeat::default()
    };
    let view = view_at(200, Some(0), 0, heartbeat);
    let lost = AbsenceTracker::default().lost_nodes(&example_site(), &view, &members(&[("b", 0)]));

    assert_eq!(lost["b"].certainty(), FencingCertainty::Unsure);
    assert_eq!(
        lost["b"].running_guests,
        Some([(103, FencingClass::Pinned)].into())
    );
}

#[test]
fn the_quorum_is_not_lowered_against_nodes_that_may_have_one() {
    let two = members(&[("b", 0)]);
    let three = members(&[("b", 0), ("c", 0)]);
    for (members, heard, declared, wanted) in [
        (&two, 100, 0, true),
        (&two, 199, 0, false),
        (&three, 100, 0, false),
        (&three, 100, 150, true),
    ] {
        let mut absences = AbsenceTracker::default();
        absences.declare_dead("c", AT(declared));
        let lost = absences.lost_nodes(&example_site(), &view(Some(0), heard, true), members);
        assert_eq!(may_lower_quorum(members, &lost), wanted, "{members:?}");
    }
}
