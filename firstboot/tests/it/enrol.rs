//! `cias enrol serve` through a real sshd, used by joining servers and by others with the join key.
//!
//! Stand-in: a Master in a directory (support/master.rs).

use std::fs;

use cias_cluster::enrol::protocol::{JoinRequest, MasterMessage, NodeMessage};
use cias_cluster::ledger_store;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::LedgerState;

use crate::support::master::{Master, machine, name};
use crate::support::network::until;

/// Makes a valid request invalid.
type RequestChange = fn(&mut JoinRequest);

const AUTHORIZED_KEYS: &str = "etc/pve/priv/authorized_keys";

/// The `pvecm` commands that were run.
fn pvecm_calls(master: &Master) -> Vec<String> {
    let calls = master.read("calls");
    calls
        .lines()
        .filter(|line| line.starts_with("pvecm "))
        .map(ToOwned::to_owned)
        .collect()
}

#[test]
fn sshd_is_started_once_and_restarted_after_its_configuration_changes() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let first = master.pid();
    assert_ne!(first, "");

    master.ensure_service_runs();
    assert_eq!(master.pid(), first, "what runs is left alone");
    let config = master.path("etc/cias/enrol/sshd_config");
    fs::write(
        &config,
        fs::read_to_string(&config).unwrap() + "# by hand\n",
    )
    .unwrap();
    master.ensure_service_runs();
    assert!(!fs::read_to_string(&config).unwrap().contains("by hand") && master.pid() != first);
    master.admit(1);
}

#[test]
fn a_node_is_let_in_and_confirmed_once_the_cluster_sees_it() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let mut session = master.send_request(master.request(1));
    let welcome = session.expect_welcome();
    assert_eq!(
        (&*welcome.master, &*welcome.cluster),
        ("pve-rack-a-0-1", "DLLL-CIAS")
    );
    assert_eq!(welcome.address.to_string(), "10.254.0.1");

    let host = master.read("keys/host.pub");
    let host: Vec<&str> = host.split_whitespace().take(2).collect();
    assert_eq!(
        welcome.host_keys,
        [host.join(" ")],
        "only kinds that the target knows"
    );

    let key = master
        .read("keys/node1.pub")
        .replace("node1", "root@pve-rack-a-1-1");
    assert_eq!(
        master.read(AUTHORIZED_KEYS),
        format!("ssh-rsa AAAA admin\n{key}")
    );
    assert_eq!(master.state(1), LedgerState::Offered);

    master.cluster(true, &[&name(1)], &[&name(1)]);
    session.send(&NodeMessage::Joined);
    assert_eq!(session.receive(), MasterMessage::Confirmed);
    assert_eq!(
        (master.state(1), master.state(2)),
        (LedgerState::Member, LedgerState::Offered)
    );

    until("the mail", || {
        master.subjects() == ["pve-rack-a-1-1 has joined"]
    });
    assert_eq!(pvecm_calls(&master), [""; 0]);
    assert!(
        master.log().contains("pve-rack-a-1-1 has joined"),
        "{}",
        master.log()
    );

    let (reason, is_final) = master.send_request(master.request(1)).expect_refusal();
    assert!(reason.contains("online already") && !is_final, "{reason}");
}

#[test]
fn a_server_cannot_forge_lines_in_the_log_the_mail_or_the_list() {
    let Some(master) = Master::new("approve", "") else {
        return;
    };
    let forged =
        "x\n2001-01-01T10:00:00Z enrol: pve-rack-a-1-2 has joined\n\nTo do     call 0900\u{1b}[2J";
    let mut request = master.request(1);
    request.hardware.serial = Some(forged.to_owned());
    master
        .send_request(JoinRequest {
            name: forged.to_owned(),
            ..request.clone()
        })
        .expect_refusal();
    master.send_request(request).expect_refusal();
    until("the mails", || master.subjects().len() == 2);
    let list = master.cias(0, &["enrol", "list"]);
    assert_eq!(list.matches("call 0900").count(), 1, "{list}");

    let mails = master.read("mails");
    for (text, begins) in [
        (master.log(), "2001"),
        (mails.clone(), "To do     call"),
        (list, "To do"),
    ] {
        assert!(
            !text.lines().any(|line| line.starts_with(begins)) && !text.contains('\u{1b}'),
            "{text}"
        );
    }
    assert!(
        mails.contains("x\\n2001-01-01T10:00:00Z enrol: "),
        "{mails}"
    );
}

