use std::net::Ipv4Addr;

use cias_cluster::testing::voting::single_voter_view;
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::{PeerStatus, ShutdownScope};
use cias_host::testing::Tree;
use cias_host::testing::cluster::put;

use super::must_wait_before_power_off;
use crate::elector::shutdown;

fn id(number: u8) -> MachineId {
    MachineId([number; 16])
}

/// The view of the first of these nodes: `w` works, `h` halts, `s` has announced the site's
/// shutdown, and `l` has ended its services.
fn view(nodes: &str) -> ElectorView {
    let mut statuses = nodes.chars().map(|state| PeerStatus {
        address: Some(Ipv4Addr::LOCALHOST),
        priority: 50,
        is_leaving: state == 'l',
        shutdown: match state {
            'h' => Some(ShutdownScope::Node),
            's' => Some(ShutdownScope::Site),
            _ => None,
        },
        ..PeerStatus::default()
    });

    let mut view = single_voter_view(ElectorPhase::Voter);
    let ids = (0..).take(nodes.len()).map(id);
    view.voter_set.as_mut().unwrap().voters = VoteWeights::new(ids, id(0));
    view.status = statuses.next().unwrap();
    for (number, status) in (1..).zip(statuses) {
        view.peers.insert(
            id(number),
            ElectionPeer {
                status,
                last_heard: view.written_at,
                heartbeat: None,
            },
        );
    }
    view
}

#[test]
fn the_site_shuts_down_if_all_nodes_halt_or_one_has_announced_it() {
    for (nodes, is_site_shutdown, must_wait) in [
        ("lww", false, true),
        ("lhw", false, true),
        ("lhh", true, true),
        ("lsw", true, true),
        ("llh", true, true),
        ("lll", true, false),
    ] {
        let view = view(nodes);
        assert_eq!(view.is_site_shutdown(), is_site_shutdown, "{nodes}");
        assert_eq!(must_wait_before_power_off(&view), must_wait, "{nodes}");
    }
}

#[test]
fn a_shutdown_is_read_from_the_runlevel_the_end_of_the_services_and_the_announcement() {
    // The first fields of a `struct utmp`: the type, padding, and for a runlevel the new and the
    // former one.
    let record = |start: &[u8]| [start, &vec![0; 384 - start.len()]].concat();
    let tree = Tree::from_text("/run/cias/\n");
    let root = tree.root();
    assert_eq!(shutdown::detect_shutdown(&root), None);

    for (runlevel, wanted) in [
        (b'2', None),
        (b'0', Some(ShutdownScope::Node)),
        (b'6', Some(ShutdownScope::Node)),
    ] {
        let boot = record(&[2]);
        let login = record(&[7, 0, 0, 0, b'0']);
        put(
            &root.path("/run/utmp"),
            [boot, login, record(&[1, 0, 0, 0, runlevel, b'2'])].concat(),
        );
        assert_eq!(shutdown::detect_shutdown(&root), wanted);
    }

    put(&root.path("/run/utmp"), "");
    put(&root.path("/run/cias/services-ended"), "");
    assert_eq!(shutdown::detect_shutdown(&root), Some(ShutdownScope::Node));

    shutdown::announce_site_shutdown(&root).unwrap();
    assert_eq!(shutdown::detect_shutdown(&root), Some(ShutdownScope::Site));
}
