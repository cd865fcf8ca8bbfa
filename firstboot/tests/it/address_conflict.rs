//! Another machine has this node's address, as when two sites with the same addresses share a LAN.

use cias_host::needs_root;
use nix::sys::signal::Signal;

use crate::support::server::Server;
use crate::support::wire::{self, Space, Wire};

const PIN: &str = "[role]\nfounder = { serial = \"LAB-1\" }\n";

/// A machine with the founder's address.
fn holder(wire: &mut Wire) -> Space {
    machine(wire, 1, "10.254.0.1")
}

/// The site's gateway. An answer from it shows that the switch forwards frames.
fn gateway(wire: &mut Wire) -> Space {
    machine(wire, 2, "10.0.0.254")
}

fn machine(wire: &mut Wire, number: u8, address: &str) -> Space {
    let mut space = Space::new();
    wire.plug(space.id(), "eth0");
    space.run(&format!(
        "ip link set eth0 address 52:54:00:00:02:0{number} up && ip address add {address}/8 dev eth0"
    ));
    space
}

/// A pinned founder with its bridge up and its agent stopped.
fn pinned(wire: &mut Wire) -> Server {
    let mut server = Server::new(wire, 1, PIN);
    server.kill(Signal::SIGKILL);
    wire.plug(server.space.id(), "vmbr0");
    server.space.run("ip link set vmbr0 up");
    server
}

#[test]
fn an_elected_founder_does_not_take_an_address_that_is_in_use() {
    needs_root!();
    let mut wire = Wire::new();
    let _other = holder(&mut wire);
    let server = Server::new(&mut wire, 1, "");
    let found = server.waits_for("the refusal", |published| published["run"].is_string());
    let run = found["run"].as_str().unwrap();
    assert!(
        run.contains("10.254.0.1 is this node's address and the machine with the network port 52:54:00:00:02:01 answers"),
        "{run}"
    );
    let calls = server.node.read("calls");
    assert!(
        !calls.contains("ifup") && !calls.contains("invoke-rc.d"),
        "{calls}"
    );
}

#[test]
fn a_founder_whose_address_is_in_use_takes_its_bridge_down_and_stops() {
    needs_root!();
    let mut wire = Wire::new();
    let other = holder(&mut wire);
    let _gateway = gateway(&mut wire);
    let mut server = pinned(&mut wire);
    assert_eq!(server.cias(&["run"]), 5);
    let said = server.node.read("stderr");
    assert!(
        said.contains("answers for it") && said.contains("`ifup vmbr0` brings it up again"),
        "{said}"
    );
    let calls = server.node.read("calls");
    assert!(
        calls.contains("ifdown vmbr0") && !calls.contains("mkfs"),
        "{calls}"
    );
    assert!(
        server
            .node
            .wants(0, &["status"])
            .0
            .contains("answers for it")
    );
    drop(other);
    assert_eq!(server.cias(&["run"]), 0, "{}", server.node.read("stderr"));
}

#[test]
fn an_address_does_not_count_as_free_while_the_switch_forwards_nothing() {
    needs_root!();
    let mut wire = Wire::new();
    let _other = holder(&mut wire);
    let mut server = pinned(&mut wire);
    // Switch port 3 is vmbr0's; 1 and 2 are the other machine's and bond0's.
    wire.closes(3, true);
    let run = server.begin(&["run"]);
    wire::wait("the message about the silent switch", || {
        server
            .node
            .read("var/log/cias/firstboot.log")
            .contains("nothing comes through vmbr0 yet")
            .then_some(())
    });
    wire.closes(3, false);
    assert_eq!(server.space.reap(run), 5, "{}", server.node.read("stderr"));
    let said = server.node.read("stderr");
    assert!(
        said.contains("answers for it") && said.contains("both have the serial number LAB-1"),
        "{said}"
    );
}

#[test]
fn a_founder_that_has_finished_its_setup_only_warns_of_a_conflict() {
    needs_root!();
    let mut wire = Wire::new();
    let _gateway = gateway(&mut wire);
    let mut server = pinned(&mut wire);
    assert_eq!(server.cias(&["run"]), 0, "{}", server.node.read("stderr"));
    let _other = holder(&mut wire);
    assert_eq!(server.cias(&["run"]), 0);
    assert!(
        server
            .node
            .wants(0, &["status"])
            .0
            .contains("answers for it")
    );
    assert!(!server.node.read("calls").contains("ifdown"));
}

#[test]
fn a_founder_whose_nics_were_all_replaced_checks_its_address_again() {
    needs_root!();
    let mut wire = Wire::new();
    let _gateway = gateway(&mut wire);
    let mut server = pinned(&mut wire);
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
    let _other = holder(&mut wire);
    assert_eq!(server.cias(&["run"]), 5, "{}", server.node.read("stderr"));
    let said = server.node.read("stderr");
    assert!(
        said.contains("takes eth0, eth1 (52:54:00:00:09:00, ") && said.contains("answers for it"),
        "{said}"
    );
    assert!(server.node.read("calls").contains("ifdown vmbr0"));
}
