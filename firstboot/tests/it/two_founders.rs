//! Two founders are elected on separate networks, which are then joined.

use cias_host::needs_root;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::nic_probing::add_gateway;
use crate::support::has_ended;
use crate::support::network::{TestNetwork, until, wait};
use crate::support::server::Server;

/// The node's file in which a hanging stand-in records its parent's process id and its own.
const HANGING_PIDS: &str = "held";

/// A stand-in that hangs if its first argument is `word`.
fn hanging_stub(word: &str) -> String {
    format!(
        "test \"$1\" = {word} || exit 0\necho $PPID $$ > $ROOT/{HANGING_PIDS}\nexec /bin/sleep 100"
    )
}

/// Waits until the stand-in hangs, and returns the process ids of `cias run` and of the stand-in.
fn wait_until_hanging(server: &Server) -> [Pid; 2] {
    wait("the held command", || {
        let text = server.node.read(HANGING_PIDS);
        let ids: Vec<i32> = text
            .split_whitespace()
            .filter_map(|word| word.parse().ok())
            .collect();
        (text.ends_with('\n') && ids.len() == 2)
            .then(|| [Pid::from_raw(ids[0]), Pid::from_raw(ids[1])])
    })
}

/// Starts a founder of priority 10 on `own_lan`, whose `cias run` hangs in the command `name word`,
/// and a Master on `other_lan`.
fn founder_and_master(
    own_lan: &mut TestNetwork,
    other_lan: &mut TestNetwork,
    name: &str,
    word: &str,
) -> (Server, Server) {
    let server = Server::new(own_lan, 1, "[role]\npriority = 10\n");
    server.node.stub(name, Some(&hanging_stub(word)));
    let other = Server::new(other_lan, 2, "[role]\npriority = 60\n");
    other
        .node
        .put("etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA root@x\n");
    server.wait_for_phase("founder");
    wait_until_hanging(&server);
    other.wait_until_settled();
    other.wait_for_phase("serving");
    (server, other)
}

/// Simulates a power cut: kills the agent and the hanging run.
fn cut_power(server: &mut Server) {
    let all = wait_until_hanging(server);
    server.kill(Signal::SIGKILL);
    for pid in all {
        kill(pid, Signal::SIGKILL).unwrap();
        // The process holds its locks until it is gone.
        until("the process to exit", || has_ended(format!("/proc/{pid}")));
    }
}

#[test]
fn a_founder_that_has_changed_nothing_yields_and_gets_an_address_from_the_other() {
    needs_root!();
    let mut own_lan = TestNetwork::new();
    let mut other_lan = TestNetwork::new();
    let (server, other) = founder_and_master(&mut own_lan, &mut other_lan, "udevadm", "settle");
    let [run, _] = wait_until_hanging(&server);
    let before = server.saved_state();
    assert_eq!(
        (&before["elected"], &before["progress"]),
        (&true.into(), &"nothing".into())
    );

    server.node.stub("udevadm", None);
    own_lan.connect_to(&mut other_lan);
    wait_for_address(&server);
    let log = server.node.read("var/log/cias/agent.log");
    let id = other.published()["id"].as_str().unwrap().to_owned();
    assert!(
        log.contains(&format!("yields to {id}; nothing was begun here")),
        "{log}"
    );
    assert!(
        kill(run, None).is_err(),
        "the run that was creating the cluster has ended"
    );

    let after = server.saved_state();
    assert_eq!(
        (&after["elected"], &after["progress"]),
        (&false.into(), &"nothing".into())
    );

    until("the assigned name", || {
        server.node.read("etc/hostname") == "pve-rack-a-1-1\n"
    });
}

#[test]
fn a_founder_that_has_begun_to_write_its_identity_stops() {
    needs_root!();
    let mut own_lan = TestNetwork::new();
    let mut other_lan = TestNetwork::new();
    let (server, _other) = founder_and_master(&mut own_lan, &mut other_lan, "hostname", "-F");
    until("the saved progress", || {
        server.saved_state()["progress"] == "settled"
    });
    own_lan.connect_to(&mut other_lan);
    assert_stops(&server);
}

