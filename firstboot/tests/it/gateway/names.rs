//! DNS and DHCP.

use cias_host::needs_root;

use super::world::{ADMIN, INTERNET, NODE, VM101, World};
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
        ("below.vm101.example.com", ""),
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

#[test]
fn foreign_names_are_resolved_for_the_lan_and_refused_on_the_wan() {
    needs_root!();
    let world = World::shared();
    assert_eq!(world.lookup("www.example.net"), "192.0.2.9");
    for dig_options in ["+notcp", "+tcp"] {
        let answer = world.dig(
            ADMIN,
            &format!("{dig_options} @192.168.56.102 www.example.net"),
        );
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
    world.upstream_dns("--host-record=smtp.example.com,192.0.2.9");
    assert_eq!(world.lookup("www.example.com"), "192.168.56.104");
    assert_eq!(world.lookup("smtp.example.com"), "192.0.2.9");
    assert!(world.is_closed(ADMIN, "192.168.56.102:53"));
}

/// The status of the WAN's answer, and its records without their names.
fn wan_answer(world: &World, question: &str) -> String {
    let answer = world.dig(
        INTERNET,
        &format!("@192.168.56.102 +noall +comments +answer {question}"),
    );
    let status = answer
        .split("status: ")
        .nth(1)
        .unwrap_or_else(|| panic!("{answer}"));
    let mut parts = vec![status.split(',').next().unwrap().to_owned()];
    for line in answer
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with(';'))
    {
        parts.push(
            line.split_whitespace()
                .skip(3)
                .collect::<Vec<_>>()
                .join(" "),
        );
    }
    parts.join("; ")
}

#[test]
fn the_wan_cannot_tell_internal_names_from_missing_ones() {
    needs_root!();
    let record = "[[dns.record]]\ndomain = 'db.intern.example.com'\nip = '10.0.1.1'\n";
    let world = World::with(&(with_dhcp("") + record));
    // A guest learns its name with its lease, and dnsmasq must not add that name to the zone.
    assert!(lease(&world, KNOWN_MAC, 60).starts_with("10.0.3.1/8 "));
    assert_eq!(world.read("/run/lease-names"), "vm301 example.com\n");
    assert_eq!(world.lookup("db.intern.example.com"), "10.0.1.1");
    assert_eq!(world.lookup("-x 10.0.1.1"), "vm101.example.com.");

    let internal = [
        "vm101",
        "vm301",
        "cias-router",
        "cias-pve-master",
        "pve.master-rack.b.1-2",
        "b.1-2",
        "db.intern",
        "intern",
    ];

    for name in ["vm199"].into_iter().chain(internal) {
        for dig_options in ["A", "TXT +tcp"] {
            let question = format!("{name}.example.com {dig_options}");
            assert_eq!(wan_answer(&world, &question), "NXDOMAIN", "{question}");
        }
    }
    assert_eq!(wan_answer(&world, "vm101"), wan_answer(&world, "vm199"));
    assert_eq!(
        wan_answer(&world, "-x 10.0.1.1"),
        wan_answer(&world, "-x 10.0.1.99")
    );

    // A wildcard must not leave a gap where an internal name is.
    world
        .gate("cias gateway dns add '*.example.com' --ip 192.0.2.1")
        .ok();
    assert_eq!(world.lookup("vm101.example.com"), "10.0.1.1");
    let missing = wan_answer(&world, "vm199.example.com");
    assert!(missing.ends_with("A 192.0.2.1"), "{missing}");
    for name in internal {
        let answer = wan_answer(&world, &format!("{name}.example.com"));
        assert_eq!(answer, missing, "{name}");
    }
}

#[test]
fn a_node_finds_the_mail_server_of_the_sites_domain_without_any_row() {
    needs_root!();
    let apex = "[[redirect]]\ndomain = 'example.com'\nurl = 'http://www.example.com'\n";
    let text = format!("{EXAMPLE}{apex}");
    let world = World::with(&text);
    world.upstream_dns(
        "--mx-host=example.com,in7.example.com,5 --host-record=in7.example.com,203.0.113.5 \
         --local-ttl=300 --host-record=www.example.com,vm101.example.com,203.0.113.6,2001:db8::6",
    );
    let ask = |question: &str| world.dig(NODE, &format!("+short @10.0.0.254 {question}"));

    assert_eq!(ask("example.com MX"), "5 in7.example.com.");
    assert_eq!(ask("in7.example.com"), "203.0.113.5");
    world.start(
        "outside",
        "socat TCP4-LISTEN:25,bind=203.0.113.5 'SYSTEM:echo 220 ready'",
    );
    world.wait_for_listeners("outside", "25");
    assert_eq!(world.greeting(NODE, "203.0.113.5:25"), "220 ready");

    // The gateway's own names win, for every type of record.
    assert_eq!(ask("example.com"), "192.168.56.102");
    assert_eq!(
        ask("www.example.com A www.example.com AAAA"),
        "192.168.56.104"
    );
    assert_eq!(
        ask("vm101.example.com A vm101.example.com AAAA"),
        "10.0.1.1"
    );
    assert!(!wan_answer(&world, "in7.example.com").contains("203.0.113.5"));

    world
        .apply(&text.replace("[proxy]", "[dns]\nforward_unknown = false\n[proxy]"))
        .ok();
    assert_eq!(ask("example.com MX in7.example.com A"), "");
    assert_eq!(ask("vm101.example.com"), "10.0.1.1");
}

