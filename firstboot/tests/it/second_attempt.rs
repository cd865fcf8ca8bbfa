//! Edited and copied site files, servers that are left over from a first attempt, and
//! `cias start-over`.

use cias_host::needs_root;
use nix::sys::signal::Signal;

use crate::support::network::{TestNetwork, until, wait_or_report};
use crate::support::node::Node;
use crate::support::server::Server;

/// The edits of a copy, and the keys that they change.
const COPY: &str = "[network]\nvip = '10.254.0.253'\nfounder = '10.254.0.2'\n";
const COPY_KEYS: &str = "network.vip, network.founder";

const REJOIN_MARKER: &str = "var/lib/cias/anew";

fn master(lan: &mut TestNetwork, number: u8, more: &str) -> Server {
    let server = Server::prepared(lan, number, more, |node| {
        node.stub("sendmail", Some("/bin/cat >> $ROOT/mails"));
    });
    server.wait_until_settled();
    server.wait_for_phase("serving");
    server
}

fn wait_until_status_says(server: &Server, text: &str) {
    server.wait_for(text, |published| published.to_string().contains(text));
    // Advice about another server is withdrawn while that is not heard, as on a busy machine.
    let status = || server.node.assert_exit(0, &["status"]).0;
    wait_or_report(
        || format!("{text} in {}", status()),
        || status().contains(text).then_some(()),
    );
}

/// Runs the command, and then does what a boot does.
fn start_over(server: &mut Server) {
    server.node.assert_exit(0, &["start-over"]);
    assert!(server.node.read("calls").contains("reboot"));
    server.node.assert_exit(6, &["run", "--stage", "provision"]);

    server.kill(Signal::SIGKILL);
    std::fs::remove_dir_all(server.node.path("run/cias")).unwrap();
    server.node.assert_exit(6, &["run", "--stage", "identity"]);
    server.start();
}

#[test]
fn a_server_with_an_edited_file_takes_nothing_and_creates_a_cluster_only_when_told_to() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let home = master(&mut lan, 1, "");
    let mut copy = Server::new(&mut lan, 2, COPY);
    let refusal = format!("differs from the cluster's in {COPY_KEYS}, which");
    wait_until_status_says(&copy, &refusal);
    until("the Master's mail", || {
        home.node.read("mails").contains(COPY_KEYS)
    });
    assert!(!home.node.path("etc/pve/priv/cias/ledger/1").exists());
    assert_eq!(copy.node.read("etc/hostname"), "proxmox\n");

    until("the marker", || {
        copy.node.path("var/lib/cias/cluster-heard").exists()
    });
    drop(home);
    wait_until_status_says(&copy, "if it is gone for good, run `cias start-over`");
    assert!(copy.published()["refused"].is_null());

    start_over(&mut copy);
    copy.wait_for_phase("serving");
}

#[test]
fn founders_of_a_site_and_of_its_edited_copy_name_the_keys_and_do_not_merge() {
    needs_root!();
    let (mut home_lan, mut copy_lan) = (TestNetwork::new(), TestNetwork::new());
    let masters = [master(&mut home_lan, 1, ""), master(&mut copy_lan, 2, COPY)];
    home_lan.connect_to(&mut copy_lan);
    for server in &masters {
        wait_until_status_says(server, &format!("differs in {COPY_KEYS}, which"));
    }

    // A new server hears both Masters, and must ask that of its own site.
    let new = Server::new(&mut home_lan, 3, "");
    new.wait_for_phase("offered");
    // The phase alone does not show that the offer has been saved.
    new.wait_for("a saved offer", |_| !new.saved_state()["offer"].is_null());
    assert_eq!(new.saved_state()["offer"]["master"], "10.254.0.1");
    for server in &masters {
        assert_eq!(server.published()["phase"], "serving");
        assert!(!server.node.read("calls").contains("reboot"));
    }
}

#[test]
fn a_server_that_never_joined_is_named_by_those_that_wait_and_can_start_over() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let first_founder = master(&mut lan, 1, "");
    let mut left_over = Server::new(&mut lan, 2, "");
    // The stand-in for ssh reaches nobody, so the join has to wait.
    wait_until_status_says(&left_over, "waits and is tried again");
    drop(first_founder);

    let reinstalled = Server::new(&mut lan, 1, "[role]\npriority = 10\n");
    wait_until_status_says(&reinstalled, "run `cias start-over` on pve-rack-a-1-1");
    wait_until_status_says(&left_over, "run `cias start-over` here");
    assert_eq!(reinstalled.published()["phase"], "candidate");

    left_over
        .node
        .put("var/lib/cias/package-mismatch.json", "{}");
    start_over(&mut left_over);
    left_over.wait_until_settled();
    assert_eq!(left_over.node.read("etc/hostname"), "pve-rack-a-0-1\n");
    for marker in ["package-mismatch.json", "site-file-unconfirmed"] {
        assert!(
            !left_over.node.path("var/lib/cias").join(marker).exists(),
            "{marker}"
        );
    }
    reinstalled.wait_for_phase("offered");
}

#[test]
fn a_start_over_that_is_killed_at_any_failpoint_can_be_repeated() {
    for point in 1.. {
        let node = Node::new("fresh-node", "");
        node.stub("reboot", None);
        let cut = node.cias(&["start-over"], &[("CIAS_FAILPOINT", &format!("#{point}"))]);
        if cut.status.success() {
            assert!(point > 4, "{point}");
            break;
        }
        assert_eq!(cut.status.code(), None, "{point}: {cut:?}");
        let has_rebooted = || node.read("calls").contains("reboot");
        assert!(node.path(REJOIN_MARKER).exists() || !has_rebooted());

        node.assert_exit(0, &["start-over"]);
        assert!(node.path(REJOIN_MARKER).exists() && has_rebooted());
    }
}

#[test]
fn start_over_refuses_whatever_is_or_was_a_node_or_may_have_guests() {
    let assert_refused = |node: &Node, code: i32, reason: &str| {
        let (_, printed) = node.assert_exit(code, &["start-over"]);
        assert!(printed.contains(reason), "{printed}");
        assert!(!node.path(REJOIN_MARKER).exists());
        assert!(!node.read("calls").contains("reboot"));
    };
    for path in [
        "var/lib/cias/member-of",
        "var/lib/cias/never-founds",
        "var/lib/cias/left",
        "etc/cluster/cluster.conf",
    ] {
        let node = Node::new("fresh-node", "");
        node.put(path, "x");
        assert_refused(&node, 5, "is or was in a cluster");
    }

    let founder = Node::new(
        "fresh-node",
        "[role]\nfounder = { mac = '52:54:00:00:00:02' }\n",
    );
    founder.assert_exit(0, &["run", "--stage", "identity"]);
    assert_refused(&founder, 5, "has begun to create or join one");

    let node = Node::new("fresh-node", "");
    std::fs::remove_file(node.path("var/lib/cias/held")).unwrap();
    assert_refused(&node, 1, "pve-cluster must run");
    node.put(
        "etc/pve/.vmlist",
        r#"{"version": 1, "ids": {"101": {"node": "n", "type": "qemu", "version": 1}}}"#,
    );
    assert_refused(&node, 5, "has the guest 101");
}
