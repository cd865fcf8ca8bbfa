use std::sync::atomic::{AtomicU32, Ordering};

use cias_election::founder::Nonce;
use cias_election::founder::frame::IdentityRequest;
use cias_host::testing::Tree;
use cias_site::HardwareId;
use cias_site::testing::example_site;

use super::*;

const ME: MachineId = MachineId([1; 16]);
const OTHER: MachineId = MachineId([2; 16]);

/// Gives the node's cluster quorum or not. A second node is off, so that one vote is never enough.
fn set_quorum(root: &Sysroot, quorate: u8) {
    cias_host::testing::cluster::join(&root.path("/"), "m", quorate, &[("m", 1), ("other", 0)]);
}

/// A worker on a node with this role, in a cluster with quorum.
fn worker_on_node(role: &str) -> (Tree, LedgerWorker) {
    let identity = "{\"address\":\"10.254.0.1\",\"name\":\"m\",\"fqdn\":\"m.example.com\"}";
    let tree = Tree::from_text(&format!(
        "/run/cias/\n/etc/ssh/ssh_host_rsa_key.pub = ssh-rsa AAAA root@m\n\
         /var/lib/cias/journal.json = {{\"schema\":1,\"role\":\"{role}\",\"place\":{identity},\"machine\":[],\"stages\":[]}}\n"
    ));
    set_quorum(&tree.root(), 1);
    let site = example_site();
    let worker = LedgerWorker {
        root: tree.root(),
        site,
        machine_id: ME,
        time_scale: 1,
        serial: None,
        release: "3.2".into(),
        enrolment_failure: Mutex::default(),
        last_status_written: Mutex::default(),
        recent_members: RecentMembers::default(),
        quorum_restorer: lone_quorum::LoneQuorumRestorer::default(),
        keep_enrolment_running: |_, _, _| Ok(()),
    };
    (tree, worker)
}

fn identity_request(
    from: MachineId,
    release: &str,
    held_address: Option<[u8; 4]>,
) -> PendingRequest {
    let hardware = HardwareId {
        macs: vec!["52:54:00:00:00:02".into()],
        serial: None,
    };
    let request = IdentityRequest {
        echo: Nonce(1),
        hardware,
        release: release.into(),
        held_address: held_address.map(Into::into),
    };
    PendingRequest {
        from,
        nonce: Nonce(9),
        request,
    }
}

fn first_refusal(replies: &[WorkerReply]) -> (String, bool) {
    match &replies[0] {
        WorkerReply::Refusal(refusal, hardware) if hardware.macs == ["52:54:00:00:00:02"] => {
            (refusal.reason.clone(), refusal.is_final)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_founder_serves_once_it_has_quorum_and_is_in_the_ledger() {
    let (_tree, worker) = worker_on_node("founder");
    assert_eq!(worker.check_membership().unwrap(), Membership::Serving);
    let ledger = ledger_store::read(&worker.root).unwrap();
    let entry = ledger.entry_of(ME).unwrap();
    assert_eq!(
        (entry.state, entry.identity.name.as_str()),
        (LedgerState::Member, "m")
    );

    set_quorum(&worker.root, 0);
    assert_eq!(worker.check_membership().unwrap(), Membership::NoQuorum);
    std::fs::remove_file(worker.root.path("/etc/pve/local")).unwrap();
    assert_eq!(worker.check_membership().unwrap(), Membership::NoQuorum);

    let (_tree, worker) = worker_on_node("node");
    assert_eq!(worker.check_membership().unwrap(), Membership::Member);
    assert!(
        ledger_store::read(&worker.root)
            .unwrap()
            .entry_of(ME)
            .is_none()
    );
}

#[test]
fn the_master_confirms_a_join_whose_session_has_ended_without_a_result() {
    let (tree, worker) = worker_on_node("founder");
    let root = &worker.root;
    let see_other = |online: u8, address: &str| {
        let members = format!(
            r#"{{"nodename": "m", "cluster": {{"name": "DLLL-CIAS", "nodes": 2, "quorate": 1}}, "nodelist": {{
                "m": {{"id": 1, "online": 1}}, "other": {{"id": 2, "online": {online}, "ip": "{address}"}}}}}}"#
        );
        std::fs::write(tree.root().path(pmxcfs::MEMBERS_FILE), members).unwrap();
    };
    let state_after_check = || {
        assert_eq!(worker.check_membership().unwrap(), Membership::Serving);
        let ledger = ledger_store::read(root).unwrap();
        ledger.entry_of(OTHER).unwrap().state
    };
    let entry = LedgerEntry {
        machine: OTHER,
        state: LedgerState::Offered,
        identity: NodeIdentity {
            address: [10, 254, 1, 1].into(),
            name: "other".into(),
            fqdn: "other.example.com".into(),
        },
        serial: None,
    };
    ledger_store::update(root, |ledger| ledger.insert(entry)).unwrap();

    see_other(1, "10.254.1.1");
    assert_eq!(state_after_check(), LedgerState::Offered, "never admitted");

    enrol::store::save_admitted_key(root, OTHER, "ssh-rsa AAAA").unwrap();
    see_other(0, "10.254.1.1");
    assert_eq!(state_after_check(), LedgerState::Offered, "offline");
    see_other(1, "10.254.1.9");
    assert_eq!(state_after_check(), LedgerState::Offered, "a namesake");

    see_other(1, "10.254.1.1");
    let join_lock = root.path(enrol::JOIN_LOCK_FILE);
    let session = cias_host::files::try_lock(&join_lock, String::new).unwrap();
    assert_eq!(state_after_check(), LedgerState::Offered, "still joining");

    drop(session);
    assert_eq!(state_after_check(), LedgerState::Member);
}