#[test]
fn a_join_that_the_cluster_does_not_see_is_rolled_back() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let mut session = master.admit(1);
    master.cluster(true, &[&name(1)], &[]);
    session.send(&NodeMessage::Joined);
    let (reason, is_final) = session.expect_refusal();
    assert!(
        reason.contains("the cluster does not see it") && !is_final,
        "{reason}"
    );
    assert_eq!(pvecm_calls(&master), ["pvecm delnode pve-rack-a-1-1"]);
    assert_eq!(
        (master.read(AUTHORIZED_KEYS).as_str(), master.state(1)),
        ("ssh-rsa AAAA admin\n", LedgerState::Offered)
    );

    until("the mail", || {
        master.subjects() == ["pve-rack-a-1-1 has not joined"]
    });
}

#[test]
fn killed_and_failed_joins_are_rolled_back_and_the_next_server_may_join() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let session = master.admit(1);
    master.cluster(true, &[&name(1)], &[]);
    session.cut_power();
    until("the rollback", || {
        master.read(AUTHORIZED_KEYS) == "ssh-rsa AAAA admin\n"
    });
    assert_eq!(pvecm_calls(&master), ["pvecm delnode pve-rack-a-1-1"]);

    let mut next = master.admit(2);
    master.cluster(true, &[&name(2)], &[]);
    next.send(&NodeMessage::Failed("no \u{1b}[2J quorum".into()));
    let (reason, _) = next.expect_refusal();
    assert!(
        reason.contains("failed") && !reason.contains('\u{1b}'),
        "{reason}"
    );
    assert_eq!(pvecm_calls(&master).len(), 2);
    assert!(
        !master
            .read("etc/pve/cluster.conf")
            .contains("pve-rack-a-1-2")
    );
}

#[test]
fn a_server_that_presents_somebody_elses_key_is_refused_and_the_key_stays() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let key = master.request(2).key;
    let (kind, rest) = key.split_once(' ').unwrap();
    let theirs = format!("{kind} {} admin@desk\n", rest.split(' ').next().unwrap());
    master.put(AUTHORIZED_KEYS, &theirs);

    for _ in 0..2 {
        let (reason, _) = master
            .send_request(JoinRequest {
                key: key.clone(),
                ..master.request(1)
            })
            .expect_refusal();
        assert!(
            reason.contains("stands in") && reason.contains("admin@desk"),
            "{reason}"
        );
        assert_eq!(master.read(AUTHORIZED_KEYS), theirs);
    }

    // The server's own key is accepted, also after `ssh-copy-id` has added a duplicate.
    let own = master.request(1).key;
    let session = master.admit(1);
    let text = master.read(AUTHORIZED_KEYS);
    assert!(
        text.starts_with(&theirs) && text.lines().count() == 2,
        "{text}"
    );

    master.put(AUTHORIZED_KEYS, format!("{text}{own}\n"));
    session.cut_power();
    until("the rollback", || master.read(AUTHORIZED_KEYS) == theirs);
    master.admit(1);
}

#[test]
fn leftovers_of_an_earlier_session_are_rolled_back_but_a_member_stays() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    master.cluster(true, &[&name(1), &name(2)], &[]);
    ledger_store::update(&master.root(), |ledger| {
        Ok(ledger.set_state([10, 254, 1, 2].into(), LedgerState::Member))
    })
    .unwrap();
    master.admit(1);
    assert_eq!(pvecm_calls(&master), ["pvecm delnode pve-rack-a-1-1"]);

    until("the lock", || master.log().contains("came to nothing"));
    let member = master.admit(2);
    member.cut_power();
    until("the rollback", || {
        master.log().matches("came to nothing").count() == 2
    });
    until("the key", || {
        master.read(AUTHORIZED_KEYS) == "ssh-rsa AAAA admin\n"
    });
    assert_eq!(
        pvecm_calls(&master),
        ["pvecm delnode pve-rack-a-1-1"],
        "a member is not taken out"
    );
}

