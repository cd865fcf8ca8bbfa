//! DNS and DHCP.

use cias_host::needs_root;

use super::world::{ADMIN, INTERNET, VM101, World};
use super::{EXAMPLE, example_with};

#[test]
fn the_lan_resolves_all_configured_names_and_no_others() {
    needs_root!();
    let world = World::shared();
    for (name, answer) in [
        ("www.example.com", "192.168.56.104"),
        ("+tcp mail.example.com", "192.168.56.250"),
        ("old.example.com", "192.168.56.102"),
        ("pve-master-rack-b-1-2.example.com", "10.254.1.2"),
        ("pve.master-rack.b.1-2.example.com", "10.254.1.2"),
        ("cias-pve-master", "10.254.0.254"),
        ("-x 10.10.5.1", "vm10501.example.com."),
    ] {
        assert_eq!(world.lookup(name), answer, "{name}");
    }
    assert!(
        world
            .dig(VM101, "@10.0.0.254 none.example.com")
            .contains("NXDOMAIN")
    );
}

/// Starts a resolver on the upstream router that has an address for every name.
fn upstream(world: &World) {
    world
        .on(
            "outside",
            "dnsmasq -C /dev/null -x /run/upstream.pid --no-resolv --address=/#/192.0.2.9",
        )
        .ok();
}

#[test]
fn foreign_names_are_resolved_for_the_lan_and_refused_on_the_wan() {
    needs_root!();
    let world = World::shared();
    upstream(world);
    assert_eq!(world.lookup("www.example.net"), "192.0.2.9");
    for how in ["+notcp", "+tcp"] {
        let answer = world.dig(ADMIN, &format!("{how} @192.168.56.102 www.example.net"));
        assert!(
            answer.contains("REFUSED") && !answer.contains("192.0.2.9"),
            "{answer}"
        );
    }
}

#[test]
fn the_wan_gets_authoritative_answers_and_no_lan_address() {
    needs_root!();
    let world = World::shared();
    for (name, address) in [
        ("www", "192.168.56.104"),
        ("mail", "192.168.56.250"),
        ("ns", "192.168.56.102"),
    ] {
        let answer = world.dig(INTERNET, &format!("@192.168.56.102 {name}.example.com"));
        assert!(
            answer.contains("flags: qr aa") && answer.contains(&format!("A\t{address}\n")),
            "{answer}"
        );
    }
    assert_eq!(
        world.dig(INTERNET, "+short @192.168.56.102 example.com NS"),
        "ns.example.com."
    );
    for question in [
        "vm101.example.com",
        "+tcp vm101.example.com",
        "-x 10.0.1.1",
        "example.com AXFR",
    ] {
        let answer = world.dig(INTERNET, &format!("+short @192.168.56.102 {question}"));
        assert!(
            !answer.contains("10.0.1.1") && !answer.contains("vm101"),
            "{question}: {answer}"
        );
    }
}

#[test]
fn without_authority_dns_is_closed_on_the_wan_and_forwards_its_own_domain() {
    needs_root!();
    let world = World::with(&example_with(
        "[proxy]",
        "[dns]\nauthoritative_on_wan = false\n[proxy]",
    ));
    upstream(&world);
    assert_eq!(world.lookup("www.example.com"), "192.168.56.104");
    assert_eq!(world.lookup("smtp.example.com"), "192.0.2.9");
    assert!(world.is_closed(ADMIN, "192.168.56.102:53"));
}

/// The lease that this MAC address gets within `seconds`: address, prefix, router and resolver.
fn lease(world: &World, mac: &str, seconds: u8) -> String {
    world.write(
        "/run/lease",
        "#!/bin/sh\n[ $1 != bound ] || echo $ip/$mask $router $dns\n",
    );
    let client =
        format!("busybox udhcpc -f -q -n -t {seconds} -T 1 -i eth0 -s /run/lease -x hostname:wpad");
    world
        .on(
            "stranger",
            &format!("chmod +x /run/lease; ip link set eth0 address {mac}; {client}"),
        )
        .out
}