#[test]
fn a_failed_enrolment_service_is_retried_after_a_delay_and_blocks_no_offer() {
    static TRIES: AtomicU32 = AtomicU32::new(0);
    let (_tree, worker) = worker_on_node("founder");
    let worker = LedgerWorker {
        keep_enrolment_running: |_, _, _| match TRIES.fetch_add(1, Ordering::Relaxed) {
            2 => Ok(()),
            _ => anyhow::bail!("the port is taken"),
        },
        ..worker
    };

    let tries = |has_waited: bool| {
        if let Some((_, tried)) = &mut *worker.enrolment_failure.lock().unwrap()
            && has_waited
        {
            *tried = tried.checked_sub(ENROLMENT_RETRY_DELAY).unwrap();
        }
        for _ in 0..2 {
            assert_eq!(worker.check_membership().unwrap(), Membership::Serving);
        }
        TRIES.load(Ordering::Relaxed)
    };

    assert_eq!([tries(false), tries(true)], [1, 2]);
    assert!(
        worker
            .enrolment_failure
            .lock()
            .unwrap()
            .as_ref()
            .unwrap()
            .0
            .contains("the port is taken")
    );
    assert_eq!(tries(true), 4, "once it runs it is checked each time");
}

#[test]
fn a_founder_that_the_ledger_does_not_know_as_such_does_not_serve() {
    let (_tree, worker) = worker_on_node("founder");
    worker.check_membership().unwrap();
    let stranger = LedgerWorker {
        machine_id: OTHER,
        ..worker_on_node("founder").1
    };
    let stranger = LedgerWorker {
        root: worker.root.clone(),
        ..stranger
    };
    assert_eq!(
        ErrorClass::of(&stranger.check_membership().unwrap_err()),
        ErrorClass::Refused
    );
    ledger_store::update(&worker.root, |ledger| {
        Ok(ledger.set_state([10, 254, 0, 1].into(), LedgerState::Retired))
    })
    .unwrap();
    assert_eq!(
        ErrorClass::of(&worker.check_membership().unwrap_err()),
        ErrorClass::Refused
    );
}

#[test]
fn an_identity_is_in_the_ledger_before_it_is_offered_and_stays_the_same() {
    let (_tree, worker) = worker_on_node("founder");
    let asked = || {
        vec![
            WorkerRequest::AssignIdentity(identity_request(OTHER, "3.2", None)),
            WorkerRequest::CheckMembership,
        ]
    };
    for _ in 0..2 {
        let replies = worker.handle_batch(asked());
        let WorkerReply::Offer(offer) = &replies[0] else {
            panic!("{replies:?}")
        };
        assert_eq!((offer.to, offer.echo), (OTHER, Nonce(9)));
        assert_eq!(
            (offer.address, offer.master),
            (
                [10, 254, 1, 1].into(),
                std::net::Ipv4Addr::new(10, 254, 0, 1)
            )
        );
        assert_eq!(offer.host_key, "ssh-rsa AAAA");
        assert_eq!(replies[1], WorkerReply::Membership(Membership::Serving));
        let ledger = ledger_store::read(&worker.root).unwrap();
        assert_eq!(ledger.entry_of(OTHER).unwrap().state, LedgerState::Offered);
    }
}