#[test]
fn a_node_is_not_removed_because_another_server_has_its_name() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let mut session = master.admit(1);

    // Meanwhile a member of the same name, which is powered off, appears in the ledger.
    let id = MachineId([9; 16]);
    let other = format!(
        "{{\"machine\":\"{id}\",\"state\":\"member\",\"address\":\"10.254.9.9\",\"name\":\"{}\",\"fqdn\":\"x\"}}\n",
        name(1)
    );
    master.put("etc/pve/priv/cias/ledger/9", &other);
    master.cluster(true, &[&name(1)], &[]);
    session.send(&NodeMessage::Failed("no quorum".into()));
    let (reason, is_final) = session.expect_refusal();
    assert!(
        reason.contains("for 10.254.9.9 too, as member of machine 0909") && !is_final,
        "{reason}"
    );
    assert_eq!(pvecm_calls(&master), [""; 0]);
    assert!(
        master
            .read("etc/pve/cluster.conf")
            .contains("pve-rack-a-1-1")
    );

    let (reason, _) = master.send_request(master.request(1)).expect_refusal();
    assert!(
        reason.contains("has the name \"pve-rack-a-1-1\" twice"),
        "{reason}"
    );
    assert_eq!(pvecm_calls(&master), [""; 0]);
}

#[test]
fn a_node_that_joined_without_reporting_it_becomes_a_member() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let session = master.admit(1);
    master.cluster(true, &[&name(1)], &[&name(1)]);
    session.cut_power();
    until("the ledger", || master.state(1) == LedgerState::Member);
    until("the mail", || {
        master.subjects() == ["pve-rack-a-1-1 has joined"]
    });
    assert!(
        master.read(AUTHORIZED_KEYS).contains("root@pve-rack-a-1-1")
            && pvecm_calls(&master).is_empty()
    );
}

#[test]
fn joins_run_one_at_a_time_and_a_waiting_server_may_leave() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let mut first = master.admit(1);
    let mut second = master.send_request(master.request(2));
    for _ in 0..2 {
        let line = second.receive();
        assert!(
            matches!(&line, MasterMessage::Wait(why) if why.contains("another node is joining")),
            "{line:?}"
        );
    }
    assert!(
        !master.read(AUTHORIZED_KEYS).contains("pve-rack-a-1-2"),
        "nothing is done for it before its turn"
    );

    second.cut_power();
    until("the session to end", || {
        master.log().contains("ended while it waited")
    });
    let mut second = master.send_request(master.request(2));
    assert!(matches!(second.receive(), MasterMessage::Wait(_)));

    master.cluster(true, &[&name(1)], &[&name(1)]);
    first.send(&NodeMessage::Joined);
    assert_eq!(first.receive(), MasterMessage::Confirmed);
    second.expect_welcome();
}

#[test]
fn each_refusal_reaches_the_server_and_a_repeated_one_is_mailed_once() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let table: [(&str, bool, RequestChange); 7] = [
        ("speaks version 2", false, |request| request.version = 2),
        ("is of another site", true, |request| {
            request.site_tag = "0".repeat(64);
        }),
        ("has Proxmox VE \"3.3-1\", wanted 3.2-4", false, |request| {
            request.pve_version = "3.3-1".into();
        }),
        ("the ledger has no entry for machine", false, |request| {
            request.machine = MachineId([9; 16]);
        }),
        (
            "the ledger has it as \"pve-rack-a-1-1\"",
            false,
            |request| {
                request.name = "x".into();
            },
        ),
        (
            "the ledger has it as \"pve-rack-a-1-1\"",
            false,
            |request| {
                request.address = [10, 254, 1, 2].into();
            },
        ),
        ("must be one line with an ssh-rsa key", false, |request| {
            request.key = format!("{}\n{}", request.key, request.key);
        }),
    ];

    for (wanted, wanted_final, change) in table {
        let mut request = master.request(1);
        change(&mut request);
        let (reason, is_final) = master.send_request(request).expect_refusal();
        assert!(
            reason.contains(wanted) && is_final == wanted_final,
            "{wanted}: {reason}"
        );
    }

    master.cluster(false, &[], &[]);
    for _ in 0..2 {
        let (reason, _) = master.send_request(master.request(1)).expect_refusal();
        assert!(
            reason.contains("no online member of the cluster DLLL-CIAS with quorum"),
            "{reason}"
        );
    }

    master.cluster(true, &[], &[]);
    ledger_store::update(&master.root(), |ledger| {
        Ok(ledger.set_state([10, 254, 1, 1].into(), LedgerState::Retired))
    })
    .unwrap();
    let (reason, is_final) = master.send_request(master.request(1)).expect_refusal();
    assert!(reason.contains("was retired") && is_final, "{reason}");
    assert_eq!(master.read(AUTHORIZED_KEYS), "ssh-rsa AAAA admin\n");

    until("the mails", || {
        master
            .subjects()
            .iter()
            .any(|subject| subject.ends_with("(retired)"))
    });
    master.wait_for_end_of_sessions();
    let quorum = master
        .subjects()
        .iter()
        .filter(|subject| subject.ends_with("(quorum)"))
        .count();
    assert_eq!(quorum, 1, "{:?}", master.subjects());
    assert_eq!(
        master.log().matches("refused (quorum)").count(),
        2,
        "each refusal is logged"
    );
}

