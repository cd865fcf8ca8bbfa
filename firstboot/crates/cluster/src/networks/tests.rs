use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use cias_host::testing::cluster::put;
use cias_host::testing::network::{in_new_network, shell};
use cias_host::testing::{Tree, assert_fails};
use cias_platform::cluster::testing::corosync_conf;
use cias_platform::programs::{Pve9Fake, quiet_runner};
use cias_site::testing::{example_site, example_with};

use super::*;
use crate::testing::networks::{LOCAL_CONF, NODE_A, NODE_B, commands, identity, site, two_nodes};

fn two_nodes_with_one_link() -> Tree {
    let tree = two_nodes(1);
    put(&tree.root().path(LOCAL_CONF), corosync_conf(&["a", "b"]));
    tree
}

/// The administrator has moved corosync's only link to the site's second network.
fn two_nodes_with_moved_link() -> Tree {
    let tree = two_nodes(1);
    let conf = corosync_conf(&["a", "b"]).replace("10.254.0.", "172.16.0.");
    put(&tree.root().path(LOCAL_CONF), conf);
    tree
}

#[test]
fn a_new_node_joins_on_the_network_of_the_only_link_or_is_told_why_not() {
    let tree = two_nodes_with_moved_link();
    let of_master = links::for_joining(&tree.root(), "b", NODE_B).unwrap();
    let own = links::matching(&commands(), NODE_A, NODE_B, &of_master).unwrap();
    assert_eq!(own, [(0, Ipv4Addr::new(172, 16, 0, 1))].into());

    let only_lan =
        Pve9Fake::default().prints("ip addr show up", "inet 10.254.0.1/8 scope global vmbr0\n");
    assert_fails(
        links::matching(&only_lan, NODE_A, NODE_B, &of_master),
        ErrorClass::TryLater,
        "no address for corosync's link 0, on which the Master is 172.16.0.2",
    );
}

#[test]
fn an_only_link_off_the_lan_keeps_its_network_and_shows_that_a_node_is_not_off() {
    let tree = two_nodes_with_moved_link();
    assert_fails(
        changes::require_safe(
            &commands().on(tree.root()),
            &identity(),
            &site(""),
            &example_site(),
        ),
        ErrorClass::Refused,
        "would lose 172.16.0.1",
    );
    assert_fails(
        links::refuse_if_online(&tree.root(), |name| name == "b"),
        ErrorClass::Refused,
        "b is not off",
    );
}

#[test]
fn a_new_node_is_told_no_links_if_the_lan_is_the_only_one() {
    let links_of_b = |tree: &Tree| links::for_joining(&tree.root(), "b", NODE_B).unwrap();
    assert_eq!(
        links_of_b(&two_nodes(1)),
        [(0, NODE_B), (1, Ipv4Addr::new(172, 16, 0, 2))].into()
    );
    let tree = two_nodes_with_one_link();
    assert!(links_of_b(&tree).is_empty());

    let by_name = corosync_conf(&["a", "b"]).replace("10.254.0.2", "b");
    put(&tree.root().path(LOCAL_CONF), by_name);
    assert!(links_of_b(&tree).is_empty());
}

#[test]
fn a_node_that_corosync_reaches_on_a_second_link_is_not_off() {
    let take_b_for_off = |tree: &Tree| links::refuse_if_online(&tree.root(), |name| name == "b");
    assert_fails(
        take_b_for_off(&two_nodes(1)),
        ErrorClass::Refused,
        "b is not off",
    );
    take_b_for_off(&two_nodes(0)).unwrap();
    take_b_for_off(&two_nodes_with_one_link()).unwrap();
}

