//! The firewall: ports that are forwarded, the way out, and the gateway's own SSH.

use super::world::{
    ADMIN, BLACKLISTED, FOUNDER, INTERNET, MASTER, NAS, NODE, VM101, VM205, VM10501, WORKPLACE,
    World,
};
use super::{EXAMPLE, example_with};
use cias_host::{needs, needs_root};

#[test]
fn a_public_port_leads_to_its_guest_which_sees_the_client_but_not_on_another_index() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        world.curl(INTERNET, "http://192.168.56.104:10180/"),
        "vm101 / from 203.0.113.1 200"
    );
    assert!(world.is_shut(INTERNET, "192.168.56.105:10180"));
}

#[test]
fn each_machines_ssh_is_for_administrators_only() {
    needs_root!();
    let world = World::shared();
    for (place, machine) in [
        ("104:10122", "vm101"),
        ("105:50122", "vm10501"),
        ("102:10222", "node"),
        ("103:10122", "nas"),
    ] {
        let place = format!("192.168.56.{place}");
        assert_eq!(
            world.greeting(ADMIN, &place),
            format!("{machine} 22 from 192.168.56.50")
        );
        assert!(world.is_shut(INTERNET, &place), "{place}");
    }
}

#[test]
fn a_further_port_is_open_and_a_service_that_is_off_is_shut() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        world.greeting(INTERNET, "192.168.56.104:20507"),
        "vm205 7007 from 203.0.113.1"
    );
    assert!(world.is_shut(ADMIN, "192.168.56.104:20580"));
}

#[test]
fn the_masters_ports_follow_its_address_and_the_founders_stay() {
    needs_root!();
    let world = World::with(EXAMPLE);
    assert!(
        world
            .greeting(ADMIN, "192.168.56.102:60043")
            .starts_with("founder 8006")
    );
    assert!(
        world
            .greeting(ADMIN, "192.168.56.102:60022")
            .starts_with("founder 22")
    );
    world
        .on("founder", "ip address delete 10.254.0.254/32 dev eth0")
        .ok();
    world
        .on(
            "node",
            "ip address add 10.254.0.254/32 dev eth0; arping -q -U -c 1 -I eth0 10.254.0.254",
        )
        .ok();
    assert!(
        world
            .greeting(ADMIN, "192.168.56.102:60022")
            .starts_with("node 22")
    );
    assert!(
        world
            .greeting(ADMIN, "192.168.56.102:60122")
            .starts_with("founder 22")
    );
}

#[test]
fn udp_passes_where_a_row_says_so_and_not_beside_a_tcp_port() {
    needs_root!();
    let world = World::shared();
    for port in [514, 7007] {
        world.start(
            "vm205",
            &format!("socat -u UDP4-RECV:{port} OPEN:/run/udp,creat,append"),
        );
    }
    world.until("two listeners", || {
        world.on("vm205", "ss -Hlun").ok().lines().count() == 2
    });
    for (from, port) in [(ADMIN.1, 20_507), (INTERNET.1, 20_514), (ADMIN.1, 20_514)] {
        world
            .on(
                "outside",
                &format!("echo {from} {port} | socat -u - UDP4:192.168.56.104:{port},bind={from}"),
            )
            .ok();
    }
    world.until("the datagram", || {
        world.read("/run/udp").contains("192.168.56.50 20514")
    });
    assert_eq!(world.read("/run/udp"), "192.168.56.50 20514\n");
}

#[test]
fn the_workplace_reaches_its_ports_and_not_those_of_administrators() {
    needs_root!();
    let world = World::shared();
    assert!(
        world
            .greeting(WORKPLACE, "192.168.56.104:20589")
            .starts_with("vm205 3389")
    );
    assert!(world.is_shut(WORKPLACE, "192.168.56.104:20522"));
    assert!(world.is_shut(INTERNET, "192.168.56.104:20589"));
}

#[test]
fn a_guest_reaches_public_ports_by_the_outside_address_and_no_others() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        world.curl(VM205, "http://192.168.56.104:10180/"),
        "vm101 / from 10.0.0.254 200"
    );
    assert!(world.is_shut(VM205, "192.168.56.104:10122"));
}

#[test]
fn the_blacklist_reaches_no_public_port() {
    needs_root!();
    let world = World::shared();
    assert!(
        world
            .greeting(INTERNET, "192.168.56.104:20507")
            .starts_with("vm205")
    );
    assert!(world.is_shut(BLACKLISTED, "192.168.56.104:20507"));
}

#[test]
fn each_machine_leaves_with_the_address_of_its_kind_or_index() {
    needs_root!();
    for (client, last) in [(VM101, 104), (VM10501, 105), (NODE, 102), (NAS, 103)] {
        assert_eq!(
            World::shared().greeting(client, "203.0.113.1:7"),
            format!("outside 7 from 192.168.56.{last}")
        );
    }
}

#[test]
fn nothing_from_outside_is_routed_inside_whatever_its_address() {
    needs_root!();
    let world = World::with(EXAMPLE);
    world
        .on(
            "outside",
            "ip address add 10.9.9.9 dev lo; ip route add 10.0.0.0/8 via 192.168.56.102",
        )
        .ok();
    assert!(
        world
            .greeting(ADMIN, "192.168.56.104:10122")
            .starts_with("vm101")
    );
    assert!(world.is_shut(ADMIN, "10.0.1.1:22"));
    // The proxy would take this address for an administrator's.
    assert!(world.is_shut(("outside", "10.9.9.9"), "192.168.56.104:80"));
    let rules = world.gate("nft list chain ip cias outside").ok();
    assert!(
        rules.contains("10.0.0.0/8 counter packets")
            && !rules.contains("10.0.0.0/8 counter packets 0 "),
        "{rules}"
    );
}

