//! Restores the quorum of a Master that is the only node of its cluster.
//!
//! A removed node that boots once more with its old files votes again, and makes the Master expect
//! as many votes as it does. When it is gone, the Master has no quorum, and nobody can join
//! (docs/dev/facts.md 16). `pvecm expected 1` helps, but is safe only if no other node can have a
//! vote. So all sources that list members must agree.
//!
//! A power cut on such a Master during the first join has the same effect: the configuration lists
//! a second node that never arrived.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, liveness, votes};
use cias_site::NodeIdentity;

use crate::enrol::JOIN_LOCK_FILE;
use crate::ledger_store;

const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How long quorum may take to return after `pvecm expected 1`.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// Remembers when `pvecm expected` was last tried since the quorum was lost.
#[derive(Debug, Default)]
pub struct LoneQuorumRestorer(Mutex<Option<Instant>>);

impl LoneQuorumRestorer {
    /// Restores the quorum of the founder `me`, which has this `identity`, if it is the only
    /// member.
    pub fn restore_if_alone(
        &self,
        system: &System,
        cluster: &str,
        members: &Members,
        me: MachineId,
        identity: &NodeIdentity,
    ) -> Result<()> {
        let root = &system.root;
        let mut last_try = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Before the ledger is read: most of the time there is nothing to regain.
        if !members.lacks_quorum_in(cluster) {
            *last_try = None;
            return Ok(());
        }

        let ledger = ledger_store::read(root)?;
        let configured = [
            conf::read_shared(root)?.node_names(),
            conf::read_local(root).node_names(),
        ]
        .map(|nodes| without_first_newcomer(nodes, &ledger));
        if !is_only_member(members, &configured, ledger.entry_of(me), identity) {
            return Ok(());
        }
        if last_try.is_some_and(|last_try| last_try.elapsed() < RETRY_INTERVAL) {
            return Ok(());
        }

        // A session that is under way rolls its join back itself.
        let Ok(_join_lock) = files::try_lock(&root.path(JOIN_LOCK_FILE), String::new) else {
            return Ok(());
        };

        let level = if last_try.is_none() {
            log::Level::Info
        } else {
            log::Level::Debug
        };
        *last_try = Some(Instant::now());
        log::log!(
            level,
            "this Master is the only node of its cluster and has no quorum, as after a removed node that booted once more or a join that was cut off: one vote is enough again"
        );
        votes::accept_present(system)?;

        let has_quorum = liveness::wait_until(system.runner, QUORUM_TIMEOUT, || {
            liveness::is_writable(root)
        })?;
        if has_quorum {
            return Ok(());
        }
        Err(ErrorClass::TryLater.error(format!(
            "`pvecm expected 1` did not bring the quorum back within {} s: `pvecm status` shows who votes; a removed node must be off, or installed anew",
            QUORUM_TIMEOUT.as_secs()
)))
    }
}

/// Leaves out the second of two `nodes` if its join was never confirmed. With one vote of two, that
/// node cannot have a quorum of its own.
fn without_first_newcomer(mut nodes: Vec<String>, ledger: &Ledger) -> Vec<String> {
    let is_newcomer = |name: &String| {
        let states: Vec<LedgerState> = ledger
            .entries()
            .filter(|entry| entry.identity.name == *name)
            .map(|entry| entry.state)
            .collect();
        states == [LedgerState::Offered]
    };
    if nodes.len() == 2 {
        nodes.retain(|name| !is_newcomer(name));
    }
    nodes
}

