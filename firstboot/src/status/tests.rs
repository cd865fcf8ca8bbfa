use super::*;
use crate::state::journal::{ResumeCause, ResumePoint, StepRecord};

fn journal_of(identity: WorkProgress, provision: Option<WorkProgress>) -> JournalState {
    let mut journal = JournalState::default();
    let steps = |progress: WorkProgress| {
        let warnings = if progress == WorkProgress::Warning {
            vec!["/dev/vdd was refused".into()]
        } else {
            vec![]
        };
        let last = StepRecord {
            name: "second".into(),
            progress,
            warnings,
        };
        vec![
            StepRecord {
                name: "first".into(),
                progress: WorkProgress::Done,
                warnings: vec![],
            },
            last,
        ]
    };
    for (name, progress) in [("identity", Some(identity)), ("provision", provision)] {
        let Some(progress) = progress else { continue };
        let stage = journal.stage_mut(name);
        stage.progress = progress;
        stage.steps = steps(progress);
        stage.resumed = (name == "identity").then_some(ResumePoint {
            step: 2,
            step_count: 2,
            cause: ResumeCause::PowerLoss,
        });
        stage.reason =
            (progress == WorkProgress::Failed).then(|| "step 2 of 2: second: broken".into());
    }
    journal
}

#[test]
fn the_first_stage_that_is_not_done_decides() {
    use WorkProgress as P;
    for (identity, provision, is_running, wanted, step) in [
        (P::Done, Some(P::Done), true, OverallState::Done, None),
        (P::Done, Some(P::Warning), false, OverallState::Done, None),
        (P::Done, None, false, OverallState::Pending, None),
        (
            P::Done,
            Some(P::Working),
            true,
            OverallState::Working,
            Some(2),
        ),
        (
            P::Done,
            Some(P::Working),
            false,
            OverallState::Interrupted,
            Some(2),
        ),
        (P::Failed, None, false, OverallState::Failed, Some(2)),
        (
            P::Waiting,
            Some(P::Done),
            false,
            OverallState::Waiting,
            Some(2),
        ),
    ] {
        let status = NodeStatus::from_journal(&journal_of(identity, provision), is_running);
        assert_eq!(status.state, wanted);
        assert_eq!(status.step.map(|at| at.number), step, "{wanted:?}");
    }
}

#[test]
fn a_machine_that_has_stopped_is_not_done_whatever_its_journal_says() {
    let tree = cias_host::testing::Tree::from_text("/run/cias/\n");
    let mut journal = journal::Journal::open(&tree.root()).unwrap();
    journal
        .update(|state| *state = journal_of(WorkProgress::Done, Some(WorkProgress::Done)))
        .unwrap();
    let mut published = runtime::RuntimeStatus::of_this_process();
    for (stopped, wanted) in [
        (None, OverallState::Done),
        (Some("it was removed"), OverallState::Stopped),
    ] {
        published.stopped = stopped.map(ToOwned::to_owned);
        published.write(&tree.root()).unwrap();
        let status = NodeStatus::read(&tree.root()).unwrap();
        assert_eq!(status.state, wanted);
        let text = status.to_string();
        let expected = [
            "STOPPED\n",
            "reason: it was removed\n",
            "way out: whoever has looked",
        ];
        assert!(
            expected
                .iter()
                .all(|expected| text.contains(expected) == stopped.is_some()),
            "{text}"
        );
    }
}

#[test]
fn the_text_shows_reason_warning_and_remedy() {
    let text = NodeStatus::from_journal(
        &journal_of(WorkProgress::Warning, Some(WorkProgress::Failed)),
        false,
    )
    .to_string();
    assert!(
        text.starts_with(concat!(
            "CIAS ",
            env!("CARGO_PKG_VERSION"),
            ": a node without a name (unsettled): failed at step 2 of 2 of provision\n"
        )),
        "{text}"
    );
    for line in [
        "identity: 2 of 2 steps done, resumed at step 2 of 2 after power loss",
        "provision: 1 of 2 steps done",
        "warning: /dev/vdd was refused",
        "reason: step 2 of 2: second: broken",
    ] {
        assert!(text.lines().any(|found| found == line), "{text}");
    }
    assert!(text.contains("way out: "));
}

#[test]
fn a_held_lock_is_seen_without_touching_it() {
    let tree = cias_host::testing::Tree::from_text("");
    let journal = journal::Journal::open(&tree.root()).unwrap();
    assert!(is_journal_locked(&tree.root()));
    drop(journal);
    assert!(!is_journal_locked(&tree.root()));
}

