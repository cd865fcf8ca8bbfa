//! Stand-in: plain files in place of a running cluster and of what its guard hears. Drives the refusals and dry runs of
//! `cias leave`, `remove`, `maintenance` and `watch`; the lab's scenarios do the rest.

mod commands;
mod watchers;

use std::collections::BTreeMap;
use std::time::Duration;

use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_election::master::guest_lease::Heartbeat;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::PeerStatus;
use cias_firstboot::cluster::{ledger_store, peers};
use cias_firstboot::master::elector::fencing::FencingState;
use cias_firstboot::master::elector::view::{ElectorView, FailoverReport, FencingCertainty};
use cias_host::clock;
use cias_host::testing::Tree;
use cias_site::NodeIdentity;
use serde_json::json;

use crate::support::node::Node;

/// What has become of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Lives,
    Died,
    /// It died, and had no watchdog.
    Unguarded,
    ShutDown,
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn id(at: u8) -> MachineId {
    MachineId([at; 16])
}

fn place(at: u8) -> NodeIdentity {
    let name = NAMES[usize::from(at)];
    let address = if at == 0 {
        [10, 254, 0, 1]
    } else {
        [10, 254, 1, at]
    };
    NodeIdentity {
        address: address.into(),
        name: name.to_owned(),
        fqdn: format!("{name}.example.com"),
    }
}

/// The Master `a` of a cluster with these other nodes, and `more` in its site file. It has no `MooseFS`.
fn master(others: &[Fate], more: &str) -> Node {
    let node = Node::with(Tree::from_text(
        "/etc/hostname = a\n/var/lib/cias/votes = \n",
    ));
    node.site(more);
    let journal = json!({"schema": 1, "place": place(0), "role": "founder", "stages": []});
    node.put("var/lib/cias/journal.json", journal.to_string());
    node.put(
        "etc/pve/storage.cfg",
        "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n",
    );
    hears(&node, others);
    for at in (0..).take(others.len() + 1) {
        let entry = LedgerEntry {
            machine: id(at),
            state: LedgerState::Member,
            identity: place(at),
            serial: None,
        };
        let keys = json!({"root": format!("ssh-rsa KEY{at}"), "host": []});
        node.put(
            &format!("etc/pve/nodes/{}/cias-keys.json", entry.identity.name),
            keys.to_string(),
        );
        ledger_store::update(&node.root(), |ledger| ledger.insert(entry)).unwrap();
    }
    assert!(peers::refresh(&node.root(), "a").unwrap());
    node.answers("sendmail", Some("/bin/cat >> $ROOT/mails"));
    for program in ["qm", "pvectl", "poweroff"] {
        node.answers(program, Some("true"));
    }
    node
}

/// Has guard, steward and Proxmox VE say this of the other nodes. All have 8 GiB of memory.
fn hears(node: &Node, others: &[Fate]) {
    let all: Vec<(u8, Fate)> = (1..).zip(others.iter().copied()).collect();
    let online =
        |(at, fate): &(u8, Fate)| (NAMES[usize::from(*at)], u8::from(*fate == Fate::Lives));
    node.joins(1, &all.iter().map(online).collect::<Vec<_>>());
    // A view stays fresh until its time has come.
    let now = clock::monotonic() + Duration::from_hours(1);
    let pulse = Heartbeat {
        has_lease: true,
        is_fenced: true,
        memory_mib: 8192,
        ..Heartbeat::default()
    };
    let card = |at| PeerStatus {
        name: place(at).name,
        address: Some(place(at).address),
        priority: 50,
        ..PeerStatus::default()
    };
    let peer = |&(at, fate): &(u8, Fate)| {
        let heard = if fate == Fate::Lives {
            now
        } else {
            Duration::ZERO
        };
        let card = PeerStatus {
            is_leaving: fate == Fate::ShutDown,
            ..card(at)
        };
        (
            id(at),
            ElectionPeer {
                status: card,
                last_heard: heard,
                heartbeat: Some((heard, pulse.clone())),
            },
        )
    };
    let peers: BTreeMap<_, _> = all.iter().map(peer).collect();
    let voters = VoteWeights::new(peers.keys().copied().chain([id(0)]), id(0));
    let view = ElectorView {
        written_at: now,
        me: id(0),
        status: PeerStatus {
            phase: ElectorPhase::Master,
            ..card(0)
        },
        is_master: true,
        serving_term: None,
        vip_refusal: None,
        is_keepalived_paused: false,
        witness: None,
        voter_set: Some(VoterSet {
            cluster_id: 1,
            version: (1, 1),
            founder: id(0),
            voters,
            is_forced: false,
        }),
        peers,
        leading_since: None,
        fencing: FencingState {
            heartbeat: pulse,
            ..FencingState::default()
        },
    };
    node.put("run/cias/guard.json", serde_json::to_vec(&view).unwrap());
    let gone = all
        .iter()
        .filter(|(_, fate)| *fate != Fate::Lives)
        .map(|(at, fate)| {
            (
                place(*at).name,
                if *fate == Fate::Unguarded {
                    FencingCertainty::Unsure
                } else {
                    FencingCertainty::Guarded
                },
            )
        });
    let report = FailoverReport {
        lost_nodes: gone.collect(),
        ..FailoverReport::default()
    };
    node.put(
        "run/cias/steward.json",
        serde_json::to_vec(&report).unwrap(),
    );
}

/// Runs `cias` with these words, and wants this exit code and each of `parts` in what it prints.
fn says(node: &Node, words: &str, code: i32, parts: &[&str]) {
    let (stdout, stderr) = node.wants(code, &words.split(' ').collect::<Vec<_>>());
    let said = stdout + &stderr;
    assert!(
        parts.iter().all(|part| said.contains(part)),
        "cias {words}: wanted {parts:?} in:\n{said}"
    );
}

/// All files of `/etc/pve`.
fn shared(node: &Node) -> Vec<(std::path::PathBuf, String)> {
    node.snapshot()
        .into_iter()
        .filter(|(path, _)| path.starts_with("etc/pve"))
        .collect()
}