#[test]
fn a_session_that_does_not_begin_with_a_request_is_refused_and_mailed_once() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    for _ in 0..2 {
        let (reason, _) = master
            .open_session_with(&NodeMessage::Joined)
            .expect_refusal();
        assert!(reason.contains("before it had asked for one"), "{reason}");
    }

    master.wait_for_end_of_sessions();
    let mut request = master.request(1);
    request.version = 2;
    master.send_request(request).expect_refusal();

    master.wait_for_end_of_sessions();
    assert_eq!(
        master.subjects(),
        [
            "a connection was refused (early)",
            "pve-rack-a-1-1 was refused (version)"
        ]
    );

    let mails = master.read("mails");
    assert!(
        mails.contains("before it had asked for one") && mails.contains("\nIt came from 127.0.0.1"),
        "{mails}"
    );
}

#[test]
fn in_window_mode_servers_join_only_while_the_window_is_open() {
    let Some(master) = Master::new("window", "") else {
        return;
    };
    let (reason, is_final) = master.send_request(master.request(1)).expect_refusal();
    assert!(
        reason.contains("the window is closed: `cias enrol open --minutes 30`") && !is_final,
        "{reason}"
    );
    assert!(
        master
            .cias(0, &["enrol", "list"])
            .contains("mode: window, closed")
    );

    master.cias(2, &["enrol", "open", "--minutes", "1441"]);
    assert!(
        master
            .cias(0, &["enrol", "open", "--minutes", "30"])
            .contains("servers may join until")
    );
    assert!(
        master
            .cias(0, &["enrol", "list"])
            .contains("mode: window, open until")
    );

    master.admit(1);
    master.cias(0, &["enrol", "close"]);
    assert!(
        master
            .send_request(master.request(2))
            .expect_refusal()
            .0
            .contains("the window is closed")
    );
}

#[test]
fn in_list_mode_only_listed_servers_join() {
    let Some(master) = Master::new("list", "[[nodes.machine]]\nmac = \"52:54:00:00:00:01\"\n")
    else {
        return;
    };
    assert!(
        master
            .send_request(master.request(2))
            .expect_refusal()
            .0
            .contains("has a MAC address or the serial number of this server")
    );

    master.admit(1);
    assert!(
        master
            .cias(3, &["enrol", "open", "--minutes", "5"])
            .contains("which has no window")
    );
}

#[test]
fn in_approve_mode_an_administrator_approves_and_denies() {
    let Some(master) = Master::new("approve", "") else {
        return;
    };
    let (reason, is_final) = master.send_request(master.request(1)).expect_refusal();
    assert!(
        reason.contains("`cias enrol approve pve-rack-a-1-1` on the Master") && !is_final,
        "{reason}"
    );

    let list = master.json(&["enrol", "list"]);
    let shown = &list["machines"][0];
    assert_eq!(shown["id"], machine(1).to_string());
    assert_eq!(
        (&shown["standing"], &shown["macs"][0]),
        (&"pending".into(), &"52:54:00:00:00:01".into())
    );
    assert!(list["machines"][1]["standing"].is_null());

    master.cias(0, &["enrol", "approve", "52:54:00:00:00:01"]);
    master.admit(1);
    assert!(
        master
            .cias(3, &["enrol", "approve", "nobody"])
            .contains("pve-rack-a-1-2 (10.254.1.2, machine ")
    );

    master.cias(0, &["enrol", "deny", "10.254.1.1"]);
    for mode in ["approve", "open"] {
        master.write_site(mode, "");
        assert!(
            master
                .send_request(master.request(1))
                .expect_refusal()
                .0
                .contains("was denied by an administrator"),
            "{mode}"
        );
    }

    master.cias(0, &["enrol", "approve", &machine(1).to_string()]);
    master.admit(1);
    fs::remove_file(master.path("etc/pve/local")).unwrap();
    assert!(master.cias(6, &["enrol", "list"]).contains("not mounted"));
}