#[test]
fn ssh_of_the_gateway_is_for_the_masters_address_alone() {
    needs_root!();
    let world = World::shared();
    let ssh = world.sshd();
    assert_eq!(
        world
            .on("founder", &format!("{} echo in", ssh(MASTER.1)))
            .ok(),
        "in"
    );
    for client in [FOUNDER, NODE, VM101] {
        assert!(world.is_shut(client, "10.0.0.254:22"), "{client:?}");
    }
    for client in [ADMIN, MASTER] {
        assert!(world.is_shut(client, "192.168.56.102:22"), "{client:?}");
    }
}

#[test]
fn ssh_can_be_tied_to_cards_and_has_no_ipv6() {
    needs_root!();
    let world = World::with(&example_with(
        "[wan]",
        "mgmt_macs = ['52-54-00-AA-00-01']\n[wan]",
    ));
    let ssh = world.sshd();
    assert!(world.is_shut(MASTER, "10.0.0.254:22"));
    world
        .on("founder", "ip link set eth0 address 52:54:00:aa:00:01")
        .ok();
    world.gate("ip neighbour flush all").ok();
    assert_eq!(
        world
            .on("founder", &format!("{} echo in", ssh(MASTER.1)))
            .ok(),
        "in"
    );

    needs!(
        world.gate("ip address add fe80::1/64 dev lan0 nodad").code == 0,
        "the last check needs a kernel with IPv6"
    );
    let connect = "ip address add fe80::2/64 dev eth0 nodad; socat - 'TCP6:[fe80::1%eth0]:22,connect-timeout=0.7'";
    world.on("founder", connect).fails(1, "timed out");
}

#[test]
fn each_address_is_answered_by_its_own_card_alone() {
    needs_root!();
    let world = World::shared();
    let card = |name: &str| {
        world
            .gate(&format!("ip -br link show {name}"))
            .ok()
            .split_whitespace()
            .nth(2)
            .unwrap()
            .to_uppercase()
    };
    let asked =
        "for last in 102 103 104 105; do arping -b -c 2 -I eth0 192.168.56.$last & done; wait";
    for (host, line, own, other) in [
        ("outside", asked, "wan0", "lan0"),
        ("vm101", "arping -b -c 2 -I eth0 10.0.0.254", "lan0", "wan0"),
    ] {
        let answers = world.on(host, line).out;
        assert!(
            answers.contains(&card(own)) && !answers.contains(&card(other)),
            "{answers}"
        );
    }
}

#[test]
fn a_direct_guest_has_all_ports_of_its_own_address_until_it_loses_it() {
    needs_root!();
    let world = World::with(EXAMPLE);
    world
        .gate("cias gateway vm set 205 --direct 192.168.56.120")
        .ok();
    assert_eq!(
        world.greeting(INTERNET, "192.168.56.120:3389"),
        "vm205 3389 from 203.0.113.1"
    );
    assert_eq!(
        world.greeting(VM205, "203.0.113.1:7"),
        "outside 7 from 192.168.56.120"
    );
    assert_eq!(world.lookup("exp-rdp-2014.example.com"), "192.168.56.120");
    assert!(world.is_shut(BLACKLISTED, "192.168.56.120:3389"));
    world.gate("cias gateway vm set 205 --set level=admin").ok();
    assert!(world.is_shut(INTERNET, "192.168.56.120:3389"));
    assert!(
        world
            .greeting(ADMIN, "192.168.56.120:3389")
            .starts_with("vm205")
    );
    world.gate("cias gateway vm set 205 --unset direct").ok();
    assert!(!world.gate("ip -4 address").ok().contains("192.168.56.120"));
    assert_eq!(
        world.greeting(VM205, "203.0.113.1:7"),
        "outside 7 from 192.168.56.104"
    );
}

#[test]
fn a_guest_that_is_not_published_has_no_port_and_no_name_outside() {
    needs_root!();
    let world = World::with(&example_with("vmid = 101", "vmid = 101\npublish = false"));
    assert!(world.is_shut(ADMIN, "192.168.56.104:10122"));
    assert!(world.page(INTERNET, "www.example.com").ends_with(" 503"));
    assert_eq!(
        (world.lookup("www.example.com"), world.lookup("vm101")),
        (String::new(), "10.0.1.1".into())
    );
}

#[test]
fn connections_are_logged_where_a_row_says_so() {
    needs_root!();
    let world = World::with(&example_with(
        "vmid = 101",
        "vmid = 101\nservices.ssh = { log = true, ext = 2222 }",
    ));
    let logged = |count: u8| {
        world
            .gate("nft list chain ip cias forward")
            .ok()
            .contains(&format!("counter packets {count} "))
    };
    assert!(
        world
            .greeting(ADMIN, "192.168.56.104:20522")
            .starts_with("vm205 22")
            && logged(0)
    );
    assert!(
        world
            .greeting(ADMIN, "192.168.56.104:2222")
            .starts_with("vm101 22")
            && logged(1)
    );
}
