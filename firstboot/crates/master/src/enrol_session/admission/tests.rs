//! Every refusal, in the order of the checks.

use cias_cluster::enrol::policy::{Approval, JoinApplication};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::LedgerState;
use cias_platform::Platform;
use cias_platform::cluster::members::MemberNode;
use cias_platform::cluster::of_platform;
use cias_site::HardwareId;
use cias_site::testing::example_site;

use super::*;

const ID: MachineId = MachineId([7; 16]);

fn members(cluster: &str, quorate: u8, newcomer: u8) -> Members {
    serde_json::from_str(&format!(
        r#"{{"nodename": "m", "cluster": {{"name": "{cluster}", "quorate": {quorate}}},
            "nodelist": {{"m": {{"online": 1, "ip": "10.254.0.1"}}, "pve-rack-a-1-1": {{"online": {newcomer}}}}}}}"#
    ))
    .unwrap()
}

/// The site, and a ledger with entries for our server and another one.
fn site_and_ledger() -> (Site, Ledger) {
    let site = example_site();
    let mut ledger = Ledger::default();
    for (id, mac) in [
        (ID, "52:54:00:00:00:01"),
        (MachineId([8; 16]), "52:54:00:00:00:02"),
    ] {
        ledger
            .assign(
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

fn valid_request(site: &Site) -> JoinRequest {
    let blob = [
        &b"\0\0\0\x07ssh-rsa\0\0\0\x03\x01\0\x01\0\0\x01\0"[..],
        &[0x81; 256],
    ]
    .concat();
    let key = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, blob);
    JoinRequest {
        version: PROTOCOL_VERSION,
        site_tag: site_tag(&site.secrets.key).unwrap(),
        machine: ID,
        hardware: HardwareId {
            macs: vec!["52:54:00:00:00:01".into()],
            serial: None,
        },
        pve_version: "3.2-4".into(),
        address: [10, 254, 1, 1].into(),
        name: "pve-rack-a-1-1".into(),
        key: format!("ssh-rsa {key} root@proxmox"),
    }
}

/// What is different in one case.
struct Case {
    request: JoinRequest,
    site: Site,
    ledger: Ledger,
    release: Option<&'static str>,
    members: Option<Members>,
    admissions: EnrolmentState,
}

type Change = fn(&mut Case);

/// The refusal's keyword (empty if the server is admitted), whether it is final, and what causes
/// it.
const REFUSALS: [(&str, bool, Change); 20] = [
    ("", false, |_| ()),
    ("version", false, |case| case.request.version += 1),
    ("site", true, |case| case.request.site_tag = "00".repeat(32)),
    ("release", false, |case| {
        case.request.pve_version = "3.3-1".into();
    }),
    ("release", false, |case| case.release = None),
    ("quorum", false, |case| case.members = None),
    ("quorum", false, |case| {
        case.members = Some(members("DLLL-CIAS", 0, 0));
    }),
    ("quorum", false, |case| {
        case.members = Some(members("OTHER", 1, 0));
    }),
    ("unknown", false, |case| case.ledger = Ledger::default()),
    ("taken", false, |case| {
        case.request.machine = MachineId([9; 16]);
    }),
    ("taken", false, |case| {
        case.request.address = [10, 254, 1, 2].into();
    }),
    ("taken", false, |case| {
        case.request.name = "pve-rack-a-1-2".into();
    }),
    ("taken", false, |case| {
        let id = "09".repeat(16);
        let line = format!(
            r#"{{"machine":"{id}","state":"member","address":"10.254.9.9","name":"pve-rack-a-1-1","fqdn":"x"}}"#
        );
        case.ledger.load_file("9", &line).unwrap();
    }),
    ("retired", true, |case| {
        case.ledger
            .set_state(case.request.address, LedgerState::Retired);
    }),
    ("retired", true, |case| {
        case.ledger
            .set_state(case.request.address, LedgerState::Retired);
        case.ledger
            .assign(ID, &case.request.hardware, &case.site)
            .unwrap();
    }),
    ("online", false, |case| {
        case.members = Some(members("DLLL-CIAS", 1, 1));
    }),
    ("closed", false, |case| {
        case.site.enrol.mode = "window".into();
    }),
    ("denied", false, |case| {
        let hardware = HardwareId::default();
        let address = case.request.address;
        let name = case.request.name.clone();
        let denied = JoinApplication {
            machine: ID,
            approval: Approval::Denied,
            name,
            address,
            hardware,
            since: 0,
        };
        case.admissions.applications.insert(ID, denied);
    }),
    ("full", false, |case| {
        let nodes = &mut case.members.as_mut().unwrap().nodes;
        nodes.extend((1..=127).map(|number| (format!("n{number}"), MemberNode::default())));
    }),
    ("key", false, |case| {
        case.request.key = format!("command=\"sh\" {}", case.request.key);
    }),
];

#[test]
fn each_refusal_has_its_keyword_and_only_permanent_ones_are_final() {
    for (kind, is_final, change) in REFUSALS {
        let (site, ledger) = site_and_ledger();
        let mut case = Case {
            request: valid_request(&site),
            site,
            ledger,
            release: Some("3.2-4"),
            members: Some(members("DLLL-CIAS", 1, 0)),
            admissions: EnrolmentState::default(),
        };
        change(&mut case);
        let Case {
            request,
            site,
            ledger,
            release,
            members,
            admissions,
        } = &case;
        let context = AdmissionContext {
            site,
            stack: of_platform(Platform::Pve3),
            pve_version: *release,
            members: members.as_ref(),
            ledger,
            enrolment: admissions,
            requested_at: 1_400_000_000,
        };
        match decide_admission(request, &context) {
            Ok((entry, _)) => assert_eq!((kind, entry.machine), ("", ID)),
            Err(refusal) => {
                assert_eq!(
                    (refusal.kind, refusal.is_final),
                    (kind, is_final),
                    "{}",
                    refusal.reason
                );
                assert!(
                    !refusal.needs_approval && refusal.reason.len() > 60,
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
fn only_an_otherwise_valid_request_is_stored_for_approval() {
    let (mut site, ledger) = site_and_ledger();
    site.enrol.mode = "approve".into();
    let members = members("DLLL-CIAS", 1, 0);
    let admissions = EnrolmentState::default();
    let context = AdmissionContext {
        site: &site,
        stack: of_platform(Platform::Pve3),
        pve_version: Some("3.2-4"),
        members: Some(&members),
        ledger: &ledger,
        enrolment: &admissions,
        requested_at: 0,
    };
    let refusal = decide_admission(&valid_request(&site), &context).unwrap_err();
    assert!(refusal.needs_approval && !refusal.is_final);
    assert!(
        refusal
            .reason
            .contains("`cias enrol approve pve-rack-a-1-1` on the Master"),
        "{}",
        refusal.reason
    );
    let other = JoinRequest {
        pve_version: "3.1".into(),
        ..valid_request(&site)
    };
    assert!(
        !decide_admission(&other, &context)
            .unwrap_err()
            .needs_approval
    );
}

#[test]
fn a_master_of_proxmox_ve_9_admits_any_version_of_its_series_and_no_other() {
    let (site, ledger) = site_and_ledger();
    let members = members("DLLL-CIAS", 1, 0);
    let context = AdmissionContext {
        site: &site,
        stack: of_platform(Platform::Pve9),
        pve_version: Some("9.2.11"),
        members: Some(&members),
        ledger: &ledger,
        enrolment: &EnrolmentState::default(),
        requested_at: 0,
    };

    for (version, refusal) in [("9.0.3", None), ("3.2-4", Some("release"))] {
        let request = JoinRequest {
            pve_version: version.into(),
            ..valid_request(&site)
        };
        let found = decide_admission(&request, &context).err();
        assert_eq!(found.map(|refusal| refusal.kind), refusal, "{version}");
    }
}