#[test]
fn a_change_must_fit_the_links_the_bridges_and_the_platform() {
    let apply = |tree: &Tree, old: &Site, new: &Site| {
        changes::require_safe(&commands().on(tree.root()), &identity(), old, new)
    };
    let (one_link, two_links) = (two_nodes_with_one_link(), two_nodes(1));
    let (none, plain) = (example_site(), site(""));
    let linked = site("carries = ['corosync']");
    apply(&one_link, &none, &plain).unwrap();
    apply(&one_link, &linked, &none).unwrap();
    apply(&two_links, &plain, &linked).unwrap();

    let untagged = site("carries = ['guests']");
    let tagged = site("carries = ['guests']\nvlan = 7");
    let replaced =
        example_with("[[networks]]\nname = 'dmz'\nports = ['igb']\ncarries = ['guests']\n");
    let pve3 = Tree::from_text("/etc/\n");
    for (result, wanted) in [
        (apply(&one_link, &plain, &linked), "no link at 172.16.0.1"),
        (apply(&two_links, &plain, &none), "would lose 172.16.0.1"),
        (apply(&one_link, &untagged, &tagged), "from vmbr1 to vmbr7"),
        (
            apply(&one_link, &untagged, &replaced),
            "dmz would get the bridge",
        ),
        (apply(&pve3, &plain, &linked), "only one link"),
    ] {
        assert_fails(result, ErrorClass::Refused, wanted);
    }
}

/// An entry that gives node `b` its own address in the network.
const OWN_ADDRESS_OF_B: &str =
    "[[nodes.machine]]\nserial = 'B'\naddress = '10.254.0.2'\nother_addresses = ['172.16.9.7']";

#[test]
fn a_peer_is_looked_for_at_the_address_in_its_entry() {
    let site = site(&format!("carries = ['corosync']\n{OWN_ADDRESS_OF_B}"));
    let fake = commands().fails("ping -n -c 1 -w 2 -s 1472 172.16.9.7", 1, "");
    let subnet = site.networks[0].subnet.unwrap();
    let answering =
        |subnet| answering_nodes(&fake, &site, subnet, &[NODE_A, NODE_B], 1500).unwrap();
    assert_eq!(answering(subnet), [NODE_A].into());
    assert_eq!(answering(site.network.lan), [NODE_A, NODE_B].into());
}

#[test]
fn no_node_loses_an_address_that_corosync_or_ceph_uses_even_while_it_is_off() {
    let give_b_its_own = |tree: &Tree, keys: &str| {
        let new = site(&format!("{keys}\n{OWN_ADDRESS_OF_B}"));
        changes::require_safe(&commands().on(tree.root()), &identity(), &site(keys), &new)
    };
    let one_link = two_nodes_with_one_link();
    give_b_its_own(&one_link, "carries = ['migration']").unwrap();
    assert_fails(
        give_b_its_own(&two_nodes(0), "carries = ['corosync']"),
        ErrorClass::Refused,
        "b would lose 172.16.0.2, which corosync uses",
    );
    for traffic in ["ceph", "ceph-replication"] {
        let keys =
            format!("carries = ['{traffic}']\n[moosefs]\nenable = false\n[ceph]\nenable = true");
        assert_fails(
            give_b_its_own(&one_link, &keys),
            ErrorClass::Refused,
            "b would lose 172.16.0.2, which Ceph uses",
        );
    }

    let ceph = site(&format!(
        "carries = ['ceph']\n[moosefs]\nenable = false\n[ceph]\nenable = true\n{OWN_ADDRESS_OF_B}"
    ));
    assert_eq!(ceph.ceph_address_of(NODE_B), Ipv4Addr::new(172, 16, 9, 7));
}

#[test]
fn no_node_gets_an_address_that_another_still_has() {
    let tree = two_nodes_with_one_link();
    // Node `a` has booted with 172.16.0.1.
    let change = |old: [&str; 2], new: [&str; 2]| {
        let [old, new] = [old, new].map(|[a, b]| {
            site(&format!(
                "carries = ['moosefs']\n[role]\nfounder.serial = 'A'\n\
                 [[nodes.machine]]\nserial = 'A'\naddress = '{NODE_A}'\nother_addresses = ['172.16.{a}']\n\
                 [[nodes.machine]]\nserial = 'B'\naddress = '{NODE_B}'\nother_addresses = ['172.16.{b}']"
            ))
        });
        changes::require_safe(&commands().on(tree.root()), &identity(), &old, &new)
    };

    change(["0.1", "9.2"], ["9.1", "9.3"]).unwrap();
    for (old, new, wanted) in [
        (["0.1", "9.2"], ["9.2", "0.1"], "which a still has"),
        (["0.1", "9.2"], ["9.2", "9.3"], "a would get 172.16.9.2"),
        (["9.1", "9.2"], ["9.1", "0.1"], "b would get 172.16.0.1"),
    ] {
        assert_fails(change(old, new), ErrorClass::Refused, wanted);
    }
}

