//! The step that creates the cluster: `pvecm create` on the founder, and the recovery after a power
//! cut during that command.

use std::time::Duration;

use anyhow::Result;
use cias_platform::cluster::{database, pvecm, stack, start_cman};

use super::membership::{self, Seen, Stand};
use super::{daemons, keys};
use crate::host::hosts;
use crate::host::outcome::Class;
use crate::host::system::System;
use crate::site::{NodeAddress, Site};
use crate::state::step::{Finding, Step};

/// How long `pvecm create` may take.
const CREATE: Duration = Duration::from_mins(3);

pub struct Found {
    name: String,
    place: NodeAddress,
}

impl Found {
    pub fn new(site: &Site, identity: &NodeAddress) -> Self {
        Self {
            name: site.site.cluster_name.clone(),
            place: identity.clone(),
        }
    }

    /// Creates the cluster. The output of `pvecm` is reported only if the cluster does not appear.
    fn create(&self, system: &System) -> Result<()> {
        hosts::require(&system.root, &self.place.name, self.place.address)?;
        keys::keep(&system.root)?;

        database::set_aside_stale_key(&system.root)?;

        let failure = pvecm::attempt(system.runner, &pvecm::create(&self.name).limit(CREATE))?;
        self.confirm(system, &failure)
    }

    /// Completes a `pvecm create` that was interrupted.
    fn go_on(&self, system: &System) -> Result<()> {
        keys::keep(&system.root)?;
        // A file system that was mounted before there was a cluster does not know of it.
        stack::restart_pmxcfs(system)?;
        let failure = start_cman(system)?;
        self.confirm(system, &failure)
    }

    fn confirm(&self, system: &System, failure: &str) -> Result<()> {
        if daemons::await_members(system, &self.name, &[], daemons::SEEN)? {
            return Ok(());
        }
        let output = if failure.is_empty() {
            "no error"
        } else {
            failure
        };
        Err(Class::TryLater.error(format!(
            "the cluster {} was made, but /etc/pve/.members does not show it with quorum after {} s (its start said: {output}): `cman_tool status` and \
             /var/log/cluster/corosync.log tell more",
            self.name,
            daemons::SEEN.as_secs()
        )))
    }
}

impl Step for Found {
    fn name(&self) -> &'static str {
        "found the cluster"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let state = membership::stand(&Seen::look(&system.root), &self.name);
        match state {
            Stand::Done => Ok(Finding::done()),
            Stand::Foreign(_) | Stand::Left(_) => Err(daemons::refuse(&state, &self.name)),
            _ => Ok(Finding::todo(format!(
                "found the cluster {} with this node",
                self.name
            ))),
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        match daemons::stand(system, &self.name)? {
            Stand::Alone => self.create(system)?,
            Stand::Half => self.go_on(system)?,
            Stand::Lost => daemons::await_quorum(system, &self.name)?,
            _ => {}
        }
        daemons::conclude(system, &self.name)?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Node;
    use super::*;
    use crate::host::testing::assert_fails;
    use crate::tree::cluster::NAME;

    fn step(node: &Node) -> Box<dyn Step> {
        Box::new(Found::new(&node.site, &node.place))
    }

    #[test]
    fn a_cluster_is_founded_once_wherever_the_power_goes() {
        Node::survives_cuts(step, Node::commands);
        let node = Node::new();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        node.is_member("founded");
        let again = node.commands();
        node.run(step(&node).as_ref(), &again).unwrap();
        assert_eq!(again.lines(), [""; 0]);
    }

    #[test]
    fn a_founder_without_quorum_waits_and_keeps_its_cluster() {
        let node = Node::new();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        node.world.has_others(false);
        node.world.boot();
        let commands = node.commands();
        assert_fails(
            node.run(step(&node).as_ref(), &commands),
            Class::TryLater,
            "",
        );
        assert_eq!(
            (commands.lines(), commands.rested()),
            (vec!["service cman start".into()], daemons::QUORUM)
        );
        assert!(node.root().has("/etc/cluster/cluster.conf"));
    }

    #[test]
    fn a_founder_whose_pmxcfs_is_frozen_is_not_done() {
        let node = Node::new();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        crate::cluster::liveness::testing::freeze(&node.root());
        assert_fails(
            node.run(step(&node).as_ref(), &node.commands()),
            Class::TryLater,
            "takes no writes",
        );
    }

    #[test]
    fn a_cluster_of_another_name_or_one_that_was_left_is_a_persons_to_decide() {
        let node = Node::new();
        std::fs::write(
            node.root().path("/etc/pve/cluster.conf"),
            "<cluster name=\"OTHER\">",
        )
        .unwrap();
        node.world.has_others(false);
        for change in ["", "left"] {
            let wanted = if change.is_empty() {
                "\"OTHER\""
            } else {
                "member-of"
            };
            if !change.is_empty() {
                std::fs::remove_file(node.root().path("/etc/pve/cluster.conf")).unwrap();
                crate::cluster::last_cluster::remember(&node.root(), NAME).unwrap();
            }
            let commands = node.commands();
            assert_fails(
                node.run(step(&node).as_ref(), &commands),
                Class::Refused,
                wanted,
            );
            assert_eq!(commands.lines(), [""; 0]);
        }
    }

    #[test]
    fn what_a_former_life_left_is_put_aside_and_a_name_without_its_address_refused() {
        let node = Node::new();
        std::fs::write(
            node.root().path(cias_platform::cluster::COROSYNC_KEY),
            "old",
        )
        .unwrap();
        node.run(step(&node).as_ref(), &node.commands()).unwrap();
        assert_eq!(
            node.root()
                .text("/var/lib/pve-cluster/corosync.authkey.before")
                .unwrap(),
            "old"
        );

        let node = Node::new();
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
