//! Drives `cias agent` where two were elected that did not hear each other: two wires, which are joined afterwards.

use cias_host::needs_root;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::server::Server;
use crate::support::wire::{Wire, until, wait};

/// Of the node: where the held command has its parent's process id, which is that of `cias run`, and its own.
const HELD: &str = "held";

/// A stand-in that does not end by itself when its first word is `word`.
fn holds(word: &str) -> String {
    format!("test \"$1\" = {word} || exit 0\necho $PPID $$ > $ROOT/{HELD}\nexec /bin/sleep 100")
}

/// The process ids of the held command's parent and of itself, once it is held.
fn held(server: &Server) -> [Pid; 2] {
    wait("the held command", || {
        let text = server.node.read(HELD);
        let ids: Vec<i32> = text
            .split_whitespace()
            .filter_map(|word| word.parse().ok())
            .collect();
        (text.ends_with('\n') && ids.len() == 2)
            .then(|| [Pid::from_raw(ids[0]), Pid::from_raw(ids[1])])
    })
}

/// A founder of priority 10 on one wire, whose `cias run` is held in the command `name` if its first word is `word`, and a Master on
/// another. They come up at the same time.
fn founder_and_master(
    here: &mut Wire,
    there: &mut Wire,
    name: &str,
    word: &str,
) -> (Server, Server) {
    let server = Server::new(here, 1, "[role]\npriority = 10\n");
    server.node.answers(name, Some(&holds(word)));
    let other = Server::new(there, 2, "[role]\npriority = 60\n");
    other
        .node
        .put("etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA root@x\n");
    server.waits_for_phase("founder");
    held(&server);
    other.waits_until_settled();
    other.waits_for_phase("serving");
    (server, other)
}

/// As when its power goes: its agent ends, and the run that is held.
fn dies(server: &mut Server) {
    let all = held(server);
    server.kill(Signal::SIGKILL);
    for pid in all {
        kill(pid, Signal::SIGKILL).unwrap();
        // Until then it has its files open, and locked.
        until("its end", || {
            std::fs::read_link(format!("/proc/{pid}/exe")).is_err()
        });
    }
}

#[test]
fn a_founder_that_has_begun_nothing_yields_and_takes_a_place_from_the_other() {
    needs_root!();
    let mut here = Wire::new();
    let mut there = Wire::new();
    let (server, other) = founder_and_master(&mut here, &mut there, "udevadm", "settle");
    let [run, _] = held(&server);
    let before = server.memory();
    assert_eq!(
        (&before["elected"], &before["progress"]),
        (&true.into(), &"nothing".into())
    );
    server.node.answers("udevadm", None);
    here.meets(&mut there);
    takes_place(&server);
    let log = server.node.read("var/log/cias/agent.log");
    let id = other.published()["id"].as_str().unwrap().to_owned();
    assert!(
        log.contains(&format!("yields to {id}; nothing was begun here")),
        "{log}"
    );
    assert!(
        kill(run, None).is_err(),
        "what ran for the founding has ended"
    );
    let after = server.memory();
    assert_eq!(
        (&after["elected"], &after["progress"]),
        (&false.into(), &"nothing".into())
    );
    until("the place's name", || {
        server.node.read("etc/hostname") == "pve-rack-a-1-1\n"
    });
}

#[test]
fn a_founder_whose_identity_was_begun_stops() {
    needs_root!();
    let mut here = Wire::new();
    let mut there = Wire::new();
    let (server, _other) = founder_and_master(&mut here, &mut there, "hostname", "-F");
    until("what is remembered", || {
        server.memory()["progress"] == "settled"
    });
    here.meets(&mut there);
    stops(&server);
}

#[test]
fn of_two_founders_that_one_serial_number_pins_the_later_stops_and_names_the_way_out() {
    needs_root!();
    let mut here = Wire::new();
    let mut there = Wire::new();
    let pin = "[role]\nfounder = { serial = \"LAB-1\" }\n";
    let server = Server::new(&mut here, 1, pin);
    // It has its name and address, and no cluster.
    server.node.answers("pvecm", Some("exec /bin/sleep 600"));
    // Of the same chassis.
    let mut other = Server::new(&mut there, 2, pin);
    other.kill(Signal::SIGKILL);
    std::fs::write(other.node.path("sys/class/dmi/id/product_serial"), "LAB-1").unwrap();
    other.start();
    other.waits_for_phase("serving");
    until("what is remembered", || {
        server.memory()["progress"] == "settled"
    });
    here.meets(&mut there);
    let stopped = server.waits_for("its end", |published| published["stopped"].is_string());
    let reason = stopped["stopped"].as_str().unwrap();
    assert!(
        reason.contains("share a serial number: pin the one by a MAC address"),
        "{reason}"
    );
    assert_eq!(other.published()["phase"], "serving");
}

/// It has a place of the other one. Its state is shown a moment before what it was given.
fn takes_place(server: &Server) {
    let given = server.waits_for("a place", |published| {
        published["phase"] == "offered" && published["role"] == "node"
    });
    assert_eq!(given["stopped"], Value::Null);
}

/// It stops, and remembers why.
fn stops(server: &Server) {
    let stopped = server.waits_for("its end", |published| published["stopped"].is_string());
    assert_eq!(stopped["phase"], "stopped");
    let reason = stopped["stopped"].as_str().unwrap();
    assert!(
        reason.contains("this machine has begun to create a cluster"),
        "{reason}"
    );
    let kept = server.memory()["stopped"]["reason"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(kept.contains("reinstall this server"), "{kept}");
}

#[test]
fn a_run_that_takes_the_identity_while_the_other_is_heard_is_waited_for() {
    needs_root!();
    let mut here = Wire::new();
    let mut there = Wire::new();
    let (mut server, _other) = founder_and_master(&mut here, &mut there, "udevadm", "settle");
    dies(&mut server);
    // Of somebody else, who does not wait for the agent; the election is of this boot, and counts.
    std::fs::remove_file(server.node.path(HELD)).unwrap();
    let run = server.begin(&["run", "--stage", "identity"]);
    let [_, sleep] = held(&server);
    server.start();
    server.waits_for("its doubt", |published| {
        published["run"]
            .as_str()
            .is_some_and(|run| run.starts_with("it cannot tell yet"))
    });
    here.meets(&mut there);
    let found = server.waits_for("the other one", |published| published["leader"].is_object());
    assert_ne!(found["phase"], "offered");
    assert_eq!(server.memory()["progress"], "nothing");
    kill(sleep, Signal::SIGKILL).unwrap();
    stops(&server);
    server.space.reap(run);
}

#[test]
fn a_founder_that_died_before_it_began_yields_to_the_one_elected_in_its_place() {
    needs_root!();
    let mut here = Wire::new();
    let mut there = Wire::new();
    let (mut server, _other) = founder_and_master(&mut here, &mut there, "udevadm", "settle");
    dies(&mut server);
    server.node.answers("udevadm", None);
    server
        .node
        .put("proc/sys/kernel/random/boot_id", "another-boot\n");
    assert_eq!(server.memory()["elected"], true);
    // As init does at a boot, before anybody could be heard.
    server.node.wants(6, &["run", "--stage", "identity"]);
    assert_eq!(server.node.read("etc/hostname"), "proxmox\n");
    here.meets(&mut there);
    server.start();
    takes_place(&server);
    assert_eq!(server.memory()["elected"], false);
}
