//! Nothing outlives its entry: leases, tracked flows and ARP entries.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use cias_gateway::appliance::leases;
use cias_host::needs_root;
use cias_host::system::Sysroot;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use super::world::{INTERNET, World};
use super::{EXAMPLE, example_with};

const MAC_OF_101: &str = "52:54:00:00:01:01";
const NEW_MAC: &str = "52:54:00:00:09:09";

const LONG_TIMEOUT: Option<Duration> = Some(Duration::from_mins(1));

/// Runs `make` in the network of `host`. A socket stays in the network in which it was made.
fn in_network_of<T: Send>(world: &World, host: &str, make: impl FnOnce() -> T + Send) -> T {
    let enter_and_make = || {
        world.enter(host);
        make()
    };
    std::thread::scope(|scope| scope.spawn(enter_and_make).join().unwrap())
}

fn udp_socket(world: &World, host: &str, address: &str) -> UdpSocket {
    let socket = in_network_of(world, host, || UdpSocket::bind(address).unwrap());
    socket.set_read_timeout(LONG_TIMEOUT).unwrap();
    socket
}

/// The text and the sender of the next datagram.
fn receive(socket: &UdpSocket) -> (String, SocketAddr) {
    let mut buffer = [0; 100];
    let (length, sender) = socket.recv_from(&mut buffer).unwrap();
    (
        String::from_utf8_lossy(&buffer[..length]).into_owned(),
        sender,
    )
}

/// The address that a new machine with this MAC address gets by DHCP.
fn leased_address(world: &World, mac: &str) -> String {
    world.write_program("/run/bound", "#!/bin/sh\n[ $1 != bound ] || echo $ip\n");
    let client = "busybox udhcpc -f -q -n -t 30 -T 1 -i eth0 -s /run/bound";
    world
        .on(
            "stranger",
            &format!("ip link set eth0 address {mac}; {client}"),
        )
        .ok()
}

fn listed_leases(world: &World) -> Vec<(Ipv4Addr, String)> {
    let leases = leases::list(&Sysroot::new(world.path("/"))).unwrap();
    leases
        .into_iter()
        .map(|lease| (lease.address, lease.mac))
        .collect()
}

#[test]
fn a_lease_goes_when_its_guest_gets_another_nic_or_is_removed() {
    needs_root!();
    let world = World::with(EXAMPLE);
    assert_eq!(leased_address(&world, MAC_OF_101), "10.0.1.1");
    let pool_address = leased_address(&world, "52:54:00:99:99:99").parse().unwrap();
    let pool_lease = (pool_address, "52:54:00:99:99:99".to_owned());

    world
        .gate(&format!("cias gateway vm set 101 --mac {NEW_MAC}"))
        .ok();
    assert_eq!(leased_address(&world, NEW_MAC), "10.0.1.1");
    let both = [
        (Ipv4Addr::new(10, 0, 1, 1), NEW_MAC.to_owned()),
        pool_lease.clone(),
    ];
    world.until("the new lease", || listed_leases(&world) == both);

    world.gate("cias gateway vm remove 101").ok();
    world.until("the end of the lease", || {
        listed_leases(&world) == [pool_lease.clone()]
    });
}

#[test]
fn a_guest_keeps_its_address_after_a_failover_has_lost_its_lease() {
    needs_root!();
    let world = World::new();
    world.write_program("/run/event", "#!/bin/sh\necho $1 $ip >>/run/events\n");
    world
        .on("vm101", &format!("ip link set eth0 address {MAC_OF_101}"))
        .ok();

    for text in [EXAMPLE.to_owned(), example_with("unknown = \"pool\"", "")] {
        world.apply(&text).ok();
        world.write("/run/events", "");
        let client = world.start(
            "vm101",
            "busybox udhcpc -f -t 60 -T 1 -i eth0 -s /run/event",
        );
        world.until("a lease", || {
            world.read("/run/events").ends_with("bound 10.0.1.1\n")
        });

        world.end(world.read("/run/cias-router/dnsmasq.pid").trim());
        world.write(
            "/var/lib/cias-router/leases",
            &format!("1 {MAC_OF_101} 10.0.1.1 * *\n"),
        );
        world.apply(&text).ok();

        world.write("/run/events", "");
        world.gate(&format!("kill -USR1 {client}")).ok();
        world.until("an answer", || !world.read("/run/events").is_empty());
        assert_eq!(world.read("/run/events"), "renew 10.0.1.1\n");
        world.end(&client);
    }
}

/// Whether the UDP checksum in this IPv4 packet is right (RFC 768).
fn has_valid_udp_checksum(packet: &[u8]) -> bool {
    let datagram = &packet[20..];
    let length = &datagram[4..6];
    let summed = [&packet[12..20], &[0, 17], length, datagram, &[0]].concat();

    let word = |pair: &[u8; 2]| u32::from(u16::from_be_bytes(*pair));
    summed.as_chunks().0.iter().map(word).sum::<u32>() % 0xffff == 0
}

#[test]
fn a_dhcp_answer_has_a_finished_checksum() {
    needs_root!();
    let world = World::with(EXAMPLE);
    let capture = in_network_of(&world, "stranger", || {
        let packets = socket(
            AddressFamily::Packet,
            SockType::Datagram,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::EthAll,
        );
        UdpSocket::from(packets.unwrap())
    });
    capture.set_read_timeout(LONG_TIMEOUT).unwrap();
    leased_address(&world, MAC_OF_101);

    let mut packet = [0; 2000];
    loop {
        let length = capture.recv(&mut packet).unwrap();
        let is_dhcp_answer =
            packet[0] == 0x45 && packet[9] == 17 && packet[20..24] == [0, 67, 0, 68];
        if is_dhcp_answer {
            assert!(has_valid_udp_checksum(&packet[..length]));
            break;
        }
    }
}

