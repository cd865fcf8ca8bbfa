use std::time::Duration;

use cias_host::failpoint::{Precaution, leaving_out};
use cias_site::RestoreTime;

use super::plan::{AdminCommand, BackgroundNoise, Fault, NEVER, ScheduleStep, StepTarget};
use super::*;

/// How many seeds a search tries. It begins at a seed that is known to show the fault, so it
/// normally ends at once. But every change to the daemon or the simulator changes the runs.
const SEARCHED_SEEDS: u64 = 100;

const TWO_MASTERS: &str = "have their ports open at the same time";
const LOST_WRITES: &str = "serves without what was written in term 2";

fn report(seed: u64, runs: u64, defect: Option<ElectorSeededDefect>) -> ElectorSimulationReport {
    simulate(
        &ElectorSimulationOptions {
            runs,
            seed,
            nodes: None,
            defect,
        },
        |_| (),
    )
    .unwrap()
}

fn second(number: u64) -> Duration {
    Duration::from_secs(number)
}

/// A fault of one node, from one second to another or for ever.
fn fault(node: usize, fault: Fault, from: u64, until: Option<u64>) -> ScheduleStep {
    ScheduleStep::fault(
        second(from),
        until.map_or(NEVER, second),
        StepTarget::Server(node),
        fault,
    )
}

fn assert_keeps_all_promises(plan: &ElectorRunPlan) {
    let outcome = world::run(plan, true);
    assert_eq!(outcome.violation, None, "{}", outcome.events.join("\n"));
}

/// The plan must keep all promises, and break the one that `wanted` names once the precaution is
/// left out.
fn assert_needs(precaution: Precaution, plan: &ElectorRunPlan, wanted: &str) {
    assert_keeps_all_promises(plan);

    let outcome = leaving_out(&[precaution], || world::run(plan, true));
    assert!(
        outcome
            .violation
            .is_some_and(|broken| broken.contains(wanted)),
        "{}",
        outcome.events.join("\n")
    );
}

#[test]
fn a_repaired_founder_that_boots_without_network_needs_the_wait_after_a_boot() {
    let steps = vec![
        fault(0, Fault::PowerCut, 20, Some(90)),
        ScheduleStep::command(
            second(25),
            StepTarget::Server(1),
            AdminCommand::PromoteAlone,
        ),
        ScheduleStep::command(second(30), StepTarget::Server(0), AdminCommand::Dead),
        fault(0, Fault::Cut, 90, Some(200)),
    ];
    assert_needs(
        Precaution::WaitAfterBoot,
        &ElectorRunPlan::scripted(2, steps),
        TWO_MASTERS,
    );
}

#[test]
fn a_master_that_sends_but_does_not_receive_needs_check_quorum() {
    let plan = ElectorRunPlan::scripted(3, vec![fault(0, Fault::Deaf, 20, None)]);
    assert_needs(
        Precaution::CheckQuorum,
        &plan,
        "no Master, although node1, node2 were connected for 15 s",
    );
}

#[test]
fn a_node_that_was_cut_off_for_eight_seconds_needs_the_pre_vote() {
    let plan = ElectorRunPlan::scripted(3, vec![fault(2, Fault::Cut, 20, Some(28))]);
    assert_needs(
        Precaution::PreVote,
        &plan,
        "node2 has not got its vote back",
    );
}

#[test]
fn a_node_that_is_cut_off_needs_to_freeze_its_guests() {
    let plan = ElectorRunPlan::scripted(3, vec![fault(2, Fault::Cut, 20, Some(90))]);
    assert_needs(Precaution::Freeze, &plan, "guest 103 runs twice");
}

#[test]
fn a_frozen_node_that_is_told_to_leave_its_guests_alone_needs_the_ownership_check() {
    let steps = vec![
        fault(2, Fault::Cut, 20, Some(90)),
        fault(2, Fault::TakeoverLeave, 80, None),
    ];
    // While a local guest still runs there, the daemon would not restart to read the new site file.
    let plan = ElectorRunPlan {
        restore: RestoreTime::Minutes(0),
        ..ElectorRunPlan::scripted(3, steps)
    };
    assert_needs(Precaution::OwnershipCheck, &plan, "runs twice");
}

