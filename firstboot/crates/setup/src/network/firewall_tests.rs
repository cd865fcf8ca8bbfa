//! The firewall with real iptables, between two network namespaces.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::os::fd::AsRawFd;

use cias_cluster::peers::{self, ClusterPeer};
use cias_host::system::System;
use cias_host::testing::Tree;
use cias_host::testing::network::{in_new_network, shell};
use cias_site::testing::example_with;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn};

use super::firewall;

const PORTS: RangeInclusive<u16> = 9418..=9426;

const ALL: [u16; 7] = [9419, 9420, 9421, 9422, 9423, 9424, 9425];
const ALL_BUT_WEB_VIEW: [u16; 6] = [9419, 9420, 9421, 9422, 9423, 9424];

const OPEN: &str = "[moosefs]\nclosed = false\n";

const OWN: &str = "10.254.0.1";
const VIP: &str = "10.254.0.254";
const WAN: &str = "192.0.2.101";

const NODE: &str = "10.254.1.1";
const NODE_BY_HAND: &str = "10.9.9.9";
const GUEST: &str = "10.0.1.1";
const ADMIN: &str = "10.0.0.50";
const GATEWAY: &str = "10.0.0.254";
const GUEST_BEHIND_NAT: &str = "192.0.2.104";
const OUTSIDER: &str = "192.0.2.50";

/// The ports of [`PORTS`] that a client at `from` cannot reach at `to`.
fn closed_ports(from: &str, to: &str) -> Vec<u16> {
    let address =
        |host: &str, port| SockaddrIn::from(SocketAddrV4::new(host.parse().unwrap(), port));
    let is_closed = |port: &u16| {
        let client = socket::socket(
            AddressFamily::Inet,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC,
            None,
        )
        .unwrap();
        socket::bind(client.as_raw_fd(), &address(from, 0)).unwrap();
        match socket::connect(client.as_raw_fd(), &address(to, *port)).map_err(std::io::Error::from)
        {
            Ok(()) => false,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => true,
            Err(error) => panic!("{from} to {to}:{port}: {error}"),
        }
    };
    PORTS.filter(is_closed).collect()
}

/// Runs `test` on a Master that listens on all [`PORTS`].
fn on_master(test: impl FnOnce(&System) + Send) {
    in_new_network(|| {
        let tree = Tree::from_text(
            "/usr/sbin/mfsmaster = x\n/sbin/iptables-restore = x\n/var/lib/cias/\n",
        );
        let host = cias_platform::programs::quiet_runner();
        shell(&format!(
            "ip link add vmbr0 up type bridge forward_delay 0
             for address in {OWN}/8 {VIP}/32 {WAN}/24; do ip address add $address dev vmbr0; done"
        ));
        let _listeners: Vec<_> = PORTS
            .map(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap())
            .collect();
        test(&System::new(tree.root(), &host));
    });
}

/// Runs `test` on a machine that is plugged into the calling thread's bridge, and has the addresses
/// of all clients.
fn on_client(test: impl FnOnce() + Send) {
    let master = nix::unistd::gettid();
    in_new_network(|| {
        let port = format!("port{}", nix::unistd::gettid());
        shell(&format!(
            "ip link add eth0 address 52:54:00:00:00:02 up type veth peer name {port} netns {master}
             nsenter --net=/proc/{master}/ns/net ip link set {port} master vmbr0 up
             for address in {NODE}/8 {NODE_BY_HAND}/8 {GUEST}/8 {ADMIN}/8 {GATEWAY}/8 {OUTSIDER}/24 {GUEST_BEHIND_NAT}/24
             do ip address add $address dev eth0; done"
        ));
        test();
    });
}

#[test]
fn only_nodes_reach_the_storage_and_the_wan_address_offers_nothing() {
    cias_host::needs_root!();
    on_master(|system| {
        let site = example_with(OPEN);
        let address = NODE_BY_HAND.parse().unwrap();
        let member = ClusterPeer {
            name: "by-hand".to_owned(),
            address,
            keys: None,
            in_maintenance: false,
        };
        peers::save(&system.root, &[member]).unwrap();
        on_client(|| assert_eq!(closed_ports(GUEST, VIP), [0; 0], "without the firewall"));

        firewall::apply(system, &site).unwrap();

        on_client(|| {
            for to in [OWN, VIP] {
                assert_eq!(closed_ports(NODE, to), [0; 0]);
                assert_eq!(closed_ports(NODE_BY_HAND, to), [0; 0]);
                assert_eq!(closed_ports(GUEST, to), ALL);
            }
            assert_eq!(closed_ports(OUTSIDER, WAN), ALL);
            assert_eq!(closed_ports(OUTSIDER, VIP), ALL);
        });
        for own in ["127.0.0.1", WAN] {
            TcpStream::connect((own, 9421)).unwrap();
        }
    });
}

