use super::*;

const AT: fn(u64) -> Duration = Duration::from_secs;
const NEVER: Duration = Duration::ZERO;

const SHARED: u32 = 101;
const LOCAL: u32 = 102;
const PINNED: u32 = 103;

fn terms() -> Terms {
    let guests = [(LOCAL, Handling::Local), (PINNED, Handling::Pinned)].into();
    Terms {
        guests,
        local_grace: AT(600),
        is_exempt: false,
    }
}

fn exempt() -> Terms {
    Terms {
        is_exempt: true,
        ..terms()
    }
}

/// A node whose heartbeat with [`policy`] was last answered at 100 s.
fn leased() -> Kept {
    let mut state = Kept::default();
    state.life.revive(AT(95));
    state.announce(terms(), NEVER, AT(95));
    answer(&mut state, 100);
    state
}

fn answer(state: &mut Kept, at: u64) {
    state.life.draw(Nonce(at), AT(at));
    state.life.prolong(Nonce(at), AT(at));
    state.announce(state.announced.clone(), NEVER, AT(at));
}

fn running(state: &Kept, quorate_at: Duration, now: u64) -> Vec<u32> {
    [SHARED, LOCAL, PINNED]
        .into_iter()
        .filter(|id| state.may_run(*id, quorate_at, AT(now)))
        .collect()
}

#[test]
fn a_local_guest_runs_on_a_node_that_is_cut_off_until_its_grace_is_over() {
    let state = leased();
    assert_eq!(running(&state, NEVER, 109), [SHARED, LOCAL, PINNED]);
    assert_eq!(running(&state, NEVER, 110), [LOCAL, PINNED]);
    assert_eq!(running(&state, NEVER, 699), [LOCAL, PINNED]);
    assert_eq!(running(&state, NEVER, 700), [PINNED]);
}

#[test]
fn a_local_guest_needs_no_master_while_its_node_has_quorum() {
    assert_eq!(running(&leased(), AT(9000), 9010), [LOCAL, PINNED]);
}

#[test]
fn a_new_setting_thaws_nothing_on_a_node_that_is_cut_off() {
    let mut state = leased();
    state.announce(exempt(), NEVER, AT(150));
    // A Master that hears the node again answers its heartbeats, and quorum comes back.
    answer(&mut state, 160);
    state.announce(exempt(), AT(161), AT(161));
    assert_eq!(running(&state, AT(161), 162), [LOCAL, PINNED]);
}

#[test]
fn freezing_stops_once_a_master_has_heard_of_it_and_resumes_at_once() {
    let mut state = leased();
    state.announce(exempt(), NEVER, AT(101));
    assert_eq!(running(&state, NEVER, 9000), [PINNED]);

    answer(&mut state, 102);
    assert_eq!(running(&state, NEVER, 9000), [SHARED, LOCAL, PINNED]);

    state.announce(terms(), NEVER, AT(200));
    assert_eq!(running(&state, NEVER, 200), [LOCAL, PINNED]);
}

#[test]
fn a_guest_that_was_never_to_be_frozen_gets_its_whole_grace_when_that_changes() {
    let mut state = leased();
    state.announce(
        Terms {
            guests: [(LOCAL, Handling::Pinned)].into(),
            ..Terms::default()
        },
        NEVER,
        AT(101),
    );
    answer(&mut state, 102);

    state.announce(terms(), NEVER, AT(103));
    assert_eq!(running(&state, NEVER, 600), [LOCAL]);
}

#[test]
fn the_state_of_an_earlier_version_opens_and_its_promise_is_kept() {
    let published = r#"{"life":{"end":{"secs":110,"nanos":0}},"frozen":[101],"is_armed":true,"trouble":null,
        "pulse":{"guests":[101],"has_life":false,"is_guarded":true,"memory":8192}}"#;
    let mut state: Kept = serde_json::from_str(published).unwrap();
    state.announce(exempt(), NEVER, AT(150));

    assert_eq!(running(&state, NEVER, 150), [0; 0]);
    assert!(state.holds_writes());
}
