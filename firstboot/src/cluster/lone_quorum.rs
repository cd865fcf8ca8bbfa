//! Restores the quorum of a Master that is the only node of its cluster.
//!
//! A removed node that boots once more with its old files votes again, and makes the Master expect
//! as many votes as it does. When it is gone, the Master has no quorum, and nobody can join
//! (docs/facts.md 16). `pvecm expected 1` helps, but is safe only if no other node can have a vote.
//! So all sources that list members must agree.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_host::system::System;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{conf, liveness, pvecm};
use cias_site::NodeIdentity;

use super::ledger_store;

const RETRY_INTERVAL: Duration = Duration::from_secs(30);

const PVECM_TIMEOUT: Duration = Duration::from_mins(1);

/// How long quorum may take to return after `pvecm expected 1`.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes one vote enough for quorum, until cman restarts or another node joins.
pub(crate) fn expect_one_vote(runner: &dyn Runner) -> Result<()> {
    runner.run(&pvecm::expect_one_vote().timeout(PVECM_TIMEOUT))?;
    Ok(())
}

/// Remembers when `pvecm expected` was last tried since the quorum was lost.
#[derive(Debug, Default)]
pub(crate) struct LoneQuorumRestorer(Mutex<Option<Instant>>);

impl LoneQuorumRestorer {
    /// Restores the quorum of the founder `me`, which has this `identity`, if it is the only
    /// member.
    pub(crate) fn restore_if_alone(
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
            conf::configured_nodes(root),
            conf::nodes_in_local_copy(root),
        ];
        if !is_only_member(members, &configured, ledger.entry_of(me), identity) {
            return Ok(());
        }
        if last_try.is_some_and(|last_try| last_try.elapsed() < RETRY_INTERVAL) {
            return Ok(());
        }

        let level = if last_try.is_none() {
            log::Level::Info
        } else {
            log::Level::Debug
        };
        *last_try = Some(Instant::now());
        log::log!(
            level,
            "this Master is the only node of its cluster and has no quorum, as after a removed node that booted once more: one vote is enough again"
        );
        expect_one_vote(system.runner)?;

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

/// Is the founder with this `identity` the only member, according to both copies of `cluster.conf`,
/// to who is online, and to its entry in the ledger?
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
    }

    const ALONE: Case = Case {
        quorate: 0,
        shared: "m",
        copied: "m",
        other: 0,
        state: LedgerState::Member,
        machine: ME,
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
            (cias_platform::pmxcfs::CLUSTER_CONF, case.shared),
            (cias_platform::cluster::conf::LOCAL_COPY, case.copied),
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
