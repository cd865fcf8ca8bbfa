//! `cias agent` on a network of namespaces: elections, another site, bad frames, kills, lost links.

use std::os::unix::fs::PermissionsExt;

use cias_election::founder::frame::{DiscoveryFrame, FrameBody, FrameCodec, IdentityOffer};
use cias_election::founder::trailer::FrameTrailer;
use cias_election::founder::{MachineId, Nonce};
use cias_host::needs_root;
use cias_site::region::keyed_hash;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::network::{KEY, Tap, TestNetwork, until, wait};
use crate::support::node::{Node, PINNED_FOUNDER};
use crate::support::server::Server;

fn priority(priority: u8) -> String {
    format!("[role]\npriority = {priority}\n")
}

#[test]
fn of_three_servers_the_one_with_the_highest_priority_becomes_founder() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let servers = [10, 60, 30].map(|value| Server::new(&mut lan, value, &priority(value)));
    servers[1].wait_until_settled();
    let founder = servers[1].wait_for_phase("serving");
    assert_eq!(
        (&founder["phase"], &founder["role"], &founder["heard"]),
        (&"serving".into(), &"founder".into(), &2.into())
    );
    assert_eq!(
        founder["deaf_until"], 0,
        "a server that hears others need not wait for the switch"
    );

    for other in [&servers[0], &servers[2]] {
        let found = other.wait_for("the leader", |published| {
            published["leader"]["id"] == founder["id"]
        });
        assert_eq!(found["leader"]["priority"], 60);

        // The server may have been given an address by now, but must never be the founder.
        assert!(
            found["role"] == "waiting" || found["role"] == "node",
            "{found}"
        );

        let read_state = |file: &str| {
            let text = std::fs::read_to_string(other.node.path(file)).unwrap_or_default();
            serde_json::from_str::<Value>(&text).unwrap_or_default()
        };
        assert_ne!(read_state("var/lib/cias/agent.json")["elected"], true);
        assert_ne!(read_state("var/lib/cias/journal.json")["role"], "founder");
    }

    let node = &servers[1].node;
    let state: Value = node.read_json("var/lib/cias/agent.json");
    assert_eq!(
        (&state["elected"], &state["progress"]),
        (&true.into(), &"founded".into())
    );

    let mode = |path: &str| {
        std::fs::metadata(node.path(path))
            .unwrap()
            .permissions()
            .mode()
            & 0o777
    };
    assert_eq!(
        (mode("var/lib/cias/agent.json"), mode("run/cias/agent.json")),
        (0o600, 0o644)
    );
    assert_eq!(node.read("etc/hostname"), "pve-rack-a-0-1\n");

    let calls = node.read("calls");
    let started: Vec<_> = calls
        .lines()
        .filter(|line| line.starts_with("if") || line.starts_with("invoke"))
        .collect();
    assert_eq!(
        started,
        [
            "ifdown vmbr0",
            "ifup vmbr0",
            "invoke-rc.d pve-cluster start",
            "invoke-rc.d pveproxy start"
        ]
    );

    let status: Value = node.json(&["status"]);
    assert_eq!(
        (&status["state"], &status["agent"]["running"]),
        (&"done".into(), &true.into())
    );
    assert!(
        node.assert_exit(0, &["status", "--verbose"])
            .0
            .contains("agent: serving (founder, priority 60) on bond0, hears 2")
    );
    assert!(
        node.assert_exit(6, &["agent", "--hurry", "2"])
            .1
            .contains("runs already"),
        "one at a time"
    );

    // Proxmox's last boot script overwrites the file like this.
    std::fs::write(
        node.path("etc/issue"),
        "Welcome to the Proxmox Virtual Environment.\n",
    )
    .unwrap();
    until("the text above the login prompt", || {
        node.read("etc/issue").contains("CIAS ")
    });
}

