//! `cias agent` as a Master that assigns addresses, and as the server that asks for one.
//!
//! Stand-in: a plain directory replaces the cluster's file system.

use cias_host::needs_root;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::network::{self, TestNetwork, until, wait};
use crate::support::node::Node;
use crate::support::server::Server;

/// Another node that is offline, so that quorum can be lost.
const OFFLINE_PEER: &[(&str, u8)] = &[("other", 0)];

/// Installs a sendmail that takes `seconds` for each mail.
fn stub_sendmail(server: &Server, seconds: u8) {
    let script = format!("/bin/cat >> $ROOT/mails; /bin/sleep {seconds}; echo x >> $ROOT/sent");
    server.node.stub("sendmail", Some(&script));
}

#[test]
fn a_founder_assigns_addresses_only_with_quorum_and_a_removed_node_stays_stopped() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let founder = serving_founder(&mut lan);
    let mut node = node_that_is_refused_without_quorum(&mut lan, &founder);
    assert_joins_when_quorum_returns(&founder, &node);
    assert_stays_stopped_after_removal(&founder, &mut node);
}

#[test]
fn a_server_of_another_platform_waits_and_creates_no_cluster_when_the_site_is_off() {
    needs_root!();
    let with_version = |node: &Node, version: &str| {
        let package = "Package: pve-manager\nStatus: install ok installed";
        node.put(
            "var/lib/dpkg/status",
            format!("{package}\nVersion: {version}\n"),
        );
    };
    let mut lan = TestNetwork::new();
    let mut founder = Server::prepared(&mut lan, 1, "", |node| with_version(node, "3.2-4"));
    founder.wait_until_settled();
    founder.wait_for_phase("serving");
    founder.node.set_cluster(0, OFFLINE_PEER);

    let mut server = Server::prepared(&mut lan, 2, "", |node| {
        with_version(node, "9.2.3");
        cias_platform::testing::mark_as_pve9(&node.root());
    });
    server.wait_for("the refusal", |published| {
        let reason = published["refused"].as_str().unwrap_or_default();
        reason.contains(r#"has Proxmox VE "9.2.3", wanted "3.2-4""#)
    });

    founder.kill(Signal::SIGKILL);
    server.kill(Signal::SIGTERM);
    server.start();
    let published = server.wait_for("the end of its listening", |published| {
        published
            .to_string()
            .contains("a cluster with Proxmox VE 3.2-4")
    });
    assert_eq!(published["phase"], "candidate");
}

#[test]
fn the_masters_agent_mails_an_expired_entry_of_the_gateway() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut founder = serving_founder(&mut lan);
    founder.kill(Signal::SIGTERM);

    founder.node.site(
        "[gateway]\nkind = 'appliance'\nproxmox_address = '192.0.2.2'\n\
         netmask = '255.255.255.0'\ngateway = '192.0.2.1'\n",
    );
    let router = "schema = 1\nsite.domain = 'example.com'\nlan.address = '10.0.0.254/8'\n\
        wan = { netmask = '255.255.255.0', gateway = '192.0.2.1' }\n\
        external = { pve = '192.0.2.2', vm = { 0 = '192.0.2.4' } }\n\
        [[vm]]\nvmid = 101\nmeta = { expiry = '2020-03-01', contact = 'Anna' }\n";
    cias_gateway::store::initialise(&founder.node.root(), router).unwrap();
    founder.agent = Some(founder.begin(&["agent", "--hurry", "100"]));

    until("the mail about the entry", || {
        let mails = founder.node.read("mails");
        mails.contains("\nSubject: [DLLL-CIAS] the gateway's entry vm 101 has expired\n")
            && mails.contains("vm 101: last day 2020-03-01; contact: Anna")
    });
}

/// A founder that has created its cluster and announced that by mail.
fn serving_founder(lan: &mut TestNetwork) -> Server {
    let founder = Server::new(lan, 1, "");
    stub_sendmail(&founder, 0);
    founder.wait_until_settled();
    founder
        .node
        .put("etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA root@x\n");
    founder.node.set_cluster(1, &[]);
    founder.wait_for_phase("serving");
    let state: Value = founder.saved_state();
    assert_eq!(state["progress"], "founded");
    assert!(
        founder
            .node
            .read("etc/pve/priv/cias/ledger/0")
            .contains("\"10.254.0.1\"")
    );

    until("the mail about the new cluster", || {
        !founder.node.read("sent").is_empty()
    });
    let mails = founder.node.read("mails");
    assert!(
        mails.contains("\nSubject: [DLLL-CIAS] the cluster DLLL-CIAS was created\n"),
        "{mails}"
    );
    assert!(
        mails.contains("\nNode      pve-rack-a-0-1.example.com (founder)\n"),
        "{mails}"
    );
    founder
}