const KNOWN: &str = "52:54:00:00:03:01";
const UNKNOWN: &str = "52:54:00:99:99:99";

/// The example with these `[dhcp]` keys, and a guest with the MAC address [`KNOWN`].
fn with_dhcp(keys: &str) -> String {
    example_with("unknown = \"pool\"", keys) + &format!("[[vm]]\nvmid = 301\nmac = '{KNOWN}'\n")
}

#[test]
fn on_an_isolated_lan_an_unknown_mac_gets_a_working_lease_but_no_name() {
    needs_root!();
    let world = World::with(&with_dhcp("").replace("[wan]", "isolated = true\n[wan]"));
    let lease = lease(&world, UNKNOWN, 60);
    let address = lease
        .strip_suffix(" 10.0.0.254 10.0.0.254")
        .unwrap_or_else(|| panic!("{lease}"));
    assert!(
        address.starts_with("10.251.") && address.ends_with("/8"),
        "{lease}"
    );
    let connect = "ip route add default via 10.0.0.254; socat -t 60 - TCP4:203.0.113.1:7";
    let seen = world
        .on(
            "stranger",
            &format!("ip address add {address} dev eth0; {connect}"),
        )
        .ok();
    assert_eq!(seen, "outside 7 from 192.168.56.102");
    assert_eq!(world.lookup("wpad.example.com"), "");
}

#[test]
fn by_default_only_a_known_mac_gets_a_lease() {
    needs_root!();
    let world = World::with(&with_dhcp(""));
    assert_eq!(lease(&world, KNOWN, 60), "10.0.3.1/8 10.0.0.254 10.0.0.254");
    assert_eq!(lease(&world, UNKNOWN, 2), "");
    assert_eq!(lease(&world, "02:00:00:00:00:00", 1), "");
    world.apply(&with_dhcp("enable = false")).ok();
    assert_eq!(lease(&world, KNOWN, 1), "");
}

/// Asks to keep a lease of 192.168.56.77, and returns the options of the answer if one comes in
/// time. The request is a DHCPREQUEST in the state INIT-REBOOT (RFC 2131, 4.3.2) with the broadcast
/// flag.
fn answer_to_a_foreign_lease(world: &World, seconds: u64) -> Option<Vec<u8>> {
    let mut request = vec![0; 236];
    request[..12].copy_from_slice(&[1, 1, 6, 0, 1, 2, 3, 4, 0, 0, 128, 0]);
    request[28..34].copy_from_slice(&[0x52, 0x54, 0, 0x77, 0x77, 0x77]);
    request.extend([99, 130, 83, 99, 53, 1, 3, 50, 4, 192, 168, 56, 77, 255]);
    let ask = || {
        world.enter("stranger");
        let socket = std::net::UdpSocket::bind("0.0.0.0:68").unwrap();
        nix::sys::socket::setsockopt(
            &socket,
            nix::sys::socket::sockopt::BindToDevice,
            &"eth0".into(),
        )
        .unwrap();
        socket.set_broadcast(true).unwrap();
        socket
            .set_read_timeout(Some(std::time::Duration::from_secs(seconds)))
            .unwrap();
        socket.send_to(&request, "255.255.255.255:67").unwrap();
        let mut answer = [0; 1500];
        socket
            .recv(&mut answer)
            .ok()
            .map(|length| answer[240..length].to_vec())
    };
    std::thread::scope(|scope| scope.spawn(ask).join().unwrap())
}

#[test]
fn the_lease_of_another_network_is_left_alone_unless_dhcp_is_authoritative() {
    needs_root!();
    let world = World::with(EXAMPLE);
    // Without this route the kernel may drop the answer because of its source address.
    world
        .on("stranger", "ip route add 10.0.0.0/8 dev eth0")
        .ok();
    assert_eq!(answer_to_a_foreign_lease(&world, 1), None);
    world
        .apply(&with_dhcp("unknown = 'pool'\nauthoritative = true"))
        .ok();
    // The first option is the type of the message, and 6 is DHCPNAK.
    assert_eq!(
        answer_to_a_foreign_lease(&world, 60).unwrap()[..3],
        [53, 1, 6]
    );
}
