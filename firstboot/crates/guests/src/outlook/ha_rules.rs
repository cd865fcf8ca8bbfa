//! Where ha-manager may take a guest whose node is lost or in maintenance
//! (docs/dev/facts-pve-9.md 7). Which of those nodes it picks depends on its scheduler and on the
//! load, and is not predicted.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use cias_platform::cluster::members::Members;
pub(super) use cias_platform::guests::ha::guest_of;
use cias_platform::guests::ha_rules::HaRules;
use cias_platform::guests::ha_status::HaStatus;

use super::{Obstacle, ObstacleKind};

/// ha-manager's view of a cluster that has to do without the node `lost`.
pub(crate) struct HaPlacement<'a> {
    pub(crate) rules: &'a HaRules,
    pub(crate) status: &'a HaStatus,
    pub(crate) members: &'a Members,
    /// All nodes of the cluster.
    pub(crate) nodes: Vec<String>,
    pub(crate) lost: &'a str,
}

#[derive(Default)]
pub(crate) struct HaChoice {
    /// The nodes that the guest may get.
    pub(crate) nodes: BTreeSet<String>,
    /// Why it does not get the others, by their names.
    pub(crate) objections: BTreeMap<String, String>,
    /// Why it may get none of those nodes after all.
    pub(crate) doubt: Option<Obstacle>,
}

impl HaChoice {
    fn exclude(&mut self, node: &str, why: String) {
        if self.nodes.remove(node) {
            self.objections.insert(node.to_owned(), why);
        }
    }
}

impl HaPlacement<'_> {
    /// ha-manager tries only the nodes of the highest priority, even if other guests block them all.
    pub(crate) fn for_running(&self, id: u32) -> HaChoice {
        let mut choice = self.by_priority(id);
        if choice.doubt.is_some() {
            return choice;
        }
        let mut rivals = Vec::new();
        for (other, rule) in self.rules.kept_apart_from(id) {
            match self.status.active_node_of(other) {
                Some(node) if self.stays_on(other, node) => {
                    choice.exclude(node, kept_apart(&rule.name, other, node));
                }
                Some(_) => rivals.push((other, &rule.name)),
                None => {}
            }
        }

        // Each guest that may move too can take one node first.
        if let Some((other, rule)) = rivals.first()
            && (1..=rivals.len()).contains(&choice.nodes.len())
        {
            choice.doubt = Some(Obstacle::new(
                ObstacleKind::Placement,
                format!(
                    "the HA rule {rule} keeps it apart from guest {other}, which may take its only node"
                ),
                "allow the guests more nodes in their HA rules",
            ));
        }
        choice
    }

    /// ha-manager moves a stopped guest only on request. It then minds the stopped guests too, and
    /// takes the guest's whole group along, so all members must be given the same node.
    pub(crate) fn for_stopped(&self, id: u32) -> HaChoice {
        let mut choice = self.by_priority(id);
        for (other, rule) in self.rules.kept_apart_from(id) {
            if let Some(node) = self.status.node_of(other) {
                choice.exclude(node, kept_apart(&rule.name, other, node));
            }
        }

        let group = self.rules.group_of(id);
        if group.len() > 1 {
            let hosts = group.iter().filter_map(|it| self.status.node_of(*it));
            let mut candidates = hosts.chain(choice.nodes.iter().map(String::as_str));
            let home = candidates
                .find(|it| *it != self.lost)
                .unwrap_or_default()
                .to_owned();
            for node in self.nodes.iter().filter(|it| **it != home) {
                choice.exclude(
                    node,
                    format!("an HA rule keeps its group together on {home}"),
                );
            }
        }
        choice
    }

    fn by_priority(&self, id: u32) -> HaChoice {
        let mut choice = HaChoice::default();
        choice
            .nodes
            .extend(self.nodes.iter().filter(|it| *it != self.lost).cloned());
        for node in &self.nodes {
            if self.status.is_maintenance_requested(node) {
                choice.exclude(node, format!("ha-manager has {node} in maintenance"));
            } else if self.rules.governs(id) && !self.members.is_online(node) {
                choice.exclude(node, format!("{node} is offline in Proxmox VE"));
            }
        }

        if let Some(unknown) = self.rules.unknown_about(id) {
            choice.doubt = Some(Obstacle::new(
                ObstacleKind::Placement,
                format!("CIAS does not know {unknown}"),
                "remove that, or look for a newer release of CIAS",
            ));
        } else if let Some(rule) = self.rules.node_affinity_of(id) {
            let highest = choice
                .nodes
                .iter()
                .filter_map(|it| rule.priority_of(it))
                .max();
            for node in &self.nodes {
                if highest.is_none() || rule.priority_of(node) != highest {
                    choice.exclude(
                        node,
                        format!("the HA rule {} keeps it off {node}", rule.name),
                    );
                }
            }
        }
        choice
    }

    /// Whether no rule gives ha-manager a reason to move the guest `id` away from `node`.
    fn stays_on(&self, id: u32, node: &str) -> bool {
        let host_of = |other| self.status.active_node_of(other);
        let mut hosts_of_group = self.rules.group_of(id).into_iter().filter_map(host_of);
        let mut hosts_to_avoid = self
            .rules
            .kept_apart_from(id)
            .into_keys()
            .filter_map(host_of);
        self.by_priority(id).nodes.contains(node)
            && hosts_of_group.all(|it| it == node)
            && hosts_to_avoid.all(|it| it != node)
            && !self.status.moves_at(node).contains_key(&id)
    }
}

fn kept_apart(rule: &str, other: u32, node: &str) -> String {
    format!("the HA rule {rule} keeps it apart from guest {other} on {node}")
}
