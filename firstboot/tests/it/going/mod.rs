//! Stand-in: plain files in place of a running cluster and of what its guard hears. Drives the refusals and dry runs of
//! `cias leave`, `remove`, `maintenance` and `watch`; the lab's scenarios do the rest.

mod commands;
mod watchers;

use std::collections::BTreeMap;
use std::time::Duration;

use cias_firstboot::cluster::{ledger_store, peers};
use cias_firstboot::election::MachineId;
use cias_firstboot::election::ledger::{Entry, State};
use cias_firstboot::host::clock;
use cias_firstboot::master::guard::keeper::Kept;
use cias_firstboot::master::guard::roster::Roster;
use cias_firstboot::master::guard::seat::Peer;
use cias_firstboot::master::guard::state::Phase;
use cias_firstboot::master::guard::view::{Certainty, Report, View};
use cias_firstboot::master::guard::voters::Voters;
use cias_firstboot::master::guard::wire::Card;
use cias_firstboot::master::guests::life::Pulse;
use cias_firstboot::site::NodeAddress;
use serde_json::json;

use crate::support::node::Node;
use crate::support::tree::Tree;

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

fn place(at: u8) -> NodeAddress {
    let name = NAMES[usize::from(at)];
    let address = if at == 0 {
        [10, 254, 0, 1]
    } else {
        [10, 254, 1, at]
    };
    NodeAddress {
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
        let entry = Entry {
            machine: id(at),
            state: State::Member,
            place: place(at),
            serial: None,
        };
        let keys = json!({"root": format!("ssh-rsa KEY{at}"), "host": []});
        node.put(
            &format!("etc/pve/nodes/{}/cias-keys.json", entry.place.name),
            keys.to_string(),
        );
        ledger_store::change(&node.root(), |ledger| ledger.enter(entry)).unwrap();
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
    let pulse = Pulse {
        has_life: true,
        is_guarded: true,
        memory: 8192,
        ..Pulse::default()
    };
    let card = |at| Card {
        name: place(at).name,
        address: Some(place(at).address),
        priority: 50,
        ..Card::default()
    };
    let peer = |&(at, fate): &(u8, Fate)| {
        let heard = if fate == Fate::Lives {
            now
        } else {
            Duration::ZERO
        };
        let card = Card {
            is_leaving: fate == Fate::ShutDown,
            ..card(at)
        };
        (
            id(at),
            Peer {
                card,
                heard,
                pulse: Some((heard, pulse.clone())),
            },
        )
    };
    let peers: BTreeMap<_, _> = all.iter().map(peer).collect();
    let voters = Voters::new(peers.keys().copied().chain([id(0)]), id(0));
    let view = View {
        at: now,
        me: id(0),
        card: Card {
            phase: Phase::Master,
            ..card(0)
        },
        is_master: true,
        serves: None,
        against: None,
        rests: false,
        witness: None,
        roster: Some(Roster {
            cluster: 1,
            version: (1, 1),
            founder: id(0),
            voters,
            is_forced: false,
        }),
        peers,
        leads: None,
        guests: Kept {
            pulse,
            ..Kept::default()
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
                    Certainty::Unsure
                } else {
                    Certainty::Guarded
                },
            )
        });
    let report = Report {
        gone: gone.collect(),
        ..Report::default()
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