#[test]
fn a_web_url_is_shown_even_if_the_cluster_is_unreadable() {
    let tree = cias_host::testing::Tree::from_text("/etc/cias/\n/var/lib/cias/\n");
    let root = tree.root();
    let web_urls = || NodeStatus::read(&root).unwrap().web_urls;
    assert_eq!(web_urls(), [""; 0]);
    let path = root.path(cias_site::installed::SITE_FILE);
    cias_host::files::write(&path, cias_site::testing::example(), 0o600).unwrap();
    let promised = ["https://10.254.0.1:8006/", "https://10.254.0.254:8006/"];
    assert_eq!(web_urls(), promised, "it waits for its place");
    let mut journal = journal::Journal::open(&root).unwrap();
    let identity = cias_site::NodeIdentity {
        address: [10, 254, 1, 1].into(),
        name: "n".into(),
        fqdn: "n.x".into(),
    };
    journal
        .update(|state| state.identity = Some(identity))
        .unwrap();
    crate::cluster::last_cluster::record(&root, "DLLL-CIAS").unwrap();
    let status = NodeStatus::read(&root).unwrap();
    assert_eq!(
        status.web_urls,
        [&promised[..], &["https://10.254.1.1:8006/"]].concat()
    );
    let text = status.to_string();
    assert!(
        text.contains(
            "\nnodes of the cluster: not to be seen: the cluster's file system is not mounted"
        ),
        "{text}"
    );
    assert!(text.ends_with("https://10.254.1.1:8006/\n"), "{text}");
    std::fs::create_dir_all(root.path("/etc/pve/priv/cias/ledger")).unwrap();
    cias_host::testing::cluster::join(tree.path(), "m", 1, &[("m", 1), ("n", 0)]);
    let line = |number: u8, name: &str| {
        let machine = format!("{number:02x}").repeat(16);
        format!(
            "{{\"machine\":\"{machine}\",\"state\":\"member\",\"address\":\"10.254.3.{number}\",\"name\":\"{name}\",\"fqdn\":\"x\"}}\n"
        )
    };
    std::fs::write(
        root.path("/etc/pve/priv/cias/ledger/3"),
        line(1, "m") + &line(2, "n"),
    )
    .unwrap();
    assert_eq!(
        web_urls(),
        ["https://10.254.3.1:8006/"],
        "only of nodes that are there"
    );
}

#[test]
fn the_reason_for_waiting_is_shown_only_during_a_run() {
    let tree = cias_host::testing::Tree::from_text("/run/cias/waits-for = another node joins\n");
    let mut journal = journal::Journal::open(&tree.root()).unwrap();
    journal
        .update(|state| *state = journal_of(WorkProgress::Done, Some(WorkProgress::Working)))
        .unwrap();
    let expected = NodeStatus::read(&tree.root()).unwrap().to_string();
    assert!(
        expected.contains("\nreason: another node joins\n"),
        "{expected}"
    );
    drop(journal);
    assert_eq!(NodeStatus::read(&tree.root()).unwrap().error, None);
}

#[test]
fn the_status_and_the_final_message_show_the_addresses_in_the_wan() {
    let tree =
        cias_host::testing::Tree::from_text("/etc/cias/\n/var/lib/cias/\n/run/cias/\n/dev/\n");
    let root = tree.root();
    let site = cias_site::testing::example()
        + "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n\
           [gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n";
    cias_host::files::write(&root.path(cias_site::installed::SITE_FILE), site, 0o600).unwrap();
    let identity = cias_site::NodeIdentity {
        address: [10, 254, 1, 1].into(),
        name: "n".into(),
        fqdn: "n.x".into(),
    };
    let done = JournalState {
        identity: Some(identity),
        ..journal_of(WorkProgress::Done, Some(WorkProgress::Done))
    };

    let runner = cias_host::runner::HostRunner::unrestricted();
    let system = cias_host::system::System::new(root.clone(), &runner);
    let site = cias_site::installed::load(&root).unwrap();
    banner::show(
        &system,
        Some(&site),
        &NodeStatus::from_journal(&done, false),
    )
    .unwrap();

    for text in [
        root.read_text("/etc/issue").unwrap(),
        NodeStatus::read(&root).unwrap().to_string(),
    ] {
        for line in [
            "from the WAN: https://192.168.56.101:8006/ (Proxmox VE on the Master)\n",
            "from the WAN: https://192.168.56.102:60043/ (Proxmox VE, through the gateway VM)\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
