//! The firewall: forwarded ports, outgoing traffic, and the gateway's own SSH.

use cias_host::{needs, needs_program, needs_root};
use cias_site::installed::SITE_FILE;

use super::world::{
    ADMIN, BLACKLISTED, FOUNDER, INTERNET, MASTER, NAS, NODE, VM101, VM205, VM10501, WORKPLACE,
    World,
};
use super::{EXAMPLE, example_with};

#[test]
fn a_public_port_reaches_its_guest_with_the_clients_address_on_its_own_index_only() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        world.curl(INTERNET, "http://192.168.56.104:10180/"),
        "vm101 / from 203.0.113.1 200"
    );
    assert!(world.is_closed(INTERNET, "192.168.56.105:10180"));
}

#[test]
fn each_machines_ssh_is_for_administrators_only() {
    needs_root!();
    let world = World::shared();
    for (endpoint, machine) in [
        ("104:10122", "vm101"),
        ("105:50122", "vm10501"),
        ("102:10222", "node"),
        ("103:10122", "nas"),
    ] {
        let endpoint = format!("192.168.56.{endpoint}");
        assert_eq!(
            world.greeting(ADMIN, &endpoint),
            format!("{machine} 22 from 192.168.56.50")
        );
        assert!(world.is_closed(INTERNET, &endpoint), "{endpoint}");
    }
}

#[test]
fn an_additional_port_is_open_and_a_disabled_service_is_closed() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        world.greeting(INTERNET, "192.168.56.104:20507"),
        "vm205 7007 from 203.0.113.1"
    );
    assert!(world.is_closed(ADMIN, "192.168.56.104:20580"));
}

#[test]
fn the_masters_ports_follow_the_vip_and_the_founders_stay() {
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
fn udp_is_forwarded_only_for_rows_that_ask_for_it() {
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
    assert!(world.is_closed(WORKPLACE, "192.168.56.104:20522"));
    assert!(world.is_closed(INTERNET, "192.168.56.104:20589"));
}

#[test]
fn a_guest_reaches_only_public_ports_through_the_wan_address() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        world.curl(VM205, "http://192.168.56.104:10180/"),
        "vm101 / from 10.0.0.254 200"
    );
    assert!(world.is_closed(VM205, "192.168.56.104:10122"));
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
    assert!(world.is_closed(BLACKLISTED, "192.168.56.104:20507"));
}

#[test]
fn outgoing_traffic_has_the_wan_address_of_its_kind_or_index() {
    needs_root!();
    for (client, last_octet) in [(VM101, 104), (VM10501, 105), (NODE, 102), (NAS, 103)] {
        assert_eq!(
            World::shared().greeting(client, "203.0.113.1:7"),
            format!("outside 7 from 192.168.56.{last_octet}")
        );
    }
}

#[test]
fn nothing_from_the_wan_is_routed_into_the_lan_whatever_its_source() {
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
    assert!(world.is_closed(ADMIN, "10.0.1.1:22"));

    // The proxy would take this address for an administrator's.
    assert!(world.is_closed(("outside", "10.9.9.9"), "192.168.56.104:80"));
    let rules = world.gate("nft list chain ip cias outside").ok();
    assert!(
        rules.contains("10.0.0.0/8 counter packets")
            && !rules.contains("10.0.0.0/8 counter packets 0 "),
        "{rules}"
    );
}

#[test]
fn the_gateways_ssh_is_open_only_to_the_vip() {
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
        assert!(world.is_closed(client, "10.0.0.254:22"), "{client:?}");
    }

    for client in [ADMIN, MASTER] {
        assert!(world.is_closed(client, "192.168.56.102:22"), "{client:?}");
    }
}