#[test]
fn the_agent_of_a_pinned_founder_serves_and_changes_nothing() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let pin = "[role]\nfounder = { serial = \"LAB-2\" }\npriority = 90\n";
    let other = Server::new(&mut lan, 1, pin);
    let mut founder = Server::new(&mut lan, 2, pin);
    founder.kill(Signal::SIGKILL);
    founder.node.assert_exit(0, &["run"]);
    let calls = founder.node.read("calls");
    founder.start();
    let found = founder.wait_for_phase("serving");
    assert_eq!(
        (&found["priority"], &found["role"], &found["run"]),
        (&101.into(), &"founder".into(), &Value::Null)
    );

    let waiting = other.wait_for("its leader", |published| {
        published["leader"]["id"] == found["id"] && published["role"] == "node"
    });
    assert_eq!(waiting["leader"]["priority"], 101);
    let more = founder.node.read("calls").replace(&calls, "");
    let reads = ["ethtool -P ", "udevadm info "];
    assert!(
        more.lines()
            .all(|line| reads.iter().any(|start| line.starts_with(start))),
        "{more}"
    );
}

#[test]
fn a_killed_founder_resumes_from_its_state_file() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, "");
    server.wait_until_settled();
    let first = server.wait_for_phase("serving");
    server.kill(Signal::SIGKILL);
    assert!(
        server
            .node
            .assert_exit(0, &["status"])
            .0
            .contains("agent: not running; process")
    );

    let before = server.node.read("var/lib/cias/agent.json");
    server.start();
    let again = server.wait_for("a founder", |published| {
        published["pid"] != first["pid"] && published["phase"] == "serving"
    });
    assert_eq!(again["id"], first["id"]);
    assert_eq!(server.node.read("var/lib/cias/agent.json"), before);
    assert_eq!(server.kill(Signal::SIGTERM), 0);
    assert!(
        server
            .node
            .read("var/log/cias/agent.log")
            .contains("agent: ends, because it was told to")
    );
}

#[test]
fn a_founder_starts_nothing_until_it_has_saved_the_election() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let server = Server::new(&mut lan, 1, "");
    server.wait_for_phase("listening");

    // A directory in the file's place makes saving fail, as a full disk would.
    let state_file = server.node.path("var/lib/cias/agent.json");
    std::fs::create_dir(&state_file).unwrap();
    server.wait_for_phase("founder");
    wait("the log line", || {
        server
            .node
            .read("var/log/cias/agent.log")
            .contains("nothing is begun before it can be remembered")
            .then_some(())
    });
    assert_eq!(server.published()["run"], Value::Null);
    assert_eq!(server.node.read("etc/hostname"), "proxmox\n");

    std::fs::remove_dir(&state_file).unwrap();
    server.wait_until_settled();
    assert_eq!(server.node.read("etc/hostname"), "pve-rack-a-0-1\n");
}

#[test]
fn a_failing_step_is_mailed_once_and_retried_until_it_succeeds() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let server = Server::new(&mut lan, 1, "");
    server
        .node
        .stub("sendmail", Some("/bin/cat >> $ROOT/mails"));
    server.node.stub(
        "ifup",
        Some("if [ -e $ROOT/repaired ]; then exit 0; fi; echo no bond >&2; exit 1"),
    );
    server.wait_for("the second failure", |published| {
        published["run"].as_str().is_some_and(|run| {
            run.starts_with("`cias run` failed and is tried again in 60 s: ")
                && run.contains("no bond")
        })
    });
    std::fs::write(server.node.path("repaired"), "").unwrap();
    server.wait_until_settled();
    let mails = server.node.read("mails");

    // There may also be a mail about the new cluster by now.
    assert_eq!(
        mails.matches(": bring the node up failed\n").count(),
        1,
        "{mails}"
    );
    assert!(mails.contains("no bond"), "{mails}");
}

#[test]
fn a_failure_is_no_longer_shown_once_the_run_was_finished_by_hand() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let server = Server::new(&mut lan, 1, "");
    server.node.stub("ifup", Some("[ -n \"$BY_HAND\" ]"));
    let report = |published: &Value| published["run"].as_str().unwrap_or_default().to_owned();
    server.wait_for("the failure", |published| {
        report(published).contains("failed")
    });

    wait("the run by hand", || {
        let output = server.node.cias(&["run"], &[("BY_HAND", "1")]);
        output.status.success().then_some(())
    });

    server.wait_for("the end of the failure", |published| {
        !report(published).starts_with("`cias run`")
    });
}

