//! What the keys for VLANs, the MTU and time servers do on a node.

use crate::support::by_hand::by_hand;
use crate::support::node::{Node, PINNED_FOUNDER};

const TAGGED_LAN: &str = "[network]\nvlan = 20\nguest_vlans = [30]\nmtu = 9000\n";

const INTERFACES: &str = "etc/network/interfaces";

#[test]
fn a_server_uses_the_vlan_before_and_after_it_has_an_identity() {
    for (role, exit_code, method) in [("", 6, "manual"), (PINNED_FOUNDER, 0, "static")] {
        let node = Node::new("fresh-node", &format!("{role}{TAGGED_LAN}"));
        node.assert_exit(exit_code, &["run", "--stage", "identity"]);

        let text = node.read(INTERFACES);
        let stanzas: Vec<&str> = text.split("\n\n").collect();
        let [.., bond, lan, guests] = stanzas[..] else {
            panic!("{text}");
        };
        assert!(
            bond.ends_with("\n\tpost-up ip link set dev bond0 mtu 9000 || true"),
            "{text}"
        );
        assert!(
            lan.starts_with(&format!("auto vmbr0\niface vmbr0 inet {method}\n")),
            "{text}"
        );
        assert!(
            guests.starts_with("auto vmbr30\niface vmbr30 inet manual\n"),
            "{text}"
        );

        for (stanza, vlan) in [(lan, 20), (guests, 30)] {
            let lines =
                format!("name bond0.{vlan} type vlan id {vlan}\n\tbridge_ports bond0.{vlan}\n");
            assert!(stanza.contains(&lines), "{text}");
        }

        // The agent finds the VLAN in this file.
        assert_eq!(
            cias_host::interfaces::configured_vlan(&node.root()),
            Some(20)
        );
    }
}

#[test]
fn setup_brings_the_vlans_up_even_on_a_server_that_has_a_bond() {
    let node = by_hand(&format!("{PINNED_FOUNDER}{TAGGED_LAN}"));
    std::fs::create_dir_all(node.path("sys/class/net/bond0")).unwrap();
    node.assert_exit(0, &["setup", "--yes"]);

    let calls = node.read("calls");
    assert!(
        calls.contains("ifdown vmbr0\nifup bond0\nifup vmbr0\nifup vmbr30\n"),
        "{calls}"
    );
}

#[test]
fn an_mtu_that_the_bond_does_not_have_is_a_warning() {
    for (found, is_warned) in [("1500", true), ("9000", false)] {
        let node = Node::new("fresh-node", &format!("{PINNED_FOUNDER}{TAGGED_LAN}"));
        node.assert_exit(0, &["run", "--stage", "identity"]);
        node.put("sys/class/net/bond0/mtu", found);

        let (_, printed) = node.assert_exit(0, &["run"]);
        let warning = format!("network.mtu: found {found} on bond0, wanted 9000");
        assert_eq!(printed.contains(&warning), is_warned, "{printed}");
    }
}

#[test]
fn ntpd_is_restarted_only_when_its_servers_change() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let stock = "server 0.debian.pool.ntp.org iburst\n";
    node.put("etc/init.d/ntp", "");
    node.put("etc/ntp.conf", stock);
    node.assert_exit(0, &["run"]);
    assert_eq!(node.read("etc/ntp.conf"), stock);

    for (server, restarts) in [("192.0.2.1", 1), ("192.0.2.1", 1), ("192.0.2.2", 2)] {
        node.site(&format!("{PINNED_FOUNDER}[network]\nntp = ['{server}']\n"));
        node.assert_exit(0, &["run"]);

        let conf = node.read("etc/ntp.conf");
        let servers: Vec<&str> = conf
            .lines()
            .filter_map(|line| line.strip_prefix("server ")?.split(' ').next())
            .collect();
        assert_eq!(servers, [server], "{conf}");
        assert_eq!(
            node.read("calls")
                .matches("invoke-rc.d ntp restart")
                .count(),
            restarts
        );
    }
}
