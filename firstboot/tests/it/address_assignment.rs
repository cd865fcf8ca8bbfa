//! `cias agent` gets an address from a Master, which the test plays with the election's state
//! machine.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use cias_election::founder::frame::{FrameCodec, IdentityOffer};
use cias_election::founder::output::DiscoveryEvent;
use cias_election::founder::rank::FounderProgress;
use cias_election::founder::state::{FounderElection, OwnProfile};
use cias_election::founder::timing::DiscoveryTiming;
use cias_election::founder::{MachineId, Nonce};
use cias_host::needs_root;
use cias_site::HardwareId;
use nix::sys::signal::Signal;

use crate::support::network::{KEY, SPEEDUP, Tap, TestNetwork, until, wait};
use crate::support::server::Server;

/// Plays a Master that offers `address`, until `done` holds.
fn play_master(tap: &Tap, address: Ipv4Addr, done: impl Fn() -> bool) {
    let codec = FrameCodec::new(KEY).unwrap();
    let me = OwnProfile {
        id: MachineId([7; 16]),
        may_create_cluster: true,
        priority: 50,
        progress: FounderProgress::Founded,
        hardware: HardwareId::default(),
        release: "3.2".into(),
    };
    let mut count = 0;
    let next_nonce = Box::new(move || {
        count += 1;
        Nonce(count)
    });
    let clock = Instant::now();
    let mut master = FounderElection::new(
        me,
        DiscoveryTiming::default().sped_up(SPEEDUP),
        next_nonce,
        1,
        Duration::ZERO,
    );
    master.set_carrier(true, Duration::ZERO);
    master.set_member(true, Duration::ZERO);
    wait("a node that takes its address", || {
        let mut events = master.tick(clock.elapsed());
        if let Some(frame) = tap.receive().and_then(|bytes| codec.decode(&bytes).ok()) {
            events.extend(master.receive(&frame, clock.elapsed()));
        }
        for event in events {
            match event {
                DiscoveryEvent::Send(frame) => tap.send(&codec.encode(&frame).unwrap()),
                DiscoveryEvent::IdentityRequested(requester) => {
                    assert_eq!(requester.request.hardware.serial.as_deref(), Some("LAB-1"));
                    let offer = IdentityOffer {
                        to: requester.from,
                        echo: requester.nonce,
                        address,
                        name: "pve-rack-a-1-7".into(),
                        master: [10, 254, 0, 254].into(),
                        host_key: "ecdsa-sha2-nistp256 AAAA".into(),
                        time: 0,
                    };
                    let frame = master.offer(offer, clock.elapsed());
                    tap.send(&codec.encode(&frame).unwrap());
                }
                _ => {}
            }
        }
        done().then_some(())
    });
}

#[test]
fn a_server_takes_the_address_that_a_master_assigns_and_keeps_it() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let tap = Tap::new(&mut lan);
    let mut server = Server::new(&mut lan, 1, "");
    play_master(&tap, [10, 254, 1, 7].into(), || {
        server.published()["phase"] == "offered"
    });

    // The server has its identity now, but this Master has no cluster to join.
    server.wait_for("an attempt to join", |published| {
        published["run"].as_str().is_some_and(|run| {
            run.contains("is tried again in 30 s: step ")
                && run.contains(": join the cluster: the Master at 10.254.0.254")
                && run.contains("Connection refused")
        })
    });
    assert_eq!(server.node.read("etc/hostname"), "pve-rack-a-1-7\n");
    assert!(
        server
            .node
            .read("etc/hosts")
            .contains("10.254.0.254 cias-pve-master\n")
    );

    let (plan, _) = server.node.assert_exit(0, &["plan"]);
    assert!(
        plan.starts_with("node: pve-rack-a-1-7.example.com, 10.254.1.7\n"),
        "{plan}"
    );

    server.kill(Signal::SIGKILL);
    server.start();
    let pid = server.agent.unwrap().as_raw();
    let again = server.wait_for("the same address", |published| {
        published["pid"] == pid && published["phase"] == "offered"
    });
    assert_eq!(again["role"], "node");
}

/// An elected founder that `stall` keeps from completing its run.
fn stalled_founder(lan: &mut TestNetwork, stall: impl Fn(&Server)) -> Server {
    let server = Server::new(lan, 1, "");
    stall(&server);
    server.wait_for("its own election", |published| {
        let printed = server.node.read("var/log/cias/agent.log");
        published["role"] == "founder" && printed.contains("runs `cias run`")
    });
    server
}

#[test]
fn a_founder_that_has_changed_nothing_yields_to_a_master() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let tap = Tap::new(&mut lan);

    // The run never reaches its first step.
    let server = stalled_founder(&mut lan, |server| {
        server.node.stub_program("exec /bin/sleep 600");
    });
    play_master(&tap, [10, 254, 1, 7].into(), || {
        server.published()["phase"] == "offered"
    });
    let printed = server.node.read("var/log/cias/agent.log");
    assert!(printed.contains("nothing was begun here"), "{printed}");

    let saved = server.saved_state();
    assert_eq!(
        (&saved["elected"], &saved["progress"]),
        (&false.into(), &"nothing".into())
    );
}

#[test]
fn a_founder_that_has_made_changes_stops_when_it_hears_a_master() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let tap = Tap::new(&mut lan);

    // The founder gets its name and address, but no cluster.
    let server = stalled_founder(&mut lan, |server| {
        server.node.stub("pvecm", Some("exec /bin/sleep 600"));
    });
    until("its identity", || {
        server.saved_state()["progress"] == "settled"
    });
    play_master(&tap, [10, 254, 1, 7].into(), || {
        server.published()["phase"] == "stopped"
    });

    // The phase is published before it is logged and saved, which takes a while on a slow disk.
    let stopped = "STOPPED: this machine has begun to create a cluster";
    until("the agent to stop", || {
        server.node.read("var/log/cias/agent.log").contains(stopped)
    });
    until("the status", || {
        server
            .node
            .assert_exit(0, &["status"])
            .0
            .contains("STOPPED")
    });
}