#[test]
fn migrations_move_once_all_nodes_answer_and_an_administrators_change_stays() {
    let tree = two_nodes(1);
    let file = tree.root().path("/etc/pve/datacenter.cfg");
    let update = |fake: &Pve9Fake, site: &Site| {
        migration::update(&fake.on(tree.root()), site).unwrap();
        std::fs::read_to_string(&file).unwrap_or_default()
    };
    let wanting = site("carries = ['migration']");
    let ours = "migration: secure,network=172.16.0.0/16\n";

    let without_b = commands().fails("ping -n -c 1 -w 2 -s 1472 172.16.0.2", 1, "");
    assert_eq!(update(&without_b, &wanting), "");
    assert_eq!(update(&commands(), &wanting), ours);
    assert_eq!(update(&commands(), &site("")), "migration: secure\n");
    assert_eq!(update(&commands(), &wanting), ours);

    put(&file, "keyboard: de\n");
    assert_eq!(update(&commands(), &wanting), "keyboard: de\n");
}

/// Updates the routes of the node whose network the calling thread is in.
fn update_routes(site: &Site, node: Ipv4Addr) {
    let tree = two_nodes(1);
    let runner = quiet_runner();
    moosefs_routes::update(&System::new(tree.root(), &runner), site, node, 9422).unwrap();
}

fn configure_node(number: u8) -> String {
    format!(
        "echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter
         ip address add 10.254.0.{number}/8 dev lan; ip link set lan up
         ip address add 172.16.0.{number}/16 dev back; ip link set back up"
    )
}

#[test]
fn a_chunkservers_connection_uses_its_network_and_survives_the_loss_of_it() {
    cias_host::needs_root!();
    let site = site("carries = ['moosefs']");
    in_new_network(|| {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 9422)).unwrap();
        let thread = nix::unistd::gettid();
        let on_b = |script: &str| {
            shell(&format!(
                "nsenter --net=/proc/{thread}/ns/net sh -ec '{script}'"
            ))
        };

        in_new_network(|| {
            for name in ["lan", "back"] {
                shell(&format!(
                    "ip link add {name} type veth peer name {name} netns {thread}"
                ));
            }
            shell(&configure_node(1));
            on_b(&configure_node(2));
            let uses_network = |port: &str| {
                shell(&format!("ip route get {NODE_B} ipproto tcp {port}")).contains("dev back")
            };

            update_routes(&site, NODE_A);
            assert!(uses_network("dport 9422") && uses_network("sport 9422"));
            assert!(!uses_network("dport 9421"));
            let timeout = Duration::from_secs(20);
            let mut client = TcpStream::connect_timeout(&(NODE_B, 9422).into(), timeout).unwrap();
            let (mut server, sender) = listener.accept().unwrap();
            assert_eq!(sender.ip(), NODE_A);

            on_b("ip link set back down");
            client.write_all(b"x").unwrap();
            server.set_read_timeout(Some(timeout / 40)).unwrap();
            server.read_exact(&mut [0]).unwrap_err();
            update_routes(&site, NODE_A);
            server.set_read_timeout(Some(timeout)).unwrap();
            server.read_exact(&mut [0]).unwrap();

            on_b("ip link set back up");
            shell("ip neighbour flush dev back");
            update_routes(&site, NODE_A);
            assert!(uses_network("dport 9422"));
            update_routes(&example_site(), NODE_A);
            assert!(!uses_network("dport 9422"));
        });
    });
}
