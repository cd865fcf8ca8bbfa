//! The step that creates the cluster: `pvecm create` on the founder, and the recovery after a power
//! cut during that command.

use std::time::Duration;

use anyhow::Result;
use cias_host::hosts;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::cluster::{self, daemon, database, pvecm, stack};
use cias_platform::node_certificate;
use cias_state::node::Node;
use cias_state::step::{Step, StepFinding};

use crate::enrol::kept_key;
use crate::join::trust;
use crate::membership::MembershipState;
use crate::membership_steps::{self, CLUSTER_VISIBLE_TIMEOUT, wait_for_members};
use crate::networks::links;
use crate::root_keys;

/// How long `pvecm create` may take.
const CREATE_TIMEOUT: Duration = Duration::from_mins(3);

pub struct CreateClusterStep {
    node: Node,
}

impl CreateClusterStep {
    pub fn new(node: &Node) -> Self {
        Self { node: node.clone() }
    }

    /// Creates the cluster. The output of `pvecm` is reported only if the cluster does not appear.
    fn create(&self, system: &System) -> Result<()> {
        let Node { site, identity, .. } = &self.node;
        hosts::require_entry(&system.root, &identity.name, identity.address)?;
        let links = links::from_site(system.runner, site, identity.address)?;
        root_keys::back_up(&system.root)?;
        trust::keep_root_key(system)?;
        kept_key::keep(&system.root, site)?;

        database::set_aside_stale_key(&system.root)?;
        node_certificate::mark_new_cluster(&system.root)?;

        let create = pvecm::create(self.node.cluster_name(), &links).timeout(CREATE_TIMEOUT);
        let failure = pvecm::attempt(system.runner, &create)?;
        self.wait_for_cluster(system, &failure)
    }

    /// Completes a `pvecm create` that was interrupted.
    fn resume_creation(&self, system: &System) -> Result<()> {
        root_keys::back_up(&system.root)?;
        trust::keep_root_key(system)?;
        cluster::of(&system.root)
            .driver
            .repair_creation(&system.root)?;
        // A file system that was mounted before there was a cluster does not know of it.
        stack::restart_pmxcfs(system)?;
        let failure = daemon::start(system)?;
        self.wait_for_cluster(system, &failure)
    }

    fn wait_for_cluster(&self, system: &System, failure: &str) -> Result<()> {
        let name = self.node.cluster_name();
        if wait_for_members(system, name, &[], CLUSTER_VISIBLE_TIMEOUT)? {
            return Ok(());
        }

        let output = if failure.is_empty() {
            "no error"
        } else {
            failure
        };
        Err(ErrorClass::TryLater.error(format!(
            "the cluster {name} was made, but /etc/pve/.members does not show it with quorum after {} s (its start said: {output}): `pvecm status` and \
             {} show more",
            CLUSTER_VISIBLE_TIMEOUT.as_secs(),
            cluster::of(&system.root).log_advice
        )))
    }
}

impl Step for CreateClusterStep {
    fn name(&self) -> &'static str {
        // Journals of earlier releases hold this name.
        "found the cluster"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let cluster = self.node.cluster_name();
        let todo = format!("create the cluster {cluster} with this node");
        membership_steps::check(&system.root, cluster, todo)
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let cluster = self.node.cluster_name();
        match membership_steps::repair_and_read_state(system, cluster)? {
            MembershipState::Standalone => self.create(system)?,
            MembershipState::HalfJoined => self.resume_creation(system)?,
            MembershipState::NoQuorum => {
                membership_steps::wait_for_quorum(system, cluster)?;
            }
            _ => {}
        }
        membership_steps::finish_membership(system, cluster)?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::assert_fails;
    use cias_host::testing::cluster::CLUSTER_NAME;
    use cias_platform::Platform;

    use super::*;
    use crate::testing::simulated::TestNode;

