//! The filter on guests' ports, with the real nft and tc, and real frames in a network namespace.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use anyhow::Result;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::testing::founding_master;
use cias_host::runner::{Command, HostRunner, Output, Runner};
use cias_host::system::System;
use cias_host::testing::Tree;
use cias_host::testing::cluster::put;
use cias_host::testing::network::{in_new_network, shell};
use cias_platform::Platform;
use cias_platform::testing::mark_as_pve9;
use cias_site::Site;
use cias_site::testing::example_with;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};
use nix::sys::time::TimeVal;

use super::guest_filter::{self, KNOWN_NODE_GUESTS};

const NODE: [u8; 4] = [10, 254, 0, 1];
const LATER_NODE: [u8; 4] = [10, 254, 1, 1];
const VIP: [u8; 4] = [10, 254, 0, 254];
const GATEWAY: [u8; 4] = [10, 0, 0, 254];
const OUTSIDER: [u8; 4] = [192, 0, 2, 50];

/// The two ends of each port are `NAME` and `NAME-guest`. The frames that leave a bridge arrive at
/// `NAME-wire`. Guest 102 has Proxmox's firewall, and guest 105 is a node.
const NETWORK: &str = "
    plug() { ip link add $1 up master $2 type veth peer name $3; ip link set $3 up; }
    for bridge in vmbr0 vmbr1 fwbr102i0; do ip link add $bridge up type bridge forward_delay 0; done
    plug bond0 vmbr0 vmbr0-wire; plug bond1 vmbr1 vmbr1-wire
    plug fwpr102p0 vmbr0 fwln102i0; ip link set fwln102i0 master fwbr102i0
    for port in tap101i0:vmbr0 tap102i0:fwbr102i0 veth103i0:vmbr0 tap104i0:vmbr1 tap105i0:vmbr0 veth7:vmbr0
    do plug ${port%:*} ${port#*:} ${port%:*}-guest; done";

const FILTERED_PORTS: [&str; 3] = ["tap101i0", "tap102i0", "veth103i0"];

/// A stand-in for `tc` on a kernel without its action `drop`: the frames that the real filters match
/// are sent to an interface that is down instead.
const TC_WITHOUT_DROP: &str = "
    ip link add sink type veth peer name sink-peer 2>/dev/null
    sed 's/action drop/action mirred egress redirect dev sink/' | \"$0\" \"$@\"";

struct TestRunner {
    has_tc_drop: bool,
}

impl Runner for TestRunner {
    fn output(&self, command: &Command) -> Result<Output> {
        let host = HostRunner::unrestricted();
        if command.program() != "tc" || self.has_tc_drop {
            return host.output(command);
        }
        host.output(&command.wrapped_in("sh", &["-c".to_owned(), TC_WITHOUT_DROP.to_owned()]))
    }
}

fn arp(sender: [u8; 4]) -> Vec<u8> {
    let header = [8, 6, 0, 1, 8, 0, 6, 4, 0, 2];
    [&header[..], &[2; 6], &sender, &[0; 6], &OUTSIDER].concat()
}

fn ip(source: [u8; 4], destination: [u8; 4]) -> Vec<u8> {
    let header = [8, 0, 0x45, 0, 0, 20, 0, 0, 0, 0, 64, 253, 0, 0];
    [&header[..], &source, &destination].concat()
}

fn tagged(vlan: u8, packet: &[u8]) -> Vec<u8> {
    [&[0x81, 0, 0, vlan], packet].concat()
}

/// Whether a `packet` from the guest at `port` leaves its bridge. It is followed by a frame that
/// no rule concerns, so that no timeout decides.
fn passes(port: &str, packet: &[u8]) -> bool {
    let open = |name: &str| {
        let kind = (AddressFamily::Packet, SockType::Raw);
        let raw = socket::socket(kind.0, kind.1, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
        let mut own = getifaddrs().unwrap().filter(|it| it.interface_name == name);
        let address = own.find_map(|it| it.address?.as_link_addr().copied());
        let raw = raw.unwrap();
        socket::bind(raw.as_raw_fd(), &address.unwrap()).unwrap();
        socket::setsockopt(&raw, socket::sockopt::ReceiveTimeout, &TimeVal::new(30, 0)).unwrap();
        raw
    };
    let bridge = if port == "tap104i0" { "vmbr1" } else { "vmbr0" };
    let wire = open(&format!("{bridge}-wire"));
    let guest = open(&format!("{port}-guest"));
    for (sender, packet) in [(2, packet), (4, &[0x88, 0xb6])] {
        let frame = [&[0xff; 6][..], &[sender; 6], packet, &[0; 46]].concat();
        socket::send(guest.as_raw_fd(), &frame, MsgFlags::empty()).unwrap();
    }

    let mut frame = [0; 200];
    loop {
        socket::recv(wire.as_raw_fd(), &mut frame, MsgFlags::empty()).unwrap();
        if frame[6..12] == [2; 6] || frame[6..12] == [4; 6] {
            return frame[6] == 2;
        }
    }
}

/// Runs `test` on a node that has the [`NETWORK`], and no rules yet.
fn on_node(platform: Platform, test: impl FnOnce(&System) + Send) {
    in_new_network(|| {
        // Frames keep their order only on one processor.
        let mut processors = nix::sched::CpuSet::new();
        processors.set(nix::sched::sched_getcpu().unwrap()).unwrap();
        nix::sched::sched_setaffinity(nix::unistd::Pid::from_raw(0), &processors).unwrap();

        shell(NETWORK);
        // This would discard the test's IP packets, which have no checksum. Proxmox VE turns it off.
        shell("sysctl -qe net.bridge.bridge-nf-call-iptables=0");
        let probe = shell(
            "tc qdisc add dev bond1 ingress
             tc filter add dev bond1 parent ffff: u32 match u8 0 0 action drop && echo works
             tc qdisc del dev bond1 ingress",
        );
        let runner = TestRunner {
            has_tc_drop: probe.contains("works"),
        };

        let tree = Tree::from_text(&format!(
            "/usr/sbin/nft = x\n/run/cias/\n{KNOWN_NODE_GUESTS} = []\n"
        ));
        let system = System::new(tree.root(), &runner);
        if platform == Platform::Pve9 {
            mark_as_pve9(&system.root);
        }
        copy_sysfs(&system);
        set_members(&system, &[NODE]);
        test(&system);
    });
}

/// `/sys` shows another network than this thread's, unless it is mounted again.
fn copy_sysfs(system: &System) {
    let copy = system.root.path("/sys/class/net");
    shell(&format!(
        "unshare --mount sh -ec 'mount -t sysfs sysfs /sys; rm -rf $0; mkdir -p $0; cd /sys/class/net
         for file in */ifindex */brport/bridge */bridge/vlan_filtering; do
             [ ! -e $file ] || {{ mkdir -p $0/${{file%/*}}; cp -P $file $0/$file; }}
         done' {}",
        copy.display()
    ));
}

fn set_members(system: &System, addresses: &[[u8; 4]]) {
    let member = |address: &[u8; 4]| ClusterPeer {
        name: format!("node{}", address[2]),
        address: Ipv4Addr::from(*address),
        keys: None,
        in_maintenance: false,
    };
    let members: Vec<_> = addresses.iter().map(member).collect();
    peers::save(&system.root, &members).unwrap();
}

fn apply_as_due(system: &System, site: &Site) {
    assert!(guest_filter::is_due(system, site).unwrap());
    guest_filter::apply(system, site).unwrap();
    assert!(!guest_filter::is_due(system, site).unwrap());
}

#[test]
fn a_guest_cannot_use_a_nodes_address_but_can_route() {
    cias_host::needs_root!();
    let site = example_with("[guests]\ncluster_nodes = [105]\n");
    let forged = [arp(NODE), arp(VIP), ip(NODE, VIP), ip(VIP, NODE)];
    let honest = [
        arp(GATEWAY),
        arp([0; 4]),
        ip(NODE, OUTSIDER),
        ip(OUTSIDER, VIP),
    ];

    for platform in [Platform::Pve3, Platform::Pve9] {
        on_node(platform, |system| {
            assert!(forged.iter().all(|it| passes("tap102i0", it)), "no rules");
            apply_as_due(system, &site);

            for port in FILTERED_PORTS {
                assert!(
                    !forged.iter().any(|it| passes(port, it)),
                    "{platform:?} {port}"
                );
                assert!(
                    honest.iter().all(|it| passes(port, it)),
                    "{platform:?} {port}"
                );
            }
            for port in ["tap104i0", "tap105i0", "veth7"] {
                assert!(
                    forged.iter().all(|it| passes(port, it)),
                    "{platform:?} {port}"
                );
            }
        });
    }
}

#[test]
fn the_rules_follow_the_members_and_the_ports_and_return_after_a_flush() {
    cias_host::needs_root!();
    let site = example_with("");
    for (platform, flush) in [
        (Platform::Pve3, "tc qdisc del dev tap101i0 ingress"),
        (Platform::Pve9, "nft flush ruleset"),
        (Platform::Pve9, "nft flush chain bridge cias claims"),
    ] {
        on_node(platform, |system| {
            set_members(system, &[NODE, LATER_NODE]);
            apply_as_due(system, &site);
            assert!(!passes("tap101i0", &arp(LATER_NODE)));
            set_members(system, &[NODE]);
            apply_as_due(system, &site);
            assert!(passes("tap101i0", &arp(LATER_NODE)));

            shell(flush);
            assert!(passes("tap101i0", &arp(VIP)), "{flush}");
            apply_as_due(system, &site);
            assert!(!passes("tap101i0", &arp(VIP)), "{flush}");

            shell(
                "ip link add tap106i0 up master vmbr0 type veth peer name tap106i0-guest
                 ip link set tap106i0-guest up",
            );
            if platform == Platform::Pve3 {
                copy_sysfs(system);
                apply_as_due(system, &site);
            }
            assert!(!passes("tap106i0", &arp(VIP)), "{platform:?}");
        });
    }
}

#[test]
fn only_the_tags_of_the_nodes_vlans_are_filtered() {
    cias_host::needs_root!();
    let site = example_with(
        "[proxmox]\nversion = \"9\"\n[[networks]]\nname = \"ring\"\nvlan = 5\n\
         subnet = \"172.16.0.0/16\"\ncarries = [\"corosync\"]\n",
    );
    let in_ring = arp(site.networks[0].address_of(NODE.into()).unwrap().octets());
    on_node(Platform::Pve9, |system| {
        apply_as_due(system, &site);
        for (packet, is_passed) in [
            (tagged(0, &arp(VIP)), false),
            (tagged(1, &ip(NODE, VIP)), false),
            (tagged(0, &tagged(0, &arp(VIP))), false),
            (tagged(30, &arp(VIP)), true),
            (tagged(30, &tagged(40, &arp(VIP))), true),
            (tagged(5, &arp(VIP)), true),
            (tagged(5, &in_ring), false),
            (in_ring.clone(), true),
        ] {
            assert_eq!(passes("tap102i0", &packet), is_passed, "{packet:?}");
            assert!(passes("tap104i0", &packet), "{packet:?}");
        }
    });
}

/// What `bridge` prints for guests with the tag 30 and with none, and the latter's firewall.
const VLAN_LISTING: &str = r#"[
    {"ifname":"vmbr0","vlans":[{"vlan":1,"flags":["PVID","Egress Untagged"]}]},
    {"ifname":"tap101i0","vlans":[{"vlan":1,"flags":["PVID","Egress Untagged"]},{"vlan":2,"vlanEnd":4094}]},
    {"ifname":"tap102i0","vlans":[{"vlan":1,"flags":["PVID","Egress Untagged"]}]},
    {"ifname":"fwpr102p0","vlans":[{"vlan":30,"flags":["PVID","Egress Untagged"]}]}]"#;

/// A stand-in for `bridge`, because not every kernel has VLAN-aware bridges.
struct WithVlanListing;

impl Runner for WithVlanListing {
    fn output(&self, command: &Command) -> Result<Output> {
        let print = Command::new("echo").arg(VLAN_LISTING);
        let is_listing = command.program() == "bridge";
        HostRunner::unrestricted().output(if is_listing { &print } else { command })
    }
}

#[test]
fn a_guest_in_another_vlan_of_a_vlan_aware_bridge_is_not_filtered() {
    cias_host::needs_root!();
    on_node(Platform::Pve9, |system| {
        let root = system.root.clone();
        put(
            &root.path("/sys/class/net/vmbr0/bridge/vlan_filtering"),
            "1",
        );
        apply_as_due(&System::new(root, &WithVlanListing), &example_with(""));

        assert!(!passes("tap101i0", &arp(VIP)));
        assert!(passes("tap102i0", &arp(VIP)));
        assert!(!passes("tap102i0", &tagged(1, &arp(VIP))));
    });
}

#[test]
fn a_guest_whose_firewall_leads_to_no_linux_bridge_is_not_filtered() {
    cias_host::needs_root!();
    on_node(Platform::Pve9, |system| {
        shell("ip link set fwpr102p0 down; ip link set fwpr102p0 name other0 up");
        copy_sysfs(system);
        apply_as_due(system, &example_with(""));

        assert!(!passes("tap101i0", &arp(VIP)));
        assert!(passes("tap102i0", &arp(VIP)));
    });
}

#[test]
fn only_a_guest_that_was_a_node_before_the_rules_is_exempt_unasked() {
    let (tree, site) = founding_master();
    let root = tree.root();
    let find_with = |macs: [u8; 2]| {
        for (id, last_octet) in [101, 102].into_iter().zip(macs) {
            put(
                &root.path(&format!("/etc/pve/nodes/me/qemu-server/{id}.conf")),
                format!("net0: virtio=52:54:00:00:00:{last_octet:02X},bridge=vmbr0\n"),
            );
        }
        guest_filter::find_node_guests(&root).unwrap();
        root.read_text(KNOWN_NODE_GUESTS).unwrap()
    };
    let guest = serde_json::json!({"node": "me", "type": "qemu"});
    let list = serde_json::json!({"ids": {"101": guest, "102": guest}});
    put(&root.path("/etc/pve/.vmlist"), list.to_string());

    mark_as_pve9(&root);
    put(&root.path("/usr/sbin/nft"), "");
    let fake = cias_platform::programs::Pve9Fake::default();
    assert!(!guest_filter::is_due(&fake.on(tree.root()), &site).unwrap());

    assert_eq!(find_with([1, 7]), "[101]");
    assert!(guest_filter::is_due(&fake.on(tree.root()), &site).unwrap());
    assert_eq!(find_with([1, 1]), "[101]");
    assert_eq!(find_with([7, 1]), "[]");
}