#[test]
fn of_two_founders_pinned_by_one_serial_number_the_later_stops_and_names_the_remedy() {
    needs_root!();
    let mut own_lan = TestNetwork::new();
    let mut other_lan = TestNetwork::new();
    let pin = "[role]\nfounder = { serial = \"LAB-1\" }\n";
    let server = Server::new(&mut own_lan, 1, pin);

    // The first server gets its name and address, but no cluster.
    server.node.stub("pvecm", Some("exec /bin/sleep 600"));
    // The second server is in the same chassis, and so has the same serial number.
    let mut other = Server::new(&mut other_lan, 2, pin);
    other.kill(Signal::SIGKILL);
    std::fs::write(other.node.path("sys/class/dmi/id/product_serial"), "LAB-1").unwrap();
    other.start();
    other.wait_for_phase("serving");
    until("the saved progress", || {
        server.saved_state()["progress"] == "settled"
    });
    own_lan.connect_to(&mut other_lan);
    let stopped = server.wait_for("the agent to stop", |published| {
        published["stopped"].is_string()
    });
    let reason = stopped["stopped"].as_str().unwrap();
    assert!(
        reason.contains("share a serial number: pin the one by a MAC address"),
        "{reason}"
    );
    assert_eq!(other.published()["phase"], "serving");
}

/// Waits until the other founder has assigned an address. The phase is published before the role.
fn wait_for_address(server: &Server) {
    let given = server.wait_for("an address", |published| {
        published["phase"] == "offered" && published["role"] == "node"
    });
    assert_eq!(given["stopped"], Value::Null);
}

/// Asserts that the agent stops, saves the reason, and reboots as a new server.
fn assert_stops(server: &Server) {
    let stopped = server.wait_for("the agent to stop", |published| {
        published["stopped"].is_string()
    });
    assert_eq!(stopped["phase"], "stopped");
    let reason = stopped["stopped"].as_str().unwrap();
    assert!(
        reason.contains("this machine has begun to create a cluster"),
        "{reason}"
    );
    let kept = server.saved_state()["stopped"]["reason"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(kept.contains("it joins that by itself"), "{kept}");
    wait_for_reboot(server);
}

#[test]
fn a_founder_does_not_yield_while_another_process_is_writing_its_identity() {
    needs_root!();
    let mut own_lan = TestNetwork::new();
    let mut other_lan = TestNetwork::new();
    let (mut server, _other) =
        founder_and_master(&mut own_lan, &mut other_lan, "udevadm", "settle");
    cut_power(&mut server);

    // Somebody starts a run without the agent. The election is from this boot, so it is valid.
    std::fs::remove_file(server.node.path(HANGING_PIDS)).unwrap();
    let run = server.begin(&["run", "--stage", "identity"]);
    let [_, sleep] = wait_until_hanging(&server);
    server.start();
    server.wait_for("the agent to wait for the other run", |published| {
        published["run"]
            .as_str()
            .is_some_and(|run| run.starts_with("it cannot tell yet"))
    });
    own_lan.connect_to(&mut other_lan);
    let found = server.wait_for("the other one", |published| published["leader"].is_object());
    assert_ne!(found["phase"], "offered");
    assert_eq!(server.saved_state()["progress"], "nothing");

    kill(sleep, Signal::SIGKILL).unwrap();
    assert_stops(&server);
    server.namespace.reap(run);
}

#[test]
fn a_founder_that_died_before_any_change_yields_to_its_successor() {
    needs_root!();
    let mut own_lan = TestNetwork::new();
    let mut other_lan = TestNetwork::new();
    let (mut server, _other) =
        founder_and_master(&mut own_lan, &mut other_lan, "udevadm", "settle");
    cut_power(&mut server);
    server.node.stub("udevadm", None);
    server
        .node
        .put("proc/sys/kernel/random/boot_id", "another-boot\n");
    assert_eq!(server.saved_state()["elected"], true);

    // init runs this at boot, before the agent can have heard anybody.
    server.node.assert_exit(6, &["run", "--stage", "identity"]);
    assert_eq!(server.node.read("etc/hostname"), "proxmox\n");

    own_lan.connect_to(&mut other_lan);
    server.start();
    wait_for_address(&server);
    assert_eq!(server.saved_state()["elected"], false);
}

#[test]
fn a_pinned_founder_listens_first_and_joins_a_cluster_that_exists() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let master = Server::new(&mut lan, 2, "");
    master.wait_for_phase("serving");

    let pin = "[role]\nfounder = { serial = \"LAB-1\" }\n";
    let server = Server::prepared(&mut lan, 1, pin, |node| {
        node.put(
            "etc/inittab",
            "cias:2345:respawn:/usr/sbin/cias-firstboot agent\n",
        );
        let (_, printed) = node.assert_exit(6, &["run", "--stage", "identity"]);
        assert!(printed.contains("first listens for a cluster"), "{printed}");
    });
    wait_for_address(&server);
    until("the assigned name", || {
        server.node.read("etc/hostname") == "pve-rack-a-1-1\n"
    });
}

