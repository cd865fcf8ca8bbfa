//! The Master's default route in a real kernel.

use std::net::UdpSocket;

use cias_host::failpoint;
use cias_host::system::System;
use cias_host::testing::Tree;
use cias_host::testing::network::{in_new_network, shell};
use cias_site::testing::example_with;

use super::{needs_update, update};
use crate::testing::{WAN_SETTINGS, site_with_gateway};
use crate::transitions::repair_routes;
use crate::wan_route::{self, WanRoute};

/// The source address that a new connection to `destination` gets. Nothing is sent.
fn source_for(destination: &str) -> String {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect((destination, 53)).unwrap();
    socket.local_addr().unwrap().ip().to_string()
}

#[test]
fn the_masters_own_connections_bypass_the_gateway_vm_and_its_answers_to_forwarded_clients_do_not() {
    cias_host::needs_root!();
    in_new_network(|| {
        let tree = Tree::from_text("/etc/\n");
        let site = site_with_gateway();
        let runner = cias_platform::programs::quiet_runner();
        let system = System::new(tree.root(), &runner);
        shell(
            "ip link add vmbr0 up type bridge
             ip address add 10.254.0.1/8 dev vmbr0
             ip route add default via 10.0.0.254",
        );
        assert!(
            !needs_update(&system, &site).unwrap(),
            "it is not the Master"
        );

        shell("ip address add 10.254.0.254/32 dev vmbr0; ip address add 192.0.2.101/24 dev vmbr0");
        WanRoute::of(&site.network).unwrap().add(&runner).unwrap();
        assert_eq!(source_for("198.51.100.7"), "10.254.0.1");
        update(&system, &site).unwrap();

        assert_eq!(source_for("198.51.100.7"), "192.0.2.101");
        assert!(shell("ip route get 198.51.100.7").contains("via 192.0.2.1 "));
        assert_eq!(source_for("10.254.1.1"), "10.254.0.1");
        assert_eq!(source_for("192.0.2.50"), "192.0.2.101");
        for client in ["198.51.100.7", "192.0.2.50"] {
            let reply = shell(&format!("ip route get {client} from 10.254.0.254"));
            assert!(reply.contains("via 10.0.0.254 "), "{reply}");
        }

        for (change, source) in [("add", "10.254.0.1"), ("del", "192.0.2.101")] {
            shell(&format!("ip route {change} 203.0.113.0/24 via 10.0.0.9"));
            update(&system, &site).unwrap();
            assert_eq!(
                source_for("203.0.113.5"),
                source,
                "after the administrator's `ip route {change}`"
            );
            assert!(!needs_update(&system, &site).unwrap());
        }

        update(&system, &example_with(WAN_SETTINGS)).unwrap();
        assert_eq!(
            source_for("198.51.100.7"),
            "10.254.0.1",
            "the site has no gateway VM any more"
        );

        update(&system, &site).unwrap();
        wan_route::remove(&runner).unwrap();
        let left = shell("ip rule show; ip route show table all");
        assert!(
            !left.contains("table 732") && !left.contains("lookup 732"),
            "{left}"
        );
    });
}

#[test]
fn a_promotion_or_a_demotion_that_is_cut_short_is_finished_by_the_agent_or_the_next_of_either() {
    cias_host::needs_root!();
    in_new_network(|| {
        let tree = Tree::from_text("/run/cias/\n");
        let site = site_with_gateway();
        let runner = cias_platform::programs::quiet_runner();
        let system = System::new(tree.root(), &runner);
        shell(
            "ip link add vmbr0 up type bridge
             ip address add 10.254.0.1/8 dev vmbr0
             ip address add 192.0.2.101/24 dev vmbr0
             ip route add default via 10.0.0.254",
        );
        let change = |is_master: bool| {
            if is_master {
                WanRoute::of(&site.network).unwrap().add(&runner).unwrap();
                update(&system, &site).unwrap();
            } else {
                wan_route::remove(&runner).unwrap();
            }
        };
        // A table that no rule selects has no effect.
        let routing = |is_master: bool| {
            let routes = is_master.then(|| shell("ip -4 route show table all"));
            shell("ip rule show") + &routes.unwrap_or_default().replace(" linkdown", "")
        };
        let wanted = [false, true].map(|is_master| {
            change(is_master);
            routing(is_master)
        });

        for (first, next) in [(true, true), (true, false), (false, true), (false, false)] {
            // The odd points are those after a command.
            for point in (1..).step_by(2) {
                change(!first);
                let was_cut = failpoint::cut_at(point, || change(first));
                change(next);
                assert_eq!(
                    routing(next),
                    wanted[usize::from(next)],
                    "{first} {next} {point}"
                );
                if !was_cut {
                    assert!(point > 1);
                    break;
                }
            }
        }

        for is_master in [true, false] {
            for point in (1..).step_by(2) {
                shell("ip address replace 192.0.2.101/24 dev vmbr0");
                change(!is_master);
                if !is_master {
                    shell("ip address delete 192.0.2.101/24 dev vmbr0");
                }
                let was_cut = failpoint::cut_at(point, || change(is_master));
                repair_routes(&system, &site).unwrap();
                update(&system, &site).unwrap();
                let wanted = &wanted[usize::from(is_master)];
                assert_eq!(routing(is_master), *wanted, "{is_master} {point}");
                assert_eq!(wan_route::has_rule(&runner).unwrap(), is_master);
                if !was_cut {
                    break;
                }
            }
        }
    });
}
