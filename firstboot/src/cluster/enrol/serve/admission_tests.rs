//! Every refusal, in the order of the checks.

use super::*;
use crate::cluster::enrol::policy::{Application, Standing};
use crate::cluster::members::Node;
use crate::election::MachineId;
use crate::election::ledger::State;
use crate::site::HardwareId;
use crate::site::testing::example_site;

const ID: MachineId = MachineId([7; 16]);

fn members(cluster: &str, quorate: u8, newcomer: u8) -> Members {
    serde_json::from_str(&format!(
        r#"{{"nodename": "m", "cluster": {{"name": "{cluster}", "quorate": {quorate}}},
            "nodelist": {{"m": {{"online": 1, "ip": "10.254.0.1"}}, "pve-rack-a-1-1": {{"online": {newcomer}}}}}}}"#
    ))
    .unwrap()
}

/// The site, and a ledger with entries for our server and another one.
fn known() -> (Site, Ledger) {
    let site = example_site();
    let mut ledger = Ledger::default();
    for (id, mac) in [
        (ID, "52:54:00:00:00:01"),
        (MachineId([8; 16]), "52:54:00:00:00:02"),
    ] {
        ledger
            .grant(
                id,
                &HardwareId {
                    macs: vec![mac.into()],
                    serial: None,
                },
                &site,
            )
            .unwrap();
    }
    (site, ledger)
}

fn ask(site: &Site) -> Ask {
    let blob = [
        &b"\0\0\0\x07ssh-rsa\0\0\0\x03\x01\0\x01\0\0\x01\0"[..],
        &[0x81; 256],
    ]
    .concat();
    let key = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, blob);
    Ask {
        version: VERSION,
        site: tag(&site.secrets.key).unwrap(),
        machine: ID,
        who: HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: None,
        },
        release: "3.2-4".into(),
        address: [10, 254, 1, 1].into(),
        name: "pve-rack-a-1-1".into(),
        key: format!("ssh-rsa {key} root@proxmox"),
    }
}

/// What is different in one case.
struct Case {
    ask: Ask,
    site: Site,
    ledger: Ledger,
    release: Option<&'static str>,
    members: Option<Members>,
    admissions: Admissions,
}

type Change = fn(&mut Case);

/// The refusal's keyword (empty if the server is admitted), whether it is final, and what causes
/// it.
const REFUSALS: [(&str, bool, Change); 20] = [
    ("", false, |_| ()),
    ("version", false, |case| case.ask.version += 1),
    ("site", true, |case| case.ask.site = "00".repeat(32)),
    ("release", false, |case| case.ask.release = "3.3-1".into()),
    ("release", false, |case| case.release = None),
    ("quorum", false, |case| case.members = None),
    ("quorum", false, |case| {
        case.members = Some(members("DLLL-CIAS", 0, 0));
    }),
    ("quorum", false, |case| {
        case.members = Some(members("OTHER", 1, 0));
    }),
    ("unknown", false, |case| case.ledger = Ledger::default()),
    ("taken", false, |case| case.ask.machine = MachineId([9; 16])),
    ("taken", false, |case| {
        case.ask.address = [10, 254, 1, 2].into();
    }),
    ("taken", false, |case| {
        case.ask.name = "pve-rack-a-1-2".into();
    }),
    ("taken", false, |case| {
        let id = "09".repeat(16);
        let line = format!(
            r#"{{"machine":"{id}","state":"member","address":"10.254.9.9","name":"pve-rack-a-1-1","fqdn":"x"}}"#
        );
        case.ledger.read("9", &line).unwrap();
    }),
    ("retired", true, |case| {
        case.ledger.set(case.ask.address, State::Retired);
    }),
    ("retired", true, |case| {
        case.ledger.set(case.ask.address, State::Retired);
        case.ledger.grant(ID, &case.ask.who, &case.site).unwrap();
    }),
    ("online", false, |case| {
        case.members = Some(members("DLLL-CIAS", 1, 1));
    }),
    ("closed", false, |case| {
        case.site.enrol.mode = "window".into();
    }),
    ("denied", false, |case| {
        let who = HardwareId::default();
        let address = case.ask.address;
        let name = case.ask.name.clone();
        let denied = Application {
            machine: ID,
            standing: Standing::Denied,
            name,
            address,
            who,
            since: 0,
        };
        case.admissions.applications.insert(ID, denied);
    }),
    ("full", false, |case| {
        let nodes = &mut case.members.as_mut().unwrap().nodes;
        nodes.extend((1..=127).map(|number| (format!("n{number}"), Node::default())));
    }),
    ("key", false, |case| {
        case.ask.key = format!("command=\"sh\" {}", case.ask.key);
    }),
];

#[test]
fn each_reason_has_its_word_and_only_what_never_changes_is_final() {
    for (kind, is_final, change) in REFUSALS {
        let (site, ledger) = known();
        let mut case = Case {
            ask: ask(&site),
            site,
            ledger,
            release: Some("3.2-4"),
            members: Some(members("DLLL-CIAS", 1, 0)),
            admissions: Admissions::default(),
        };
        change(&mut case);
        let Case {
            ask,
            site,
            ledger,
            release,
            members,
            admissions,
        } = &case;
        let context = Knows {
            site,
            release: *release,
            members: members.as_ref(),
            ledger,
            admissions,
            asked: 1_400_000_000,
        };
        match judge(ask, &context) {
            Ok((entry, _)) => assert_eq!((kind, entry.machine), ("", ID)),
            Err(refusal) => {
                assert_eq!(
                    (refusal.kind, refusal.is_final),
                    (kind, is_final),
                    "{}",
                    refusal.reason
                );
                assert!(
                    !refusal.pends && refusal.reason.len() > 60,
                    "{}",
                    refusal.reason
                );
                assert!(
                    !refusal.reason.contains(char::is_control),
                    "{}",
                    refusal.reason
                );
            }
        }
    }
}

#[test]
fn what_is_not_approved_yet_is_kept_and_what_is_wrong_otherwise_is_not() {
    let (mut site, ledger) = known();
    site.enrol.mode = "approve".into();
    let members = members("DLLL-CIAS", 1, 0);
    let admissions = Admissions::default();
    let context = Knows {
        site: &site,
        release: Some("3.2-4"),
        members: Some(&members),
        ledger: &ledger,
        admissions: &admissions,
        asked: 0,
    };
    let refusal = judge(&ask(&site), &context).unwrap_err();
    assert!(refusal.pends && !refusal.is_final);
    assert!(
        refusal
            .reason
            .contains("`cias enrol approve pve-rack-a-1-1` on the Master"),
        "{}",
        refusal.reason
    );
    let other = Ask {
        release: "3.1".into(),
        ..ask(&site)
    };
    assert!(!judge(&other, &context).unwrap_err().pends);
}