#[test]
fn a_pinned_founder_that_has_heard_its_cluster_creates_none_even_after_a_restart() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let master = Server::new(&mut lan, 2, "");
    master.wait_for_phase("serving");
    // With a damaged ledger the Master assigns no address.
    master.node.put("etc/pve/priv/cias/ledger/9", "{");

    let mut server = Server::new(&mut lan, 1, "[role]\nfounder = { serial = \"LAB-1\" }\n");
    until("the marker", || {
        server.node.path("var/lib/cias/cluster-heard").exists()
    });
    drop(master);
    server.kill(Signal::SIGKILL);
    server.start();
    let published = server.wait_for("the end of its listening", |published| {
        published.to_string().contains("has heard a cluster")
    });
    assert_eq!(published["phase"], "candidate");
}

fn has_rebooted(server: &Server) -> bool {
    server
        .node
        .read("calls")
        .lines()
        .any(|call| call.starts_with("reboot"))
}

fn wait_for_reboot(server: &Server) {
    server.wait_for("a reboot", |_| has_rebooted(server));
}

/// Starts a Master of priority 10 and one of priority 60, each on its own network.
fn lone_masters() -> [(Server, TestNetwork); 2] {
    let masters = [(1, 10), (2, 60)].map(|(number, priority)| {
        let mut lan = TestNetwork::new();
        let site = format!("[role]\npriority = {priority}\n");
        (Server::new(&mut lan, number, &site), lan)
    });
    for (server, _) in &masters {
        server.wait_until_settled();
        server.wait_for_phase("serving");
    }
    masters
}

#[test]
fn the_lower_of_two_lone_masters_starts_over_and_gets_an_address_from_the_other() {
    needs_root!();
    let [(mut lower, mut own_lan), (higher, mut other_lan)] = lone_masters();
    own_lan.connect_to(&mut other_lan);
    wait_for_reboot(&lower);

    lower.kill(Signal::SIGKILL);
    std::fs::remove_dir_all(lower.node.path("run/cias")).unwrap();
    lower.node.assert_exit(6, &["run", "--stage", "identity"]);
    lower.start();
    until("the assigned name", || {
        lower.node.read("etc/hostname") == "pve-rack-a-1-1\n"
    });
    assert!(
        lower
            .node
            .read("var/lib/cias/join-key")
            .contains("PRIVATE KEY")
    );

    let published = higher.wait_for("the end of the conflict", |published| {
        published["rivals"][0].is_null()
    });
    assert_eq!(published["phase"], "serving");
}

#[test]
fn an_unused_master_gives_way_to_a_lower_one_that_is_in_use() {
    needs_root!();
    let [(lower, mut own_lan), (higher, mut other_lan)] = lone_masters();
    lower.node.put("var/lib/vz/dump/precious", "x");
    own_lan.connect_to(&mut other_lan);
    wait_for_reboot(&higher);
    assert_eq!(lower.published()["phase"], "serving");
    assert!(!has_rebooted(&lower));
}

#[test]
fn a_master_that_is_in_use_gives_way_only_when_its_administrator_says_so() {
    needs_root!();
    let [(lower, mut own_lan), (higher, mut other_lan)] = lone_masters();
    for server in [&lower, &higher] {
        server.node.put("var/lib/vz/dump/precious", "x");
    }
    own_lan.connect_to(&mut other_lan);
    for server in [&higher, &lower] {
        let published = server.wait_for("the obstacle", |published| {
            published["merge_obstacle"].is_string()
        });
        assert_eq!(published["phase"], "serving");
    }
    let (status, _) = lower.node.assert_exit(0, &["status"]);
    assert!(
        status.contains("precious") && status.contains("/run/cias/give-way"),
        "{status}"
    );

    lower.node.put("run/cias/give-way", "");
    wait_for_reboot(&lower);
    assert!(!has_rebooted(&higher));
}

#[test]
fn a_server_that_hears_nothing_says_so_and_creates_its_cluster_once_the_router_answers() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let server = Server::new(&mut lan, 1, "[role]\nwait_for_lan = true\n");
    let published = server.wait_for("the reason", |published| {
        published["silent"]
            .to_string()
            .contains("hears neither the router")
    });
    assert_eq!(published["phase"], "listening");

    let _router = add_gateway(&mut lan);
    assert_eq!(server.wait_for_phase("serving")["silent"], Value::Null);
}

#[test]
fn a_lone_server_does_not_wait_for_the_gateway_vm() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let site = "[role]\nwait_for_lan = true\n[network]\nwan_address = '192.168.56.101/24'\nwan_gateway = '192.168.56.1'\n\
                [gateway]\nkind = 'appliance'\nproxmox_address = '192.168.56.102'\nnas_address = '192.168.56.103'\nvm_addresses = ['192.168.56.104']\n";
    Server::new(&mut lan, 1, site)
        .wait_for("its election", |published| published["role"] == "founder");
}