#[test]
fn the_rules_follow_the_site_file_and_come_back_after_a_flush() {
    cias_host::needs_root!();
    on_master(|system| {
        let foreign = "-A INPUT -p udp -m udp --dport 7 -j DROP";
        shell(&format!("iptables {foreign}"));
        firewall::apply(system, &example_with(OPEN)).unwrap();
        let site = example_with(
            "[moosefs]\nclosed = false\nnetworks = [\"10.254.0.0/16\", \"10.0.1.0/24\"]\nwan_web_view = true\n",
        );

        for change in ["true", "iptables -F cias-access", "iptables -D INPUT 1"] {
            shell(change);
            assert!(firewall::is_due(system, &site).unwrap(), "{change}");
            firewall::apply(system, &site).unwrap();

            let rules = shell("iptables -S INPUT");
            assert!(
                rules.contains(foreign) && rules.matches("-j cias-access").count() == 1,
                "{rules}"
            );
        }
        on_client(|| {
            assert_eq!(closed_ports(GUEST, VIP), [0; 0]);
            assert_eq!(closed_ports(NODE_BY_HAND, VIP), ALL, "it is no member here");
            assert_eq!(closed_ports(OUTSIDER, WAN), ALL_BUT_WEB_VIEW);
        });
    });
}

#[test]
fn administrators_reach_the_web_view_and_guests_do_not() {
    cias_host::needs_root!();
    let admin = format!("[status_page]\nadmin_networks = ['{ADMIN}']\n");
    let gateway = format!(
        "[gateway]\nkind = 'appliance'\nproxmox_address = '192.0.2.102'\n\
         vm_addresses = ['{GUEST_BEHIND_NAT}']\nnetmask = '255.255.255.0'\ngateway = '192.0.2.1'\n"
    );
    let on_wan = format!("{gateway}[moosefs]\nwan_web_view = true\n");

    on_master(|system| {
        for (more, admitted) in [
            (admin, &[(ADMIN, VIP)][..]),
            (gateway, &[(GATEWAY, VIP), (OUTSIDER, VIP)]),
            (on_wan, &[(GATEWAY, VIP), (OUTSIDER, VIP), (OUTSIDER, WAN)]),
        ] {
            firewall::apply(system, &example_with(&more)).unwrap();
            on_client(|| {
                for (from, to) in [
                    (ADMIN, VIP),
                    (GATEWAY, VIP),
                    (OUTSIDER, VIP),
                    (OUTSIDER, WAN),
                    (GUEST, VIP),
                    (GUEST, WAN),
                    (GUEST_BEHIND_NAT, WAN),
                ] {
                    let wanted: &[u16] = if admitted.contains(&(from, to)) {
                        &ALL_BUT_WEB_VIEW
                    } else {
                        &ALL
                    };
                    assert_eq!(closed_ports(from, to), wanted, "{from} to {to}: {more}");
                }
            });
        }
    });
}

#[test]
fn a_lan_that_may_mount_as_a_whole_does_not_get_the_web_view() {
    cias_host::needs_root!();
    on_master(|system| {
        let site = example_with(&format!(
            "{OPEN}networks = ['10.0.0.0/8']\n[status_page]\nadmin_networks = ['{ADMIN}']\n"
        ));
        firewall::apply(system, &site).unwrap();
        on_client(|| {
            assert_eq!(closed_ports(GUEST, VIP), [9425]);
            assert_eq!(closed_ports(ADMIN, VIP), [0; 0]);
        });
    });
}

#[test]
fn closed_storage_admits_only_nodes_and_named_clients_until_it_is_opened() {
    cias_host::needs_root!();
    on_master(|system| {
        let site = example_with(&format!(
            "[moosefs]\nclosed = true\nclients = ['{ADMIN}']\n[gateway]\nkind = 'appliance'\n\
             proxmox_address = '192.0.2.102'\nnetmask = '255.255.255.0'\ngateway = '192.0.2.1'\n"
        ));
        let member = ClusterPeer {
            name: "by-hand".to_owned(),
            address: NODE_BY_HAND.parse().unwrap(),
            keys: None,
            in_maintenance: false,
        };
        peers::save(&system.root, &[member]).unwrap();

        firewall::apply(system, &site).unwrap();
        on_client(|| {
            assert_eq!(closed_ports(NODE_BY_HAND, VIP), [0; 0]);
            assert_eq!(closed_ports(NODE_BY_HAND, WAN), ALL);
            assert_eq!(closed_ports(ADMIN, VIP), [9419, 9420, 9423, 9424, 9425]);
            assert_eq!(closed_ports(GUEST, VIP), ALL);
            let all_but_failover = [9419, 9420, 9421, 9422, 9423, 9425];
            assert_eq!(closed_ports(NODE, VIP), all_but_failover, "a free address");
            for through_gateway in [GATEWAY, OUTSIDER] {
                assert_eq!(closed_ports(through_gateway, VIP), ALL_BUT_WEB_VIEW);
            }
        });
        for change in ["iptables -F FORWARD", "iptables -F cias-forward"] {
            assert!(!firewall::is_due(system, &site).unwrap());
            shell(change);
            assert!(firewall::is_due(system, &site).unwrap(), "{change}");
            firewall::apply(system, &site).unwrap();
        }

        firewall::apply(system, &example_with(OPEN)).unwrap();
        assert!(!shell("iptables -S").contains("-A cias-forward"));
        on_client(|| assert_eq!(closed_ports(NODE, VIP), [0; 0]));
    });
}
