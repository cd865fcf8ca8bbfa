//! Stand-in: a Master in a folder (support/master.rs). What takes too long at the enrolment, whose 12 minutes are seven seconds here.

use cias_firstboot::cluster::enrol::protocol::MasterMessage;

use crate::support::master::Master;
use crate::support::wire::until;

/// The most that the program takes.
const HURRY: u32 = 100;

/// The file with the nodes' keys, before any node came.
const BEFORE: &str = "ssh-rsa AAAA admin\n";

#[test]
fn a_node_that_says_nothing_more_is_taken_back_and_the_next_has_its_turn() {
    let Some(master) = Master::in_a_hurry("open", "", HURRY) else {
        return;
    };
    let silent = master.lets_in(1);
    assert!(
        master
            .read("etc/pve/priv/authorized_keys")
            .contains("pve-rack-a-1-1")
    );
    until("the way back", || {
        master.read("etc/pve/priv/authorized_keys") == BEFORE
    });
    assert!(
        master.log().contains("12 minutes went by"),
        "{}",
        master.log()
    );
    master.lets_in(2);
    drop(silent);
}

#[test]
fn a_node_that_waits_for_its_turn_for_too_long_is_told_to_ask_again() {
    let Some(master) = Master::in_a_hurry("open", "", HURRY) else {
        return;
    };
    // One that joins, for longer than any may: as a process that hangs.
    let turn = cias_host::files::try_lock(&master.path("run/cias/join.lock"), String::new).unwrap();
    let mut waiting = master.asks(master.ask(1));
    let last = loop {
        match waiting.hears() {
            MasterMessage::Wait(_) => {}
            other => break other,
        }
    };
    let MasterMessage::Refused(refused) = last else {
        panic!("{last:?}")
    };
    assert!(
        refused.reason.contains("for too long now: ask again") && !refused.is_final,
        "{refused:?}"
    );
    assert_eq!(master.read("etc/pve/priv/authorized_keys"), BEFORE);
    drop(turn);
    master.lets_in(1);
}