/// Is the founder with this `identity` the only member, according to both copies of the
/// configuration, to who is online, and to its entry in the ledger?
fn is_only_member(
    members: &Members,
    configured: &[Vec<String>],
    entry: Option<&LedgerEntry>,
    identity: &NodeIdentity,
) -> bool {
    let is_only_node = |nodes: &Vec<String>| nodes.as_slice() == [identity.name.as_str()];
    members.own_name == identity.name
        && configured.iter().all(is_only_node)
        && members
            .nodes
            .keys()
            .all(|name| *name == identity.name || !members.is_online(name))
        && entry.is_some_and(|entry| {
            entry.state == LedgerState::Member
                && (entry.identity.address, &entry.identity.name)
                    == (identity.address, &identity.name)
        })
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::{CLUSTER_NAME, conf, join};
    use cias_platform::programs::Fake;

    use super::*;

    const ME: MachineId = MachineId([1; 16]);

    /// What is different in one case.
    struct Case {
        quorate: u8,
        /// Both copies of the list of nodes.
        shared: &'static str,
        copied: &'static str,
        other: u8,
        state: LedgerState,
        machine: MachineId,
        /// What the ledger says of the node `n`.
        other_state: Option<LedgerState>,
        is_joining: bool,
    }

    const ALONE: Case = Case {
        quorate: 0,
        shared: "m",
        copied: "m",
        other: 0,
        state: LedgerState::Member,
        machine: ME,
        other_state: None,
        is_joining: false,
    };

    fn run(case: &Case) -> (Vec<String>, Result<()>) {
        let tree = Tree::from_text("/run/cias/\n");
        join(
            tree.path(),
            "m",
            case.quorate,
            &[("m", 1), ("n", case.other)],
        );
        let root = tree.root();
        for (path, nodes) in [
            ("/etc/pve/cluster.conf", case.shared),
            ("/etc/cluster/cluster.conf", case.copied),
        ] {
            std::fs::write(root.path(path), conf(&nodes.split(' ').collect::<Vec<_>>())).unwrap();
        }
        let identity = NodeIdentity {
            address: [10, 254, 0, 1].into(),
            name: "m".into(),
            fqdn: "m".into(),
        };
        let entry = LedgerEntry {
            machine: case.machine,
            state: case.state,
            identity: identity.clone(),
            serial: None,
        };
        ledger_store::update(&root, |ledger| ledger.insert(entry)).unwrap();
        if let Some(state) = case.other_state {
            let other = NodeIdentity {
                address: [10, 254, 1, 1].into(),
                name: "n".into(),
                fqdn: "n".into(),
            };
            crate::testing::add_to_ledger(&tree, other, 9, state);
        }
        let _join_lock = case
            .is_joining
            .then(|| files::try_lock(&root.path(JOIN_LOCK_FILE), String::new).unwrap());
        let fake = Fake::default();
        let system = fake.on(root.clone());
        let members = Members::read(&root).unwrap().unwrap();
        let restorer = LoneQuorumRestorer::default();
        let done = restorer.restore_if_alone(&system, CLUSTER_NAME, &members, ME, &identity);
        // The command is not repeated at once, whatever the result was.
        restorer
            .restore_if_alone(&system, CLUSTER_NAME, &members, ME, &identity)
            .unwrap();
        (fake.lines(), done)
    }

    #[test]
    fn a_first_join_that_was_cut_off_does_not_cost_the_quorum_for_good() {
        for (nodes, other_state, is_joining, is_lowered) in [
            ("m n", LedgerState::Offered, false, true),
            ("m n", LedgerState::Offered, true, false),
            ("m n", LedgerState::Member, false, false),
            ("m n o", LedgerState::Offered, false, false),
        ] {
            let (lines, _) = run(&Case {
                shared: nodes,
                copied: nodes,
                other_state: Some(other_state),
                is_joining,
                ..ALONE
            });
            assert_eq!(
                lines.len(),
                usize::from(is_lowered),
                "{nodes} {other_state:?} {is_joining}"
            );
        }
    }

    #[test]
    fn one_vote_is_enough_only_for_a_founder_that_all_lists_show_alone() {
        assert_eq!(run(&ALONE).0, ["pvecm expected 1"]);
        for (why, case) in [
            (
                "it has quorum",
                Case {
                    quorate: 1,
                    ..ALONE
                },
            ),
            (
                "another node is a member",
                Case {
                    shared: "m n",
                    copied: "m n",
                    ..ALONE
                },
            ),
            (
                "this node has not heard of another one yet",
                Case {
                    shared: "m n",
                    ..ALONE
                },
            ),
            (
                "the cluster's list is older than this node's",
                Case {
                    copied: "m n",
                    ..ALONE
                },
            ),
            (
                "another node stands in its place",
                Case {
                    shared: "n",
                    copied: "n",
                    ..ALONE
                },
            ),
            ("another node is there", Case { other: 1, ..ALONE }),
            (
                "its identity was retired",
                Case {
                    state: LedgerState::Retired,
                    ..ALONE
                },
            ),
            (
                "the identity is another server's",
                Case {
                    machine: MachineId([2; 16]),
                    ..ALONE
                },
            ),
        ] {
            let (lines, done) = run(&case);
            assert_eq!(lines, [""; 0], "{why}");
            done.unwrap();
        }
    }
}