fn node_that_is_refused_without_quorum(lan: &mut TestNetwork, founder: &Server) -> Server {
    for file in ["sent", "mails"] {
        std::fs::remove_file(founder.node.path(file)).unwrap();
    }

    stub_sendmail(founder, 19);
    founder.node.set_cluster(0, OFFLINE_PEER);
    let node = Server::new(lan, 2, "");
    node.wait_for("a refusal", |published| {
        published["refused"].as_str().is_some_and(|reason| {
            reason.contains("has no quorum") && reason.contains("; tried again in ")
        })
    });
    until("its banner", || {
        node.node.read("etc/issue").contains("; tried again in ")
    });
    assert!(
        node.node.read("stderr").contains("; tried again in 15 s"),
        "{}",
        node.node.read("stderr")
    );
    assert_eq!(founder.published()["phase"], "serving");

    // Each refusal is logged, but a repeated one is mailed only once.
    let log = || founder.node.read("var/log/cias/agent.log");
    until("some refusals", || {
        log().matches("no address: the Master gives").count() >= 3
    });
    assert_eq!(
        founder.node.read("sent"),
        "",
        "a mail that takes its time holds nobody up"
    );

    let mails = founder.node.read("mails");
    assert_eq!(mails.matches("\nSubject: ").count(), 1, "{mails}");
    assert!(
        mails.contains("\nSubject: [DLLL-CIAS] a server was refused an address\n"),
        "{mails}"
    );
    assert!(
        mails.contains("has no quorum") && mails.contains("52:54:00:00:01:02, "),
        "{mails}"
    );
    node
}

fn assert_joins_when_quorum_returns(founder: &Server, node: &Server) {
    founder.node.set_cluster(1, &[]);
    // The stand-in for ssh reaches nobody, so the join has to wait.
    node.wait_for("the join's wait", |published| {
        published["run"]
            .as_str()
            .is_some_and(|run| run.contains("waits and is tried again"))
            && published["refused"].is_null()
    });
    let state: Value = node.saved_state();
    let offer = &state["offer"];
    assert_eq!(
        (&offer["address"], &offer["master"]),
        (&"10.254.1.1".into(), &"10.254.0.1".into())
    );
    assert_eq!(offer["host_key"], "ssh-rsa AAAA");
    assert!(
        founder
            .node
            .read("etc/pve/priv/cias/ledger/1")
            .contains("\"10.254.1.1\"")
    );

    node.node.set_cluster(1, &[]);
    node.wait_for_phase("member");
}

/// A node that was removed finds that out when it returns, and stays stopped across restarts.
fn assert_stays_stopped_after_removal(founder: &Server, node: &mut Server) {
    let row = founder.node.path("etc/pve/priv/cias/ledger/1");
    let text = std::fs::read_to_string(&row)
        .unwrap()
        .replace("\"offered\"", "\"retired\"");
    std::fs::write(&row, text).unwrap();
    for _ in 0..2 {
        let before = node.published()["pid"].clone();
        node.kill(Signal::SIGKILL);
        std::fs::remove_file(node.node.path("calls")).unwrap();
        node.start();
        node.wait_for("the agent to stop", |published| {
            published["pid"] != before
                && published["phase"] == "stopped"
                && published["run"]
                    .as_str()
                    .is_some_and(|run| run.contains("was removed from the cluster"))
        });
        assert!(
            node.node
                .read("calls")
                .contains("invoke-rc.d pve-cluster stop"),
            "{}",
            node.node.read("calls")
        );
    }
    assert!(
        node.node
            .assert_exit(5, &["run"])
            .1
            .contains("reinstall this server")
    );
    assert!(
        node.node
            .assert_exit(0, &["status"])
            .0
            .contains("reinstall this server")
    );
}