#[test]
fn ssh_can_be_restricted_to_mac_addresses_and_is_closed_for_ipv6() {
    needs_root!();
    let world = World::with(&example_with(
        "[wan]",
        "mgmt_macs = ['52-54-00-AA-00-01']\n[wan]",
    ));
    let ssh = world.sshd();
    assert!(world.is_closed(MASTER, "10.0.0.254:22"));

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
fn each_address_answers_arp_only_on_its_own_nic() {
    needs_root!();
    let world = World::shared();
    let mac_of = |name: &str| {
        world
            .gate(&format!("ip -br link show {name}"))
            .ok()
            .split_whitespace()
            .nth(2)
            .unwrap()
            .to_uppercase()
    };
    let arp_requests =
        "for last in 102 103 104 105; do arping -b -c 2 -I eth0 192.168.56.$last & done; wait";
    for (host, line, own, other) in [
        ("outside", arp_requests, "wan0", "lan0"),
        ("vm101", "arping -b -c 2 -I eth0 10.0.0.254", "lan0", "wan0"),
    ] {
        let answers = world.on(host, line).out;
        assert!(
            answers.contains(&mac_of(own)) && !answers.contains(&mac_of(other)),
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
    assert!(world.is_closed(BLACKLISTED, "192.168.56.120:3389"));

    world.gate("cias gateway vm set 205 --set level=admin").ok();
    assert!(world.is_closed(INTERNET, "192.168.56.120:3389"));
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
fn an_unpublished_guest_has_no_port_and_no_public_name() {
    needs_root!();
    let world = World::with(&example_with("vmid = 101", "vmid = 101\npublish = false"));
    assert!(world.is_closed(ADMIN, "192.168.56.104:10122"));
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

/// Gives the founder a node's bridge, and the WAN address that keepalived adds on the Master.
fn add_masters_wan_address(world: &World) {
    let commands = "ip link set eth0 down
        ip link set eth0 name vmbr0 up
        ip route add default via 10.0.0.254
        ip address add 192.168.56.101/24 dev vmbr0";
    world.on("founder", commands).ok();
}

/// Runs `cias promote` on the founder, as keepalived does once it has added the addresses.
fn add_masters_routes(world: &World) {
    let password = format!(
        "gateway_password_hash = '$6$salt${}'\n[install]",
        "a".repeat(86)
    );
    let site = cias_site::testing::example().replace("[install]", &password)
        + "[network]\nwan_address = '192.168.56.101/24'\nwan_gateway = '192.168.56.1'\n\
           [gateway]\nkind = 'appliance'\nproxmox_address = '192.168.56.102'\n";
    world.write(SITE_FILE, &site);
    world
        .on("founder", &format!("chmod 600 {SITE_FILE}; cias promote"))
        .ok();
}

/// Starts servers that answer with their port and the client's address.
fn start_greeting_servers(world: &World, host: &str, ports: &str) {
    for port in ports.split(' ') {
        world.start(
            host,
            &format!(
                "socat TCP4-LISTEN:{port},fork,reuseaddr 'SYSTEM:echo {port} from $SOCAT_PEERADDR'"
            ),
        );
    }
    world.wait_for_listeners(host, ports);
}

#[test]
fn an_administrator_on_the_wan_reaches_a_master_that_has_its_wan_address() {
    needs_root!();
    let world = World::with(EXAMPLE);
    start_greeting_servers(&world, "founder", "9425 8007");
    let assert_ports_answer = || {
        for (port, start) in [
            (60_022, "founder 22 "),
            (60_043, "founder 8006 "),
            (60_025, "9425 "),
            (60_122, "founder 22 "),
        ] {
            let greeting = world.greeting(ADMIN, &format!("192.168.56.102:{port}"));
            assert!(greeting.starts_with(start), "{port}: {greeting}");
        }
    };

    add_masters_wan_address(&world);
    assert_ports_answer();
    add_masters_routes(&world);
    assert_ports_answer();

    assert_eq!(
        world.greeting(ADMIN, "192.168.56.102:60007"),
        "8007 from 192.168.56.50"
    );
    for port in [60_007, 60_043] {
        assert!(world.is_closed(WORKPLACE, &format!("192.168.56.102:{port}")));
    }
}

#[test]
fn consoles_reach_the_master_for_administrators_unless_a_row_has_the_port() {
    needs_root!();
    let text = example_with("domain = \"pve2.example.com\"", "services.ssh.ext = 5950");
    let world = World::with(&text);
    add_masters_wan_address(&world);
    add_masters_routes(&world);
    start_greeting_servers(&world, "founder", "3128 5900 5951 5999");

    for port in [3128, 5900, 5951, 5999] {
        let greeting = world.greeting(ADMIN, &format!("192.168.56.102:{port}"));
        assert!(
            greeting.starts_with(&format!("{port} ")),
            "{port}: {greeting}"
        );
    }
    assert!(
        world
            .greeting(ADMIN, "192.168.56.102:5950")
            .starts_with("node 22 ")
    );
    assert!(world.is_closed(WORKPLACE, "192.168.56.102:5900"));

    world
        .apply(&format!("{text}[master]\nconsoles = false\n"))
        .ok();
    assert!(world.is_closed(ADMIN, "192.168.56.102:3128"));
}

#[test]
fn a_range_forwards_each_of_its_ports_and_no_other() {
    needs_root!();
    let ranges = "ports = [{ name = 'near', ext = 50, int = 7050, count = 10, secure = 'public' }, \
                  { name = 'far', ext = 8000, int = 8000, count = 2000 }]";
    let world = World::with(&example_with(
        "vmid = 101",
        &format!("vmid = 101\n{ranges}"),
    ));
    start_greeting_servers(&world, "vm101", "7050 7059 7060 9999");

    for (client, wan_port, lan_port) in [
        (INTERNET, 10_150, 7050),
        (INTERNET, 10_159, 7059),
        (ADMIN, 9999, 9999),
    ] {
        let greeting = world.greeting(client, &format!("192.168.56.104:{wan_port}"));
        assert_eq!(greeting, format!("{lan_port} from {}", client.1));
    }
    assert!(world.is_closed(INTERNET, "192.168.56.104:10160"));
    assert!(world.is_closed(INTERNET, "192.168.56.104:9999"));
}

#[test]
fn a_guests_level_covers_its_forwarded_web_port() {
    needs_root!();
    let world = World::with(&example_with(
        "vmid = 101",
        "vmid = 101\nlevel = 'workplace'",
    ));
    assert!(
        world
            .curl(WORKPLACE, "http://192.168.56.104:10180/")
            .starts_with("vm101 ")
    );
    assert!(world.is_closed(INTERNET, "192.168.56.104:10180"));

    world.gate("cias gateway vm set 101 --set level=admin").ok();
    assert!(
        world
            .curl(ADMIN, "http://192.168.56.104:10180/")
            .starts_with("vm101 ")
    );
    assert!(world.is_closed(WORKPLACE, "192.168.56.104:10180"));
}

#[test]
fn ftp_passes_in_both_directions_actively_and_passively() {
    needs_root!();
    needs_program!("vsftpd");
    let port = "ports = [{ name = 'ftp', ext = 21, int = 21, secure = 'public' }]";
    let world = World::with(&example_with("vmid = 101", &format!("vmid = 101\n{port}")));
    world.write("/run/ftp/file", "content");
    world.write(
        "/run/vsftpd.conf",
        "listen=YES\nanonymous_enable=YES\nanon_root=/run/ftp\nsecure_chroot_dir=/run/ftp\n\
         seccomp_sandbox=NO\nisolate=NO\nisolate_network=NO\n",
    );
    for host in ["vm101", "outside"] {
        world.start(host, "vsftpd /run/vsftpd.conf");
        world.wait_for_listeners(host, "21");
    }

    let modes = [
        "",
        "--disable-epsv --no-ftp-skip-pasv-ip",
        "-P -",
        "-P - --disable-eprt",
    ];
    for (client, server) in [(VM101, "203.0.113.1"), (INTERNET, "192.168.56.104:10121")] {
        for mode in modes {
            let fetched = world.curl(client, &format!("{mode} ftp://{server}/file"));
            assert_eq!(fetched, "content 226", "{server} {mode}");
        }
    }
}

#[test]
fn the_admin_pages_port_admits_only_administrators_and_can_be_closed() {
    needs_root!();
    let world = World::with(&format!("{EXAMPLE}[admin_page]\nenable = false\n"));
    assert!(world.is_closed(ADMIN, "192.168.56.102:64443"));

    world.apply(EXAMPLE).ok();
    world
        .on(
            "outside",
            "socat -u /dev/null TCP4:192.168.56.102:64443,bind=192.168.56.50",
        )
        .ok();
    assert!(world.is_closed(WORKPLACE, "192.168.56.102:64443"));
    assert!(world.is_closed(ADMIN, "192.168.56.104:64443"));
    assert!(world.is_closed(VM101, "10.0.0.254:64443"));
}