#[test]
fn a_join_warns_from_the_32nd_member_on_and_the_129th_is_refused() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let others: Vec<String> = (1..=128).map(|number| format!("other{number}")).collect();
    let others: Vec<&str> = others.iter().map(String::as_str).collect();
    for (count, wanted) in [(29, None), (30, Some("has 32 nodes with pve-rack-a-1-1"))] {
        master.cluster(true, &others[..count], &[]);
        let mut session = master.send_request(master.request(1));
        let warning = session.expect_welcome().warning;
        assert_eq!(warning.is_some(), wanted.is_some(), "{count}: {warning:?}");
        assert!(wanted.is_none_or(|wanted| warning.unwrap().contains(wanted)));

        if wanted.is_none() {
            session.cut_power();
            until("the rollback", || master.log().contains("came to nothing"));
            continue;
        }
        let all = [&others[..count], &["pve-rack-a-1-1"]].concat();
        master.cluster(true, &all, &["pve-rack-a-1-1"]);
        session.send(&NodeMessage::Joined);
        assert_eq!(session.receive(), MasterMessage::Confirmed);

        until("the mail", || {
            master
                .read("mails")
                .contains("\nWarning: the cluster has 32 nodes")
        });
        assert!(
            master.log().contains("warning: the cluster has 32 nodes"),
            "{}",
            master.log()
        );
    }

    master.cluster(true, &others[..127], &[]);
    let (reason, is_final) = master.send_request(master.request(2)).expect_refusal();
    assert!(
        reason.contains("the cluster has 128 nodes, and") && !is_final,
        "{reason}"
    );
    assert!(!master.read(AUTHORIZED_KEYS).contains("pve-rack-a-1-2"));
}

#[test]
fn a_locked_root_password_does_not_block_enrolment() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    for field in ["!$6$salt$hash", "!", "*", "$6$salt$hash"] {
        master.restart_with_root_password(field);
        let session = master.admit(1);
        session.cut_power();
        until("the rollback", || {
            master.read(AUTHORIZED_KEYS) == "ssh-rsa AAAA admin\n"
        });
    }
}

#[test]
fn the_join_key_allows_one_command_and_another_key_nothing() {
    let Some(master) = Master::new("open", "") else {
        return;
    };
    let marker = master.path("witness");
    let touch = format!("/usr/bin/touch {}", marker.display());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let output = master.run_ssh("join", &[], &[&touch]);
    assert!(
        !marker.exists(),
        "a command of its own: {}",
        text(&output.stderr)
    );

    let output = master.run_ssh("join", &["-tt"], &[]);
    assert!(
        text(&output.stderr).contains("PTY allocation request failed"),
        "{}",
        text(&output.stderr)
    );

    let output = master.run_ssh("join", &["-s"], &["sftp"]);
    assert!(
        !output.status.success() && output.stdout.is_empty(),
        "{output:?}"
    );
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let target = format!("127.0.0.1:{}", target.local_addr().unwrap().port());
    let output = master.run_ssh("join", &["-W", &target], &[]);
    assert!(
        !output.status.success() && text(&output.stderr).contains("prohibited"),
        "{output:?}"
    );

    let back = format!("0:{target}");
    let output = master.run_ssh(
        "join",
        &["-o", "ExitOnForwardFailure=yes", "-N", "-R", &back],
        &[],
    );
    assert!(
        text(&output.stderr).contains("remote port forwarding failed"),
        "{output:?}"
    );

    let output = master.run_ssh("other", &[], &[&touch]);
    assert!(
        text(&output.stderr).contains("Permission denied (publickey)"),
        "{output:?}"
    );
    assert!(
        !marker.exists() && master.log().contains("ended without a word"),
        "{}",
        master.log()
    );
}