#[test]
fn a_steady_udp_sender_follows_its_port_to_another_guest() {
    needs_root!();
    let port =
        "ports = [{ name = 'log', ext = 5140, int = 514, proto = 'udp', secure = 'public' }]";
    let with_port_at = |vmid: u32| format!("{EXAMPLE}[[vm]]\nvmid = {vmid}\n{port}\n");
    let world = World::with(&with_port_at(102));
    world
        .on(
            "vm101",
            "ip address add 10.0.1.2/8 dev eth0; ip address add 10.0.1.3/8 dev eth0",
        )
        .ok();
    let old_guest = udp_socket(&world, "vm101", "10.0.1.2:514");
    let new_guest = udp_socket(&world, "vm101", "10.0.1.3:514");
    let sender = udp_socket(&world, "outside", "203.0.113.1:4000");

    sender.send_to(b"before", "192.168.56.104:5140").unwrap();
    assert_eq!(receive(&old_guest).0, "before");

    world.apply(&with_port_at(103)).ok();
    sender.send_to(b"after", "192.168.56.104:5140").unwrap();
    assert_eq!(receive(&new_guest).0, "after");
}

#[test]
fn an_outgoing_flow_follows_its_guest_to_a_new_wan_address_and_back() {
    needs_root!();
    let world = World::with(EXAMPLE);
    let guest = udp_socket(&world, "vm205", "10.0.2.5:4000");
    let server = udp_socket(&world, "outside", "203.0.113.1:123");
    let seen_address = || {
        guest.send_to(b"time", "203.0.113.1:123").unwrap();
        receive(&server).1.ip().to_string()
    };
    assert_eq!(seen_address(), "192.168.56.104");

    world
        .gate("cias gateway vm set 205 --direct 192.168.56.120")
        .ok();
    assert_eq!(seen_address(), "192.168.56.120");

    world.gate("cias gateway rollback").ok();
    assert_eq!(seen_address(), "192.168.56.104");
}

/// A connection from 192.168.56.1, an administrator, to a guest that echoes lines.
struct EchoSession(BufReader<TcpStream>);

impl EchoSession {
    fn open(world: &World, endpoint: &str) -> Self {
        let stream = in_network_of(world, "outside", || TcpStream::connect(endpoint).unwrap());
        stream.set_read_timeout(LONG_TIMEOUT).unwrap();

        let mut reader = BufReader::new(stream);
        let mut greeting = String::new();
        reader.read_line(&mut greeting).unwrap();
        assert!(greeting.starts_with("vm"), "{greeting}");
        Self(reader)
    }

    fn echo(&mut self, timeout: Option<Duration>) -> Result<String, ErrorKind> {
        let mut line = String::new();
        self.0.get_ref().set_read_timeout(timeout).unwrap();
        self.0
            .get_mut()
            .write_all(b"hello\n")
            .map_err(|error| error.kind())?;
        self.0.read_line(&mut line).map_err(|error| error.kind())?;
        Ok(line)
    }
}

#[test]
fn a_connection_ends_only_if_the_new_version_would_not_admit_it() {
    needs_root!();
    let range = "ports = [{ name = 'range', ext = 2220, int = 20, count = 5, secure = 'public' }]";
    let text = example_with("vmid = 101\n", &format!("vmid = 101\n{range}\n"));
    let world =
        World::with(&text.replace("vmid = 10501", "vmid = 10501\ndirect = '192.168.56.120'"));
    let open = |endpoint| EchoSession::open(&world, endpoint);
    let kept = ["192.168.56.104:2222", "192.168.56.104:20589"].map(open);
    let ended = [
        "192.168.56.104:10122",
        "192.168.56.104:20507",
        "192.168.56.120:22",
    ]
    .map(open);

    // The client is no administrator any more, one port goes, and so does the direct address.
    let narrower = text.replace("admin = [\"192.168.56.0/24\"]", "admin = ['192.168.56.50']");
    world
        .apply(&narrower.replace("ext = 7, ", "ext = 8, "))
        .ok();

    for mut session in kept {
        assert_eq!(session.echo(LONG_TIMEOUT).unwrap(), "hello\n");
    }
    for mut session in ended {
        assert!(session.echo(Some(Duration::from_millis(500))).is_err());
    }
}

#[test]
fn arp_entries_follow_an_address_to_its_new_nic() {
    needs_root!();
    let world = World::with(EXAMPLE);
    let former_owner = "lladdr 52:54:00:77:77:77";
    let add_stale_entry = |host, address, nic| {
        world
            .on(
                host,
                &format!("ip neighbour replace {address} {former_owner} dev {nic} nud reachable"),
            )
            .ok();
    };
    add_stale_entry("outside", "192.168.56.120", "eth0");
    add_stale_entry("gate", "10.0.2.5", "lan0");

    world
        .gate("cias gateway vm set 205 --direct 192.168.56.120")
        .ok();

    for host in ["outside", "gate"] {
        let neighbours = world.on(host, "ip neighbour").ok();
        assert!(!neighbours.contains(former_owner), "{host}: {neighbours}");
    }
    assert!(
        world
            .greeting(INTERNET, "192.168.56.120:22")
            .starts_with("vm205 22")
    );
}
