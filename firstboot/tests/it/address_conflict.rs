//! Another machine has this node's address, as when two sites with the same addresses share a LAN.

use cias_host::needs_root;
use nix::sys::signal::Signal;

use crate::support::network::{self, Namespace, TestNetwork};
use crate::support::server::Server;

const PINNED_FOUNDER: &str = "[role]\nfounder = { serial = \"LAB-1\" }\n";

const RELEASE: &str = "ip addr del 10.254.0.1/8 dev vmbr0";

/// A machine with the founder's address.
fn host_with_founders_address(lan: &mut TestNetwork) -> Namespace {
    host_at(lan, 1, "10.254.0.1")
}

/// The site's gateway. An answer from it shows that the switch forwards frames.
fn gateway(lan: &mut TestNetwork) -> Namespace {
    host_at(lan, 2, "10.0.0.254")
}

fn host_at(lan: &mut TestNetwork, number: u8, address: &str) -> Namespace {
    let mut namespace = Namespace::new();
    lan.plug(namespace.id(), "eth0");
    namespace.run(&format!(
        "ip link set eth0 address 52:54:00:00:02:0{number} up && ip address add {address}/8 dev eth0"
));
    lan.wait_until_forwarding();
    namespace
}

/// A pinned founder with its bridge up and its agent stopped.
fn pinned_founder(lan: &mut TestNetwork) -> Server {
    let mut server = Server::new(lan, 1, PINNED_FOUNDER);
    server.kill(Signal::SIGKILL);
    server.node.stub("ip", Some("true"));
    lan.plug(server.namespace.id(), "vmbr0");
    server
        .namespace
        .run("ip link set vmbr0 up && ip address add 10.254.0.1/8 dev vmbr0");
    lan.wait_until_forwarding();
    server
}

#[test]
fn an_elected_founder_takes_its_address_only_once_that_is_free() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let other = host_with_founders_address(&mut lan);
    let server = Server::new(&mut lan, 1, "");
    let found = server.wait_for("the refusal", |published| published["run"].is_string());
    let run = found["run"].as_str().unwrap();
    assert!(
        run.contains("10.254.0.1 is this node's address and the machine with the NIC 52:54:00:00:02:01 answers"),
        "{run}"
    );

    let calls = server.node.read("calls");
    assert!(
        !calls.contains("ifup") && !calls.contains("invoke-rc.d"),
        "{calls}"
    );

    drop(other);
    server.wait_until_settled();
}

#[test]
fn the_master_skips_held_addresses_and_a_server_waits_for_its_fixed_one() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let _in_pool = [
        host_at(&mut lan, 1, "10.254.1.1"),
        host_at(&mut lan, 2, "10.254.1.2"),
    ];
    let at_fixed_address = host_at(&mut lan, 3, "10.254.2.7");
    let site = format!("{PINNED_FOUNDER}[[nodes.machine]]\nserial = 'LAB-3'\nposition = '2-7'\n");
    let [master, pooled, fixed] = [1, 2, 3].map(|number| Server::new(&mut lan, number, &site));
    master
        .node
        .stub("sendmail", Some("/bin/cat >> $ROOT/mails"));
    let offered_address = |server: &Server| {
        server.wait_for("an address", |published| published["role"] == "node");
        server.saved_state()["offer"]["address"].clone()
    };
    assert_eq!(offered_address(&pooled), "10.254.1.3");

    network::until("a second refusal with the same pause", || {
        let log = fixed.node.read("var/log/cias/agent.log");
        log.matches("goes on by itself; tried again in 15 s")
            .count()
            > 1
    });
    network::until("the mail", || {
        master.node.read("mails").contains("52:54:00:00:02:03")
    });
    drop(at_fixed_address);
    assert_eq!(offered_address(&fixed), "10.254.2.7");
}

#[test]
fn a_founder_whose_address_is_in_use_gives_it_up_and_starts_nothing() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let other = host_with_founders_address(&mut lan);
    let _gateway = gateway(&mut lan);
    let mut server = pinned_founder(&mut lan);
    assert_eq!(server.cias(&["run"]), 5);
    let printed = server.node.read("stderr");
    assert!(
        printed.contains("answers for it") && printed.contains("goes on by itself"),
        "{printed}"
    );

    let calls = server.node.read("calls");
    assert!(
        calls.contains(RELEASE) && !calls.contains("mkfs"),
        "{calls}"
    );
    assert!(
        server
            .node
            .assert_exit(0, &["status"])
            .0
            .contains("answers for it")
    );

    // The open file keeps the namespace for as long as a busy kernel might.
    let _lingering = std::fs::File::open(format!("/proc/{}/ns/net", other.id())).unwrap();
    drop(other);
    assert_eq!(server.cias(&["run"]), 0, "{}", server.node.read("stderr"));
}

#[test]
fn an_address_does_not_count_as_free_while_the_switch_forwards_nothing() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let _other = host_with_founders_address(&mut lan);
    let mut server = pinned_founder(&mut lan);

    // Switch port 3 is vmbr0's; 1 and 2 are the other machine's and bond0's.
    lan.set_port_blocked(3, true);
    let run = server.begin(&["run"]);
    network::wait("the message about the silent switch", || {
        server
            .node
            .read("var/log/cias/firstboot.log")
            .contains("nothing comes through vmbr0 yet")
            .then_some(())
    });
    lan.set_port_blocked(3, false);
    assert_eq!(
        server.namespace.reap(run),
        5,
        "{}",
        server.node.read("stderr")
    );

    let printed = server.node.read("stderr");
    assert!(
        printed.contains("answers for it") && printed.contains("both have the serial number LAB-1"),
        "{printed}"
    );
}

#[test]
fn a_founder_that_has_finished_its_setup_only_warns_of_a_conflict() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let _gateway = gateway(&mut lan);
    let mut server = pinned_founder(&mut lan);
    assert_eq!(server.cias(&["run"]), 0, "{}", server.node.read("stderr"));
    let _other = host_with_founders_address(&mut lan);
    assert_eq!(server.cias(&["run"]), 0);
    assert!(
        server
            .node
            .assert_exit(0, &["status"])
            .0
            .contains("answers for it")
    );
    assert!(!server.node.read("calls").contains(RELEASE));
}

#[test]
fn a_founder_whose_nics_were_all_replaced_checks_its_address_again() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let _gateway = gateway(&mut lan);
    let mut server = pinned_founder(&mut lan);
    assert_eq!(server.cias(&["run"]), 0, "{}", server.node.read("stderr"));

    // The disk was moved to the next server of the chassis, and the first one was reinstalled.
    for port in ["eth0", "eth1"] {
        let address = format!("52:54:00:00:09:0{}", &port[3..]);
        std::fs::write(
            server.node.path(&format!("sys/class/net/{port}/address")),
            address,
        )
        .unwrap();
    }

    let _other = host_with_founders_address(&mut lan);
    assert_eq!(server.cias(&["run"]), 5, "{}", server.node.read("stderr"));
    let printed = server.node.read("stderr");
    assert!(
        printed.contains("takes eth0, eth1 (52:54:00:00:09:00, ")
            && printed.contains("answers for it"),
        "{printed}"
    );
    assert!(server.node.read("calls").contains(RELEASE));
}