#[test]
fn an_agent_that_found_no_site_file_starts_again_once_the_node_is_set_up() {
    needs_root!();
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let (installed, set_aside) = (node.path("etc/cias/site.toml"), node.path("site.toml"));
    std::fs::rename(&installed, &set_aside).unwrap();

    // The shell is process 1, as init is. Without a further command, it would become the agent.
    let line = format!("/usr/bin/env -i {}; true", node.line(&["agent"]));
    let mut init = std::process::Command::new("unshare")
        .args(["--net", "--pid", "--fork", "sh", "-c", &line])
        .spawn()
        .unwrap();
    let log = || node.read("var/log/cias/agent.log");
    until("the agent's error", || log().contains("is missing"));

    std::fs::rename(&set_aside, &installed).unwrap();
    let output = node.cias(&["run", "--stage", "identity"], &[]);
    assert!(output.status.success(), "{output:?}");
    wait("the agent's end", || init.try_wait().unwrap());
    assert!(log().contains("this node has been set up"), "{}", log());
}

#[test]
fn two_sites_on_one_lan_count_and_ignore_each_others_frames() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let ours = Server::new(&mut lan, 1, "");
    let mut theirs = Server::new(&mut lan, 2, "");
    theirs.kill(Signal::SIGKILL);
    let site = theirs
        .node
        .read("etc/cias/site.toml")
        .replace(KEY, &"a5".repeat(32));
    std::fs::write(theirs.node.path("etc/cias/site.toml"), site).unwrap();
    theirs.start();

    for server in [&ours, &theirs] {
        let found = server.wait_for("its own election and the other's frames", |published| {
            published["role"] == "founder" && published["dropped"]["foreign"].as_u64() > Some(0)
        });
        assert_eq!(
            (&found["heard"], &found["rivals"]),
            (&0.into(), &Value::Array(vec![]))
        );
    }
}

/// Re-signs a frame as a future protocol version would send it.
fn with_protocol_version(version: u8, frame: &[u8]) -> Vec<u8> {
    let mut bytes = frame[..frame.len() - 32].to_vec();
    bytes[4] = version;
    let signature = keyed_hash(KEY, "cias hello frame", &bytes).unwrap();
    [bytes, signature.to_vec()].concat()
}

#[test]
fn forged_and_malformed_frames_are_counted_and_change_nothing() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let tap = Tap::new(&mut lan);
    let server = Server::new(&mut lan, 1, "");
    let codec = FrameCodec::new(KEY).unwrap();
    let (recorded, frame) = wait("a frame", || {
        tap.receive()
            .and_then(|bytes| Some((bytes.clone(), codec.decode(&bytes).ok()?)))
    });
    let length = usize::from(u16::from_be_bytes([recorded[6], recorded[7]]));
    let recorded = &recorded[..length];
    let offer = IdentityOffer {
        to: frame.from,
        echo: Nonce(1),
        address: [10, 254, 1, 9].into(),
        name: "stolen".into(),
        master: [10, 254, 0, 9].into(),
        host_key: "k".into(),
        time: 0,
    };
    let offer = DiscoveryFrame {
        from: MachineId([9; 16]),
        nonce: Nonce(2),
        body: FrameBody::Offer(offer),
        trailer: FrameTrailer::default(),
    };
    let foreign = FrameCodec::new(&"a5".repeat(32))
        .unwrap()
        .encode(&offer)
        .unwrap();
    let mut forged = recorded.to_vec();
    forged[50] ^= 1;
    let bad_frames = [
        b"no frame at all".to_vec(),
        vec![0xff; 1500],
        recorded[..length - 1].to_vec(),
        forged,
        recorded.to_vec(),
        foreign,
        with_protocol_version(2, recorded),
        codec.encode(&offer).unwrap(),
    ];
    let mut answers = 0;
    let found = wait("the election in spite of all", || {
        for bad_frame in &bad_frames {
            tap.send(bad_frame);
        }

        while let Some(bytes) = tap.receive() {
            answers += usize::from(
                codec
                    .decode(&bytes)
                    .is_ok_and(|frame| frame.body == FrameBody::Versions(1)),
            );
        }

        let published = server.published();
        (published["role"] == "founder").then_some(published)
    });
    for kind in ["malformed", "foreign", "forged", "version", "stale"] {
        assert!(
            found["dropped"][kind].as_u64() > Some(0),
            "{kind}: {found:#}"
        );
    }
    assert_eq!(found["heard"], 0, "{found:#}");
    assert_eq!(
        (&found["twin"], &found["dropped"]["twins"]),
        (&false.into(), &0.into()),
        "a recording is no twin"
    );
    assert!(
        (1..60).contains(&answers),
        "{answers} answers to frames of another version"
    );

    let settled = server.wait_until_settled();
    assert_eq!(settled["role"], "founder");
    assert_eq!(server.node.read("etc/hostname"), "pve-rack-a-0-1\n");
}