    fn step(node: &TestNode) -> Box<dyn Step> {
        Box::new(CreateClusterStep::new(&node.context))
    }

    #[test]
    fn a_cluster_is_created_once_wherever_the_power_fails() {
        TestNode::assert_survives_power_cuts(Platform::Pve3, step, TestNode::commands);
        let node = TestNode::new();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        node.assert_member("created");
        let again = node.commands();
        node.run(step(&node).as_ref(), &again).unwrap();
        assert_eq!(again.lines(), [""; 0]);
    }

    #[test]
    fn a_cluster_of_proxmox_ve_9_is_created_wherever_the_power_fails() {
        TestNode::assert_survives_power_cuts(Platform::Pve9, step, TestNode::pve9_commands);

        let node = TestNode::on(Platform::Pve9);
        let commands = node.pve9_commands();
        node.run(step(&node).as_ref(), &commands).unwrap();
        assert_eq!(
            commands.lines(),
            ["pvecm create DLLL-CIAS", "pvecm updatecerts"]
        );
        assert!(node.root().exists("/etc/pve/nodes/me/ssh_known_hosts"));
        assert!(!node.root().exists("/etc/ssh/ssh_known_hosts"));
    }

    #[test]
    fn a_founder_without_quorum_waits_and_keeps_its_cluster() {
        let node = TestNode::new();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        node.cluster.set_others_reachable(false);
        node.cluster.boot();
        let commands = node.commands();
        assert_fails(
            node.run(step(&node).as_ref(), &commands),
            ErrorClass::TryLater,
            "",
        );
        assert_eq!(
            (commands.lines(), commands.time_slept()),
            (
                vec!["service cman start".into()],
                membership_steps::QUORUM_TIMEOUT
            )
        );
        assert!(node.root().exists("/etc/cluster/cluster.conf"));
    }

    #[test]
    fn a_founder_whose_pmxcfs_is_frozen_is_not_done() {
        let node = TestNode::new();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        cias_platform::cluster::liveness::testing::freeze(&node.root());
        assert_fails(
            node.run(step(&node).as_ref(), &node.commands()),
            ErrorClass::TryLater,
            "takes no writes",
        );
    }

    #[test]
    fn a_foreign_or_abandoned_cluster_is_refused() {
        let node = TestNode::new();
        std::fs::write(
            node.root().path("/etc/pve/cluster.conf"),
            "<cluster name=\"OTHER\">",
        )
        .unwrap();
        node.cluster.set_others_reachable(false);
        for change in ["", "left"] {
            let wanted = if change.is_empty() {
                "\"OTHER\""
            } else {
                "member-of"
            };
            if !change.is_empty() {
                std::fs::remove_file(node.root().path("/etc/pve/cluster.conf")).unwrap();
                crate::last_cluster::record(&node.root(), CLUSTER_NAME).unwrap();
            }
            let commands = node.commands();
            assert_fails(
                node.run(step(&node).as_ref(), &commands),
                ErrorClass::Refused,
                wanted,
            );
            assert_eq!(commands.lines(), [""; 0]);
        }
    }

    #[test]
    fn an_old_authkey_is_set_aside_and_a_wrong_hosts_entry_refused() {
        let node = TestNode::new();
        std::fs::write(
            node.root().path("/var/lib/pve-cluster/corosync.authkey"),
            "old",
        )
        .unwrap();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        assert_eq!(
            node.root()
                .read_text("/var/lib/pve-cluster/corosync.authkey.before")
                .unwrap(),
            "old"
        );

        let node = TestNode::new();
        std::fs::write(
            node.root().path("/etc/hosts"),
            "127.0.1.1 me\n10.254.1.1 me\n",
        )
        .unwrap();
        let error = node
            .run(step(&node).as_ref(), &node.commands())
            .unwrap_err();
        assert!(
            error
                .to_string()
                .contains("found 127.0.1.1, wanted 10.254.1.1"),
            "{error:#}"
        );
    }
}