#[test]
fn an_identity_that_a_power_cut_could_undo_is_not_offered() {
    let (tree, worker) = worker_on_node("founder");
    worker.check_membership().unwrap();
    let journal = tree.root().path("/var/lib/pve-cluster/config.db-wal");
    std::os::unix::fs::symlink("/dev/null", &journal).unwrap();
    let ask = || {
        worker.handle_batch(vec![WorkerRequest::AssignIdentity(identity_request(
            OTHER, "3.2", None,
        ))])
    };
    let (reason, is_final) = first_refusal(&ask());
    assert!(
        reason.contains("syncing /var/lib/pve-cluster/config.db") && !is_final,
        "{reason}"
    );
    std::fs::remove_file(journal).unwrap();
    assert!(matches!(ask()[0], WorkerReply::Offer(_)));
}

#[test]
fn each_refusal_says_why_and_only_a_retired_address_is_final() {
    let (_tree, worker) = worker_on_node("founder");
    worker.handle_batch(vec![WorkerRequest::AssignIdentity(identity_request(
        OTHER, "3.2", None,
    ))]);
    let third = MachineId([3; 16]);
    let ask = |pending: PendingRequest| {
        first_refusal(&worker.handle_batch(vec![WorkerRequest::AssignIdentity(pending)]))
    };
    for (pending, wanted) in [
        (
            identity_request(third, "3.1", None),
            "has Proxmox VE \"3.1\", wanted \"3.2\"",
        ),
        (
            identity_request(third, "3.2", Some([10, 254, 1, 1])),
            "as machine 0202",
        ),
        (
            identity_request(third, "3.2", Some([10, 254, 1, 9])),
            "does not know 10.254.1.9",
        ),
    ] {
        let (reason, is_final) = ask(pending);
        assert!(reason.contains(wanted) && !is_final, "{reason}");
    }

    let held = || identity_request(OTHER, "3.1", Some([10, 254, 1, 1]));
    assert!(
        matches!(
            worker.handle_batch(vec![WorkerRequest::AssignIdentity(held())])[0],
            WorkerReply::Offer(_)
        ),
        "its identity is still valid"
    );
    ledger_store::update(&worker.root, |ledger| {
        Ok(ledger.set_state([10, 254, 1, 1].into(), LedgerState::Retired))
    })
    .unwrap();
    let (reason, is_final) = ask(held());
    assert!(
        reason.contains("removed from the cluster") && is_final,
        "{reason}"
    );

    ledger_store::update(&worker.root, |ledger| {
        Ok(ledger.set_state([10, 254, 0, 1].into(), LedgerState::Retired))
    })
    .unwrap();
    let (reason, is_final) = ask(held());
    assert!(
        reason.contains("has this founder's address") && !is_final,
        "{reason}"
    );

    set_quorum(&worker.root, 0);
    assert!(
        worker
            .handle_batch(vec![WorkerRequest::AssignIdentity(held())])
            .is_empty(),
        "a node with an identity keeps asking"
    );
    let (reason, is_final) = ask(identity_request(OTHER, "3.1", None));
    assert!(reason.contains("no quorum") && !is_final, "{reason}");
}

#[test]
fn a_master_of_proxmox_ve_9_serves_its_series_and_tells_a_server_of_3_2_even_without_quorum() {
    let (_tree, mut worker) = worker_on_node("founder");
    cias_platform::testing::mark_as_pve9(&worker.root);
    worker.release = "9.2.11".into();
    let server = MachineId([2; 16]);

    let replies = worker.answer_identity_requests(&[identity_request(server, "9.0.3", None)], None);
    assert!(matches!(replies[0], WorkerReply::Offer(_)), "{replies:?}");

    for obstacle in [None, Some("no quorum".to_owned())] {
        let request = identity_request(server, "3.2-4", None);
        let (reason, is_final) =
            first_refusal(&worker.answer_identity_requests(&[request], obstacle));
        let cause = cias_election::founder::refusal::RefusalCause::of(&reason);
        assert_eq!(
            crate::agent::other_platform::master_version_in(&cause),
            Some("9.2.11")
        );
        assert!(!is_final);
    }
}
