//! A pinned or a lone founder meets a cluster of its site.

use super::*;

const PINNED: u8 = 101;

fn add_member(network: &mut TestNetwork) {
    let index = network.power_on(0, |_| ());
    network.servers[index].set_member(false, network.now);
}

fn add_lone_master(network: &mut TestNetwork) {
    let index = network.power_on(50, |_| ());
    network.serve(index);
    network.servers[index].set_alone(true);
}

#[test]
fn a_pinned_founder_listens_briefly_only_while_its_port_is_known_to_forward() {
    for (forwards, loses_link, is_elected) in [
        (true, false, true),
        (false, false, false),
        (true, true, false),
    ] {
        let mut network = TestNetwork::new();
        network.power_on(PINNED, |_| ());
        if forwards {
            network.servers[0].set_forwarding(network.now);
        }
        network.servers[0].set_carrier(!loses_link, network.now);
        network.servers[0].set_carrier(true, network.now);
        network.run(15 * SECOND);
        assert_eq!(
            network.has_reported(0, &DiscoveryEvent::Elected),
            is_elected
        );
    }
}

#[test]
fn a_pinned_founder_creates_no_cluster_beside_a_member_without_a_master() {
    let mut network = TestNetwork::new();
    network.power_on(PINNED, |_| ());
    network.servers[0].set_forwarding(network.now);
    add_member(&mut network);
    network.run(300 * SECOND);
    assert_eq!(network.phases()[0], DiscoveryPhase::Candidate);

    network.servers.pop();
    network.run(900 * SECOND);
    assert_eq!(
        network.phases(),
        [DiscoveryPhase::Candidate],
        "nor while that is off"
    );
}

#[test]
fn a_lone_master_takes_only_a_living_member_for_a_larger_cluster() {
    let hears_larger = |network: &TestNetwork| {
        network.servers[0]
            .node_of_larger_cluster(network.now)
            .is_some()
    };
    let mut network = TestNetwork::new();
    add_lone_master(&mut network);
    add_lone_master(&mut network);
    network.run(30 * SECOND);
    assert!(!hears_larger(&network), "the other is no larger");

    network.servers.pop();
    network.run(60 * SECOND);
    add_member(&mut network);
    network.run(10 * SECOND);
    assert!(hears_larger(&network), "even without its Master");

    network.servers.pop();
    network.run(60 * SECOND);
    for frame in network.frames.clone() {
        network.servers[0].receive(&frame, network.now);
    }
    assert!(!hears_larger(&network), "old frames prove nothing");
}