#[test]
fn an_interface_that_disappears_and_returns_is_reopened() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, "");
    server.wait_for("the agent's interface", |published| {
        published["port"] == "bond0" && published["carrier"] == true
    });
    server.namespace.run("ip link set bond0 down");
    let down = server.wait_for("the port is down", |published| published["port"].is_null());
    assert!(
        down["silent"]
            .as_str()
            .unwrap()
            .starts_with("bond0 is down"),
        "{down:#}"
    );

    server.namespace.run("ip link del bond0");
    server.wait_for("no port", |published| {
        published["silent"]
            .as_str()
            .is_some_and(|reason| reason.starts_with("there is no bond0 yet"))
    });
    server.plug(&mut lan);
    server.wait_for("its election", |published| published["role"] == "founder");
}

#[test]
fn the_agent_moves_to_the_bridge_once_the_bond_is_in_it() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, "");
    server.wait_for("the agent's interface", |published| {
        published["port"] == "bond0"
    });
    server.namespace.run("ip link add vmbr0 type bridge forward_delay 0 && ip link set bond0 master vmbr0 && ip link set vmbr0 up");
    server.wait_for("the bridge", |published| {
        published["port"] == "vmbr0" && published["carrier"] == true
    });
    let tap = Tap::new(&mut lan);
    let codec = FrameCodec::new(KEY).unwrap();
    wait("a frame through the bridge, both ways", || {
        tap.send(b"no frame at all");
        let heard = tap
            .receive()
            .is_some_and(|bytes| codec.decode(&bytes).is_ok());
        (heard && server.published()["dropped"]["malformed"].as_u64() > Some(0)).then_some(())
    });
}

#[test]
fn if_no_server_may_become_founder_each_reason_is_named() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, "[role]\nallow_small_master = false\n");
    server.kill(Signal::SIGKILL);
    std::fs::write(server.node.path("proc/meminfo"), "MemTotal: 2048000 kB\n").unwrap();
    server.start();
    let found = server.wait_for("the reasons", |published| {
        !published["hopeless"].as_array().is_none_or(Vec::is_empty)
    });
    assert_eq!(
        (&found["phase"], &found["priority"]),
        (&"candidate".into(), &0.into())
    );
    assert_eq!(
        found["hopeless"][0],
        "the memory is 1.9 GiB, wanted 7.5 GiB as the kernel counts 8 GB"
    );
    assert!(
        server
            .node
            .read("stderr")
            .contains("nobody here may create a cluster"),
        "{}",
        server.node.read("stderr")
    );
}

/// The test restarts the agent, as init would.
#[test]
fn the_agent_exits_when_the_site_file_changes_and_the_next_one_uses_the_new_file() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, &priority(0));
    server.wait_for("priority 0", |published| published["priority"] == 0);
    server.node.site("[role]\npriority = ");
    server.node.site(&priority(7));
    let log = server.node.path("var/log/cias/agent.log");
    let ends = "agent: ends, because /etc/cias/site.toml has changed";
    until("the agent to exit", || {
        std::fs::read_to_string(&log).unwrap().contains(ends)
    });
    let agent = server.agent.take().unwrap();
    assert_eq!(server.namespace.reap(agent), 0);

    server.start();
    server.wait_for("priority 7", |published| published["priority"] == 7);
}

#[test]
fn the_agent_does_not_start_without_a_site_file() {
    let node = Node::new("fresh-node", "");
    std::fs::remove_file(node.path("etc/cias/site.toml")).unwrap();
    assert!(
        node.assert_exit(3, &["agent"])
            .1
            .contains("/etc/cias/site.toml is missing")
    );
    assert!(!node.path("run/cias/agent.json").exists());
    node.assert_exit(2, &["agent", "--hurry", "0"]);
}
