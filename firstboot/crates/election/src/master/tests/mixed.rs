//! Clusters of old (`o`) and new (`n`) nodes, as during an upgrade. The first node is the Master.

use super::cluster::MixedCluster;
use super::{SECONDS, envelope, id, released, votes_file};
use crate::master::message::{Ballot, ElectionMessage};
use crate::master::votes_file::{PersistentState, VotesFile};
use crate::master::wire::{CampaignObstacle, ShutdownScope};

const MIXES_OF_THREE: [&str; 8] = ["ooo", "oon", "ono", "onn", "noo", "non", "nno", "nnn"];

#[test]
fn every_mix_replaces_a_master_that_is_cut_off_and_takes_it_back() {
    for mix in MIXES_OF_THREE
        .into_iter()
        .chain(["onono", "nonon", "nnooo", "oonnn"])
    {
        let mut cluster = MixedCluster::new(mix);
        cluster.cut_off(0);
        cluster.run(SECONDS(5));
        assert_eq!(cluster.master(), Some(1), "{mix}");

        cluster.blocked.clear();
        cluster.run(SECONDS(7));
        assert!(cluster.is_unanimous(), "{mix}");
        assert_eq!(
            cluster.ballot(0),
            Ballot {
                term: 2,
                voted_for: Some(id(1))
            },
            "{mix}"
        );
    }
}

#[test]
fn a_master_that_sends_but_does_not_receive_is_replaced() {
    // An old voter stays bound to an old Master, so those mixes have no successor.
    for (mix, is_replaced) in [
        ("nnn", true),
        ("noo", true),
        ("non", true),
        ("nno", true),
        ("onn", true),
        ("ooo", false),
    ] {
        let mut cluster = MixedCluster::new(mix);
        cluster.deafen(0);
        // An old Master's requests are ignored only once keepalived has named a candidate.
        cluster.run(SECONDS(if mix.starts_with('n') { 8 } else { 11 }));
        assert_eq!(cluster.master(), is_replaced.then_some(1), "{mix}");

        cluster.run(SECONDS(60));
        assert_eq!(cluster.master(), is_replaced.then_some(1), "{mix}");
    }
}

#[test]
fn a_node_that_was_cut_off_votes_for_the_master_again() {
    // The term afterwards: an old node raises its own, and only a new Master moves past that.
    for (mix, term) in [
        ("nnn", Some(1)),
        ("ono", Some(1)),
        ("non", Some(3)),
        ("ooo", None),
    ] {
        let mut cluster = MixedCluster::new(mix);
        // Node 1 hears the other voter, so keepalived makes it a candidate.
        cluster.blocked.extend([(0, 1), (1, 0), (1, 2)]);
        cluster.run(SECONDS(8));
        cluster.blocked.clear();
        cluster.run(SECONDS(30));

        assert_eq!(cluster.master(), Some(0), "{mix}");
        assert_eq!(
            cluster.is_unanimous().then(|| cluster.ballot(0).term),
            term,
            "{mix}"
        );
    }
}

#[test]
fn a_master_goes_on_in_its_term_after_an_outage_of_the_switch() {
    for mix in ["nnn", "noo", "onn"] {
        let mut cluster = MixedCluster::new(mix);
        cluster.numbers().for_each(|number| cluster.cut_off(number));
        cluster.run(SECONDS(60));
        assert_eq!(cluster.master(), None, "{mix}");

        cluster.blocked.clear();
        cluster.run(SECONDS(5));
        assert_eq!(
            (cluster.master(), cluster.ballot(0).term),
            (Some(0), 1),
            "{mix}"
        );
    }
}

#[test]
fn no_mix_has_two_masters_under_random_one_way_faults() {
    let larger = ["on", "no", "nnoo", "onon", "ononn", "nonoo", "nnnnn"];
    for mix in MIXES_OF_THREE.into_iter().chain(larger) {
        for seed in 0..2 {
            let mut cluster = MixedCluster::new(mix);
            let mut rng = fastrand::Rng::with_seed(seed);
            for _ in 0..12 {
                let links = cluster
                    .numbers()
                    .flat_map(|from| cluster.numbers().map(move |to| (from, to)));
                let share = rng.f64() * 0.7;
                cluster.blocked = links.filter(|_| rng.f64() < share).collect();
                cluster.run(SECONDS(rng.u64(1..12)));
            }

            cluster.blocked.clear();
            cluster.run(SECONDS(60));
            assert!(cluster.master().is_some(), "{mix}, seed {seed}");
        }
    }
}

#[test]
fn an_old_node_reads_a_status_with_the_new_fields() {
    let plain = envelope(&votes_file(3), ElectionMessage::Hello);
    let mut new = plain.clone();
    (new.status.shutdown, new.status.obstacle) = (
        Some(ShutdownScope::Site),
        Some(CampaignObstacle::CannotSave),
    );
    assert_eq!(released::pass_through::<released::Letter, _>(&new), plain);
}

#[test]
fn each_release_reads_the_votes_file_of_the_other() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("votes");
    let new = PersistentState {
        has_peers: true,
        ..votes_file(2)
    };
    VotesFile::open(path.clone()).unwrap().0.save(&new).unwrap();
    assert_eq!(VotesFile::open(path.clone()).unwrap().1, Some(new));

    let file = std::fs::read_to_string(&path).unwrap();
    let (_checksum, slot) = file
        .lines()
        .next()
        .unwrap()
        .trim_end()
        .split_once(' ')
        .unwrap();
    let (_, as_old): (usize, released::Memory) = serde_json::from_str(slot).unwrap();
    let rewritten = serde_json::to_string(&as_old).unwrap();
    assert_eq!(
        serde_json::from_str::<PersistentState>(&rewritten).unwrap(),
        votes_file(2)
    );
}