#[test]
fn candidates_that_asked_in_vain_are_back_in_time_when_the_switch_is() {
    let switch_is_down = ScheduleStep::fault(second(20), second(29), StepTarget::All, Fault::Cut);
    assert_keeps_all_promises(&ElectorRunPlan::scripted(
        3,
        vec![fault(0, Fault::PowerCut, 20, None), switch_is_down],
    ));
}

/// With write barriers, each saved vote waits until the disk has emptied its cache.
#[test]
fn votes_keep_their_deadlines_on_disks_that_take_a_second_to_flush() {
    let steps = [
        fault(0, Fault::PowerCut, 30, None),
        fault(0, Fault::Shutdown, 30, Some(90)),
        fault(2, Fault::Shutdown, 30, Some(90)),
        ScheduleStep::command(second(30), StepTarget::Server(1), AdminCommand::Switch),
    ];
    for milliseconds in [250, 500, 750, 1000] {
        for step in steps {
            let plan = ElectorRunPlan {
                flush_time: Duration::from_millis(milliseconds),
                ..ElectorRunPlan::scripted(3, vec![step])
            };
            let outcome = world::run(&plan, true);
            let events = outcome.events.join("\n");
            let context = format!("{milliseconds} ms, {step}:\n{events}");
            assert_eq!(outcome.violation, None, "{context}");
            assert!(!events.contains("is LeaseExpired"), "{context}");
        }
    }
}

/// The three nodes that return reach the Master, but are a majority of Proxmox VE without it, with
/// its old files.
#[test]
fn nodes_that_return_with_outdated_files_get_no_lease() {
    let mut steps = vec![
        ScheduleStep::command(
            second(25),
            StepTarget::Server(3),
            AdminCommand::PromoteAlone,
        ),
        fault(3, Fault::CorosyncCut, 100, None),
    ];
    for (node, back) in [(0, 110), (1, 120), (2, 130)] {
        steps.push(fault(node, Fault::PowerCut, 20, Some(back)));
        steps.push(ScheduleStep::command(
            second(30),
            StepTarget::Server(node),
            AdminCommand::Dead,
        ));
    }
    assert_keeps_all_promises(&ElectorRunPlan::scripted(4, steps));
}

/// In a site of two, local guests are never restored. The third node changes that, and must not get
/// them frozen.
#[test]
fn a_local_guest_runs_on_when_its_node_is_cut_off_right_after_a_third_one_has_joined() {
    let steps = vec![
        ScheduleStep::command(second(20), StepTarget::Server(2), AdminCommand::Join),
        fault(1, Fault::Cut, 21, None),
    ];
    assert_keeps_all_promises(&ElectorRunPlan {
        initial_nodes: 2,
        ..ElectorRunPlan::scripted(3, steps)
    });
}

/// A fault need not be known to be found: the random schedules hit each one.
#[test]
fn drawn_schedules_miss_each_precaution_of_the_election() {
    let precautions: [(Precaution, u64); 3] = [
        (Precaution::WaitAfterBoot, 4),
        (Precaution::CheckQuorum, 7),
        (Precaution::PreVote, 5),
    ];
    for (precaution, first_seed) in precautions {
        let breaks = |seed: &u64| {
            world::run(&ElectorRunPlan::draw(*seed, None, None), false)
                .violation
                .is_some()
        };
        let found = leaving_out(&[precaution], || {
            (first_seed..first_seed + SEARCHED_SEEDS).find(breaks)
        });

        let seed = found.unwrap_or_else(|| panic!("{precaution:?} is not missed"));
        assert_keeps_all_promises(&ElectorRunPlan::draw(seed, None, None));
    }
}