#[test]
fn a_serving_founder_retries_what_failed_during_its_boot() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut founder = Server::new(&mut lan, 1, "");
    founder.wait_until_settled();
    founder
        .node
        .put("etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA root@x\n");
    founder.node.set_cluster(1, &[]);
    founder.wait_for_phase("serving");
    founder.kill(Signal::SIGKILL);

    // The journal as a run leaves it that started too early in the boot.
    let journal = founder.node.path("var/lib/cias/journal.json");
    let mut json: Value =
        serde_json::from_str(&std::fs::read_to_string(&journal).unwrap()).unwrap();
    let last = json["stages"].as_array_mut().unwrap().last_mut().unwrap();
    last["progress"] = "failed".into();
    last["reason"] = "step 2 of 2: it was too early".into();
    std::fs::write(&journal, json.to_string()).unwrap();
    std::fs::remove_file(founder.node.path("run/cias/agent.json")).unwrap();
    founder.start();
    founder.wait_until_settled();
}

#[test]
fn a_lone_master_that_lost_quorum_by_a_removal_serves_again() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let founder = Server::new(&mut lan, 1, "");
    founder.wait_until_settled();
    founder.node.set_cluster(1, &[]);
    founder.wait_for_phase("serving");
    founder.node.set_cluster(0, OFFLINE_PEER);

    // By the time a server is refused, the Master has checked the cluster several times.
    let node = Server::new(&mut lan, 2, "");
    node.wait_for("a refusal", |published| {
        published["refused"]
            .as_str()
            .is_some_and(|reason| reason.contains("has no quorum"))
    });
    assert!(
        !founder.node.read("calls").contains("pvecm expected"),
        "with another member a person decides"
    );

    founder.node.set_cluster(0, &[]);
    node.wait_for("its address", |published| published["refused"].is_null());
    assert!(
        founder.node.read("calls").contains("pvecm expected 1"),
        "{}",
        founder.node.read("calls")
    );
    assert!(
        founder
            .node
            .read("stderr")
            .contains("one vote is enough again")
    );
}

#[test]
fn two_founders_that_meet_report_it_on_the_console_and_by_mail_and_the_lower_one_stops() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut other = TestNetwork::new();
    let master = Server::new(&mut lan, 1, "");
    let lower = Server::new(&mut other, 2, "");
    stub_sendmail(&master, 0);
    stub_sendmail(&lower, 0);

    // The lower one formats its disks, and then fails to create a cluster.
    lower
        .node
        .stub("pvecm", Some("echo 'no cluster today' >&2; exit 1"));
    let master_id = master.wait_for_phase("serving")["id"]
        .as_str()
        .unwrap()
        .to_owned();
    wait("a founder that has begun", || {
        let state: Value = lower.saved_state();
        (state["progress"] == "settled").then_some(())
    });
    let found = lower.wait_for_phase("founder");
    let lower_id = found["id"].as_str().unwrap().to_owned();

    for (server, has_cluster) in [(&master, true), (&lower, false)] {
        let mails = server.node.read("mails");
        let early = ["another founder", "has stopped"]
            .iter()
            .any(|word| mails.contains(word));
        assert!(
            !early && (has_cluster || !mails.contains("was created")),
            "{mails}"
        );
    }

    lan.connect_to(&mut other);
    lower.wait_for_phase("stopped");
    let rival = |id: &str| format!("another founder or Master is there: {id}");
    let stopped = format!(
        "this machine has begun to create a cluster and {master_id} leads one already: it joins that"
    );

    for (server, subject, sentence) in [
        (
            &master,
            "another founder or Master is there",
            rival(&lower_id),
        ),
        (
            &lower,
            "another founder or Master is there",
            rival(&master_id),
        ),
        (&lower, "this machine has stopped", stopped),
    ] {
        network::wait_or_report(
            || {
                format!(
                    "{subject}: {}{}",
                    server.node.read("mails"),
                    server.node.read("stderr")
                )
            },
            || {
                let mails = server.node.read("mails");
                let is_mailed = mails.split("From: CIAS ").any(|mail| {
                    mail.contains(&format!("\nSubject: [DLLL-CIAS] {subject}\n"))
                        && mail.contains(&sentence)
                });
                (is_mailed && server.node.read("stderr").contains(&sentence)).then_some(())
            },
        );
    }
    assert!(
        !master.node.read("mails").contains("has stopped")
            && master.published()["phase"] == "serving"
    );
}
