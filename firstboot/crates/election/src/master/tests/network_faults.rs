//! Clusters whose network loses frames. The first node is the Master.

use super::cluster::TestCluster;
use super::{SECONDS, id};
use crate::master::message::Ballot;

#[test]
fn a_master_that_is_cut_off_is_replaced_and_taken_back() {
    for count in [3, 5] {
        let mut cluster = TestCluster::new(count);
        cluster.cut_off(0);
        cluster.run(SECONDS(5));
        assert_eq!(cluster.master(), Some(1), "{count} nodes");

        cluster.blocked.clear();
        cluster.run(SECONDS(7));
        assert!(cluster.is_unanimous(), "{count} nodes");
        let wanted = Ballot {
            term: 2,
            voted_for: Some(id(1)),
        };
        assert_eq!(cluster.ballot(0), wanted, "{count} nodes");
    }
}

#[test]
fn a_master_that_sends_but_does_not_receive_is_replaced() {
    let mut cluster = TestCluster::new(3);
    cluster.deafen(0);
    cluster.run(SECONDS(8));
    assert_eq!(cluster.master(), Some(1));

    cluster.run(SECONDS(60));
    assert_eq!(cluster.master(), Some(1));
}

#[test]
fn a_node_that_was_cut_off_votes_for_the_master_again() {
    let mut cluster = TestCluster::new(3);
    // Node 1 hears the other voter, so keepalived makes it a candidate.
    cluster.blocked.extend([(0, 1), (1, 0), (1, 2)]);
    cluster.run(SECONDS(8));
    cluster.blocked.clear();
    cluster.run(SECONDS(30));

    assert_eq!((cluster.master(), cluster.ballot(0).term), (Some(0), 1));
    assert!(cluster.is_unanimous());
}

#[test]
fn a_master_goes_on_in_its_term_after_an_outage_of_the_switch() {
    let mut cluster = TestCluster::new(3);
    cluster.numbers().for_each(|number| cluster.cut_off(number));
    cluster.run(SECONDS(60));
    assert_eq!(cluster.master(), None);

    cluster.blocked.clear();
    cluster.run(SECONDS(5));
    assert_eq!((cluster.master(), cluster.ballot(0).term), (Some(0), 1));
}

#[test]
fn there_are_never_two_masters_under_random_one_way_faults() {
    for count in 2..=5 {
        for seed in 0..4 {
            let mut cluster = TestCluster::new(count);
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
            assert!(cluster.master().is_some(), "{count} nodes, seed {seed}");
        }
    }
}
