use super::*;
use cias_election::master::self_fencing::FencingClass;

const AT: fn(u64) -> Duration = Duration::from_secs;
const NEVER: Duration = Duration::ZERO;

const SHARED: u32 = 101;
const LOCAL: u32 = 102;
const PINNED: u32 = 103;

fn policy() -> FencingPolicy {
    let guests = [(LOCAL, FencingClass::Local), (PINNED, FencingClass::Pinned)].into();
    FencingPolicy {
        guests,
        local_grace: AT(600),
        is_exempt: false,
    }
}

fn exempt_policy() -> FencingPolicy {
    FencingPolicy {
        is_exempt: true,
        ..policy()
    }
}

/// A node whose heartbeat with [`policy`] was last answered at 100 s.
fn node_with_lease() -> FencingState {
    let mut state = FencingState::default();
    state.lease.renew_from(AT(95));
    state.announce_policy(policy(), NEVER, AT(95));
    grant_lease(&mut state, 100);
    state
}

fn grant_lease(state: &mut FencingState, at: u64) {
    state.lease.note_heartbeat(Nonce(at), AT(at));
    state.lease.extend(Nonce(at), AT(at));
    state.announce_policy(state.announced_policy.clone(), NEVER, AT(at));
}

fn guests_that_may_run(state: &FencingState, quorate_at: Duration, now: u64) -> Vec<u32> {
    [SHARED, LOCAL, PINNED]
        .into_iter()
        .filter(|id| state.may_run(*id, quorate_at, AT(now)))
        .collect()
}

#[test]
fn a_local_guest_runs_on_a_node_that_is_cut_off_until_its_grace_is_over() {
    let state = node_with_lease();
    assert_eq!(
        guests_that_may_run(&state, NEVER, 109),
        [SHARED, LOCAL, PINNED]
    );
    assert_eq!(guests_that_may_run(&state, NEVER, 110), [LOCAL, PINNED]);
    assert_eq!(guests_that_may_run(&state, NEVER, 699), [LOCAL, PINNED]);
    assert_eq!(guests_that_may_run(&state, NEVER, 700), [PINNED]);
}

#[test]
fn a_local_guest_needs_no_master_while_its_node_has_quorum() {
    assert_eq!(
        guests_that_may_run(&node_with_lease(), AT(9000), 9010),
        [LOCAL, PINNED]
    );
}

#[test]
fn a_new_setting_thaws_nothing_on_a_node_that_is_cut_off() {
    let mut state = node_with_lease();
    state.announce_policy(exempt_policy(), NEVER, AT(150));
    // A Master that hears the node again answers its heartbeats, and quorum comes back.
    grant_lease(&mut state, 160);
    state.announce_policy(exempt_policy(), AT(161), AT(161));
    assert_eq!(guests_that_may_run(&state, AT(161), 162), [LOCAL, PINNED]);
}

#[test]
fn freezing_stops_once_a_master_has_heard_of_it_and_resumes_at_once() {
    let mut state = node_with_lease();
    state.announce_policy(exempt_policy(), NEVER, AT(101));
    assert_eq!(guests_that_may_run(&state, NEVER, 9000), [PINNED]);

    grant_lease(&mut state, 102);
    assert_eq!(
        guests_that_may_run(&state, NEVER, 9000),
        [SHARED, LOCAL, PINNED]
    );

    state.announce_policy(policy(), NEVER, AT(200));
    assert_eq!(guests_that_may_run(&state, NEVER, 200), [LOCAL, PINNED]);
}

#[test]
fn a_guest_that_was_never_to_be_frozen_gets_its_whole_grace_when_that_changes() {
    let mut state = node_with_lease();
    state.announce_policy(
        FencingPolicy {
            guests: [(LOCAL, FencingClass::Pinned)].into(),
            ..FencingPolicy::default()
        },
        NEVER,
        AT(101),
    );
    grant_lease(&mut state, 102);

    state.announce_policy(policy(), NEVER, AT(103));
    assert_eq!(guests_that_may_run(&state, NEVER, 600), [LOCAL]);
}

#[test]
fn a_guest_on_shared_storage_is_thawed_only_for_a_reason() {
    let mut state = node_with_lease();
    state.last_without_lease = AT(90);
    let mut hosted = HostedGuests::default();
    hosted.storage_answered.insert(SHARED, AT(90));
    assert_eq!(state.reason_to_thaw(SHARED, &hosted), None);
    assert!(state.reason_to_thaw(LOCAL, &hosted).is_some());

    hosted.storage_answered.insert(SHARED, AT(91));
    assert!(
        state
            .reason_to_thaw(SHARED, &hosted)
            .unwrap()
            .contains("storage answers")
    );

    hosted.storage_answered.clear();
    state.is_thaw_forced = true;
    assert!(
        state
            .reason_to_thaw(SHARED, &hosted)
            .unwrap()
            .contains("cias thaw")
    );

    hosted.shutting_down.insert(SHARED);
    assert!(
        state
            .reason_to_thaw(SHARED, &hosted)
            .unwrap()
            .contains("shut down")
    );
}
