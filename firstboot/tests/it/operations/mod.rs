//! Refusals and dry runs of `cias leave`, `remove`, `maintenance` and `watch`. The lab's scenarios
//! test the rest.
//!
//! Stand-in: plain files replace the running cluster and the election daemon's view.

mod alerts;
mod ceph;
mod ceph_site;
mod commands;
mod exclusion;
mod ha_rules;
mod hooks;
mod new_mounts;
mod outcomes;
mod pve9;
mod qdevice;
mod removal;
mod restores;
mod site_apply;
mod stop_guests;
mod survival;
mod update;
mod user_storage;
mod watchers;

use std::collections::BTreeMap;
use std::time::Duration;

use cias_cluster::voting::view::{ElectorView, FailoverReport, FencingCertainty};
use cias_cluster::{ledger_store, peers};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_election::master::guest_lease::Heartbeat;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::self_fencing::FencingState;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::PeerStatus;
use cias_host::clock;
use cias_host::testing::Tree;
use cias_site::NodeIdentity;
use serde_json::json;

use crate::support::node::Node;

/// The state of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerState {
    Alive,
    Died,
    /// The node died, and had no watchdog.
    DiedUnfenced,
    ShutDown,
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn id(index: u8) -> MachineId {
    MachineId([index; 16])
}

fn identity(index: u8) -> NodeIdentity {
    let name = NAMES[usize::from(index)];
    let address = if index == 0 {
        [10, 254, 0, 1]
    } else {
        [10, 254, 1, index]
    };
    NodeIdentity {
        address: address.into(),
        name: name.to_owned(),
        fqdn: format!("{name}.example.com"),
    }
}

/// The Master `a` of a cluster with these other nodes, `more` in its site file, and no `MooseFS`.
fn master(others: &[PeerState], more: &str) -> Node {
    let node = Node::with(Tree::from_text(
        "/etc/hostname = a\n/var/lib/cias/votes = \n",
    ));
    // By default the node watcher removes nobody.
    if more.contains("[watch]") {
        node.site(more);
    } else {
        node.site(&format!("{more}\n[watch]\nminutes = 30\n"));
    }
    let journal = json!({"schema": 1, "place": identity(0), "role": "founder", "stages": []});
    node.put("var/lib/cias/journal.json", journal.to_string());
    node.put(
        "etc/pve/storage.cfg",
        "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n",
    );
    set_peers(&node, others);

    for index in (0..).take(others.len() + 1) {
        let entry = LedgerEntry {
            machine: id(index),
            state: LedgerState::Member,
            identity: identity(index),
            serial: None,
        };
        let keys = json!({"root": format!("ssh-rsa KEY{index}"), "host": []});
        node.put(
            &format!("etc/pve/nodes/{}/cias-keys.json", entry.identity.name),
            keys.to_string(),
        );
        ledger_store::update(&node.root(), |ledger| ledger.insert(entry)).unwrap();
    }
    assert!(peers::refresh(&node.root(), "a").unwrap());

    node.stub("sendmail", Some("/bin/cat >> $ROOT/mails"));
    for program in ["qm", "pvectl", "poweroff"] {
        node.stub(program, Some("true"));
    }
    node
}

/// Writes what the election daemon, the failover manager and Proxmox VE report about the other
/// nodes. Each node has 8 GiB of memory.
fn set_peers(node: &Node, others: &[PeerState]) {
    let all: Vec<(u8, PeerState)> = (1..).zip(others.iter().copied()).collect();
    let online = |(index, state): &(u8, PeerState)| {
        (
            NAMES[usize::from(*index)],
            u8::from(*state == PeerState::Alive),
        )
    };
    node.set_cluster(1, &all.iter().map(online).collect::<Vec<_>>());

    // A timestamp in the future keeps the view fresh for the whole test.
    let now = clock::monotonic() + Duration::from_hours(1);
    let heartbeat = Heartbeat {
        has_lease: true,
        is_fenced: true,
        memory_mib: 8192,
        ..Heartbeat::default()
    };
    let status_of = |index| PeerStatus {
        name: identity(index).name,
        address: Some(identity(index).address),
        priority: 50,
        ..PeerStatus::default()
    };
    let peer = |&(index, state): &(u8, PeerState)| {
        let heard = if state == PeerState::Alive {
            now
        } else {
            Duration::ZERO
        };
        let status = PeerStatus {
            is_leaving: state == PeerState::ShutDown,
            ..status_of(index)
        };
        (
            id(index),
            ElectionPeer {
                status,
                last_heard: heard,
                heartbeat: Some((heard, heartbeat.clone())),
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
            ..status_of(0)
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
            sole_copy: None,
        }),
        peers,
        is_voter_set_confirmed: true,
        leading_since: None,
        fencing: FencingState {
            heartbeat,
            ..FencingState::default()
        },
    };
    node.put("run/cias/guard.json", serde_json::to_vec(&view).unwrap());
    let gone = all
        .iter()
        .filter(|(_, state)| *state != PeerState::Alive)
        .map(|(index, state)| {
            (
                identity(*index).name,
                if *state == PeerState::DiedUnfenced {
                    FencingCertainty::Unsure
                } else {
                    FencingCertainty::Fenced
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

/// Runs `cias`, and asserts its exit code and that its output contains each of `parts`.
fn assert_prints(node: &Node, words: &str, code: i32, parts: &[&str]) {
    let (stdout, stderr) = node.assert_exit(code, &words.split(' ').collect::<Vec<_>>());
    let printed = stdout + &stderr;
    assert!(
        parts.iter().all(|part| printed.contains(part)),
        "cias {words}: wanted {parts:?} in:\n{printed}"
    );
}

/// A snapshot of `/etc/pve`.
fn pve_snapshot(node: &Node) -> Vec<(std::path::PathBuf, String)> {
    node.snapshot()
        .into_iter()
        .filter(|(path, _)| path.starts_with("etc/pve"))
        .collect()
}