const RECORDS: &str = r#"
[[dns.record]]
domain = "example.com"
mx = ["mail.example.com", "20 backup.example.net"]
txt = 'v=spf1 mx "a,b" \n #c -all'
[[dns.record]]
domain = "www.example.com"
mx = "mail.example.com"
[[dns.record]]
domain = "docs.example.com"
cname = "www.example.com"
[[dns.record]]
domain = "pages.example.com"
cname = "pages.example.net"
"#;

#[test]
fn mx_txt_and_cname_records_are_served_to_both_sides() {
    needs_root!();
    let longest_name = format!("_k.{0}.{0}.{1}.example.com", "a".repeat(63), "b".repeat(48));
    let key = "k".repeat(800);
    let world = World::with(&format!(
        "{EXAMPLE}{RECORDS}[[dns.record]]\ndomain = '{longest_name}'\ntxt = '{key}'\n"
    ));

    for (client, server) in [(VM101, "10.0.0.254"), (INTERNET, "192.168.56.102")] {
        let ask = |question: &str| world.dig(client, &format!("+short @{server} {question}"));
        let servers = ask("example.com MX");
        let mut servers: Vec<&str> = servers.lines().collect();
        servers.sort_unstable();
        assert_eq!(servers, ["10 mail.example.com.", "20 backup.example.net."]);
        assert_eq!(ask("example.com TXT"), r#""v=spf1 mx \"a,b\" \\n #c -all""#);
        assert_eq!(ask("www.example.com MX"), "10 mail.example.com.");
        assert_eq!(ask("docs.example.com"), "www.example.com.\n192.168.56.104");
        assert_eq!(ask("pages.example.com CNAME"), "pages.example.net.");
        assert_eq!(
            ask(&format!("{longest_name} TXT")).replace(['"', ' '], ""),
            key
        );
    }
}

const WILDCARDS: &str = r#"
[master]
domain = "pve.example.com"
[[vm]]
vmid = 10502
domain = "*.apps.example.com"
[[redirect]]
domain = "old.apps.example.com"
url = "http://www.example.com"
[[dns.record]]
domain = "apps.example.com"
ip = "192.0.2.1"
[[dns.record]]
domain = "*.test.apps.example.com"
ip = "192.0.2.2"
[[dns.record]]
domain = "*.zone.example.com"
ip = "192.0.2.3"
[[redirect]]
domain = "*.old.zone.example.com"
url = "http://www.example.com"
[[dns.record]]
domain = "*.intern.example.com"
ip = "10.0.1.1"
"#;

#[test]
fn the_most_specific_name_or_wildcard_wins_and_the_master_has_a_name() {
    needs_root!();
    let world = World::with(&format!("{EXAMPLE}{WILDCARDS}"));
    for (name, address) in [
        ("pve", "192.168.56.102"),
        ("a.apps", "192.168.56.105"),
        ("a.b.apps", "192.168.56.105"),
        ("old.apps", "192.168.56.102"),
        ("apps", "192.0.2.1"),
        ("a.test.apps", "192.0.2.2"),
        ("a.zone", "192.0.2.3"),
        ("a.old.zone", "192.168.56.102"),
    ] {
        let name = format!("{name}.example.com");
        assert_eq!(world.lookup(&name), address, "{name}");

        let answer = wan_answer(&world, &name);
        assert!(
            answer.ends_with(&format!("; A {address}")),
            "{name}: {answer}"
        );
    }
    assert_eq!(world.lookup("a.intern.example.com"), "10.0.1.1");
    assert_eq!(wan_answer(&world, "a.intern.example.com"), "NXDOMAIN");
    assert!(!world.gate("cias gateway hosts").ok().contains('*'));
}

/// The lease that this MAC address gets within `seconds`: address, prefix, router and resolver.
/// Its host name and domain go to `/run/lease-names`.
fn lease(world: &World, mac: &str, seconds: u8) -> String {
    world.write_program(
        "/run/lease",
        "#!/bin/sh\n[ $1 = bound ] || exit 0\necho $ip/$mask $router $dns\n\
         echo $hostname $domain >/run/lease-names\n",
    );
    let client =
        format!("busybox udhcpc -f -q -n -t {seconds} -T 1 -i eth0 -s /run/lease -x hostname:wpad");
    world
        .on(
            "stranger",
            &format!("ip link set eth0 address {mac}; {client}"),
        )
        .out
}

const KNOWN_MAC: &str = "52:54:00:00:03:01";
const UNKNOWN_MAC: &str = "52:54:00:99:99:99";

/// The example with these `[dhcp]` keys, and a guest with the MAC address [`KNOWN_MAC`].
fn with_dhcp(keys: &str) -> String {
    example_with("unknown = \"pool\"", keys) + &format!("[[vm]]\nvmid = 301\nmac = '{KNOWN_MAC}'\n")
}

#[test]
fn on_an_isolated_lan_an_unknown_mac_gets_a_working_lease_but_no_name() {
    needs_root!();
    let world = World::with(&with_dhcp("").replace("[wan]", "isolated = true\n[wan]"));
    let lease = lease(&world, UNKNOWN_MAC, 60);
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
    assert_eq!(
        lease(&world, KNOWN_MAC, 60),
        "10.0.3.1/8 10.0.0.254 10.0.0.254"
    );
    assert_eq!(lease(&world, UNKNOWN_MAC, 2), "");
    assert_eq!(lease(&world, "02:00:00:00:00:00", 1), "");
    world.apply(&with_dhcp("enable = false")).ok();
    assert_eq!(lease(&world, KNOWN_MAC, 1), "");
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

    // Without a pool the server is authoritative, but only towards the MAC addresses of its rows.
    world.apply(&with_dhcp("")).ok();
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