#[test]
fn each_defect_is_found() {
    let master_is_cut_off = ElectorRunPlan::scripted(3, vec![fault(0, Fault::Cut, 20, None)]);
    let daemons_stall = ElectorRunPlan {
        noise: BackgroundNoise {
            max_stall: second(9),
            ..BackgroundNoise::default()
        },
        ..ElectorRunPlan::scripted(
            3,
            vec![ScheduleStep::command(
                second(300),
                StepTarget::Server(0),
                AdminCommand::Release,
            )],
        )
    };
    let voter_restarts = ElectorRunPlan::scripted(
        3,
        vec![
            fault(0, Fault::ApartFrom(1), 20, Some(200)),
            fault(2, Fault::DaemonKilled, 20, Some(200)),
        ],
    );
    let former_master_returns = ElectorRunPlan::scripted(
        3,
        vec![
            fault(0, Fault::Cut, 20, Some(70)),
            fault(1, Fault::PowerCut, 40, None),
            fault(2, Fault::PowerCut, 40, Some(45)),
        ],
    );
    let two_masters_fail = ElectorRunPlan::scripted(
        3,
        vec![
            fault(0, Fault::Cut, 20, Some(40)),
            fault(1, Fault::PowerCut, 60, None),
        ],
    );

    for (defect, plan, wanted) in [
        (
            ElectorSeededDefect::NoLease,
            &master_is_cut_off,
            TWO_MASTERS,
        ),
        (
            ElectorSeededDefect::LongGate,
            &master_is_cut_off,
            TWO_MASTERS,
        ),
        (
            ElectorSeededDefect::TermFromAnswer,
            &daemons_stall,
            TWO_MASTERS,
        ),
        (
            ElectorSeededDefect::ForgottenVote,
            &voter_restarts,
            TWO_MASTERS,
        ),
        (
            ElectorSeededDefect::ForgottenReign,
            &former_master_returns,
            LOST_WRITES,
        ),
        (ElectorSeededDefect::NoCopy, &two_masters_fail, LOST_WRITES),
    ] {
        let breaks = |seed: &u64| {
            let outcome = world::run(
                &ElectorRunPlan {
                    seed: *seed,
                    defect: Some(defect),
                    ..plan.clone()
                },
                false,
            );
            outcome
                .violation
                .is_some_and(|broken| broken.contains(wanted))
        };
        let seed = (0..SEARCHED_SEEDS)
            .find(breaks)
            .unwrap_or_else(|| panic!("{defect:?} is not found"));
        assert_keeps_all_promises(&ElectorRunPlan {
            seed,
            ..plan.clone()
        });
    }
}

#[test]
fn a_failure_is_shown_with_its_seed_and_schedule() {
    let failed = report(7, SEARCHED_SEEDS, Some(ElectorSeededDefect::NoLease));
    let found = failed.counter_example.as_ref().unwrap();

    let shown = failed.to_text();
    assert!(
        shown.contains(&format!("--runs 1 --seed {} --defect no-lease", found.seed)),
        "{shown}"
    );
    assert!(
        found.schedule.len() > 1 && found.schedule.iter().all(|step| shown.contains(step)),
        "{shown}"
    );
    assert!(
        found
            .events
            .last()
            .is_some_and(|last| last.ends_with(&found.violation)),
        "{shown}"
    );
}

#[test]
fn drawn_schedules_keep_all_promises() {
    let report = report(15, 12, None);
    assert!(report.counter_example.is_none(), "{}", report.to_text());
    assert!(report.outage.is_some());
}

/// No reset ends the hang here, so the Master wakes up a minute after another node took over.
#[test]
fn without_a_watchdog_the_lease_alone_fences_a_master_that_hangs() {
    for hang in [Fault::Hang, Fault::DaemonStalls, Fault::Cut] {
        let plan = ElectorRunPlan {
            has_ha_manager: true,
            ..ElectorRunPlan::scripted(3, vec![fault(0, hang, 20, Some(90))])
        };
        let outcome = world::run(&plan, true);
        let events = outcome.events.join("\n");
        assert_eq!(outcome.violation, None, "{events}");
        assert!(events.contains("serves in term 2"), "{events}");
        assert!(!events.contains("gives guest"), "{events}");

        let without_lease = ElectorRunPlan {
            defect: Some(ElectorSeededDefect::NoLease),
            ..plan
        };
        let violation = world::run(&without_lease, false).violation;
        assert!(violation.is_some_and(|broken| broken.contains(TWO_MASTERS)));
    }
}

#[test]
fn drawn_schedules_keep_all_promises_without_a_watchdog() {
    for seed in 15..19 {
        assert_keeps_all_promises(&ElectorRunPlan {
            has_ha_manager: true,
            ..ElectorRunPlan::draw(seed, None, None)
        });
    }
}
