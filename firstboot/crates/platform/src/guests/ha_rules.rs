//! The administrator's HA rules, combined as ha-manager combines them (docs/dev/facts-pve-9.md 7).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::system::Sysroot;

use super::ha::{self, RULES_FILE, guest_of};
use crate::cluster::conf;
use crate::pmxcfs;
use crate::storage::{Storage, parse_storage_cfg};

pub struct HaRule {
    pub name: String,
    guests: BTreeSet<u32>,
    /// By node. Only a node affinity has any.
    priorities: BTreeMap<String, u32>,
    is_strict: bool,
    /// ha-manager drops the rule, whatever the other rules say.
    is_void: bool,
}

impl HaRule {
    fn parse(name: String, section: &Storage) -> Self {
        let items = |name: &str| split_list(section.property(name).unwrap_or_default());
        let with_priority = |item: &str| {
            let (node, priority) = item.split_once(':').unwrap_or((item, ""));
            (node.to_owned(), priority.parse().unwrap_or(0))
        };
        Self {
            name,
            guests: items("resources").filter_map(guest_of).collect(),
            priorities: items("nodes").map(with_priority).collect(),
            is_strict: section.has_flag("strict"),
            is_void: false,
        }
    }

    /// Turns "Avoid Nodes" into an equal preference for all other nodes of the cluster.
    fn inverted(mut self, all_nodes: &[String]) -> Self {
        let avoided = self.priorities;
        self.is_void = avoided.len() >= all_nodes.len() || avoided.values().any(|it| *it != 0);
        let others = all_nodes.iter().filter(|it| !avoided.contains_key(*it));
        self.priorities = others.map(|node| (node.clone(), 0)).collect();
        self
    }

    /// How much a node affinity prefers `node`; `None` if it forbids that node.
    pub fn priority_of(&self, node: &str) -> Option<i64> {
        let listed = self.priorities.get(node).copied().map(i64::from);
        listed.or((!self.is_strict).then_some(-1))
    }
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ';', ' ']).filter(|it| !it.is_empty())
}

/// The first part of a rule whose meaning CIAS does not know.
fn unknown_part(section: &Storage) -> Option<String> {
    let is_of_nodes = section.kind == "node-affinity";
    if !is_of_nodes && section.kind != "resource-affinity" {
        return Some(format!("the type `{}`", section.kind));
    }

    let is_guest = |it: &str| it.starts_with("vm:") || it.starts_with("ct:");
    let is_node = |it: &str| {
        it.split_once(':')
            .is_none_or(|(_, rank)| rank.parse::<u32>().is_ok())
    };
    let is_known = |name: &str, value: &str| match name {
        "comment" => true,
        "resources" => split_list(value).all(|it| is_guest(it) && guest_of(it).is_some()),
        "affinity" => ["positive", "negative"].contains(&value),
        "nodes" => is_of_nodes && split_list(value).all(is_node),
        "strict" => is_of_nodes && ["", "0", "1"].contains(&value),
        _ => false,
    };
    let required = if is_of_nodes { "nodes" } else { "affinity" };
    let is_incomplete = !section.properties.contains_key(required);
    ha::unknown_property(section, is_known)
        .or(is_incomplete.then(|| format!("the lack of `{required}`")))
}

/// A rule or a resource that may decide where guests run, in a way that CIAS does not know.
struct UnknownSetting {
    /// Empty if it may apply to any guest.
    guests: BTreeSet<u32>,
    description: String,
}

/// The rules that ha-manager obeys.
#[derive(Default)]
pub struct HaRules {
    nodes: Vec<HaRule>,
    together: Vec<HaRule>,
    apart: Vec<HaRule>,
    unknown: Vec<UnknownSetting>,
}

impl HaRules {
    pub fn read(root: &Sysroot) -> Result<Self> {
        let mut rules = Self::default();
        for (id, part) in ha::unknown_resource_parts(root)? {
            rules.unknown.push(UnknownSetting {
                guests: [id].into(),
                description: format!("{part} in the HA resource of guest {id}"),
            });
        }

        // The file has the format of storage.cfg. Even `disable 0` disables a rule.
        let mut sections = parse_storage_cfg(&pmxcfs::read_or_empty(root, RULES_FILE)?);
        sections.retain(|_, section| !section.properties.contains_key("disable"));
        if sections.is_empty() {
            return Ok(rules);
        }

        let all_nodes = conf::read_shared(root)?.node_names();
        for (name, section) in sections {
            let rule = HaRule::parse(name, &section);
            if let Some(part) = unknown_part(&section) {
                rules.unknown.push(UnknownSetting {
                    description: format!("{part} in the HA rule {}", rule.name),
                    guests: rule.guests,
                });
                continue;
            }
            let is_negative = section.property("affinity") == Some("negative");
            match (section.kind.as_str(), is_negative) {
                ("node-affinity", false) => rules.nodes.push(rule),
                ("node-affinity", true) => rules.nodes.push(rule.inverted(&all_nodes)),
                (_, false) => rules.together.push(rule),
                (_, true) => rules.apart.push(rule),
            }
        }

        let dropped = rules.infeasible(all_nodes.len());
        for list in [&mut rules.nodes, &mut rules.together, &mut rules.apart] {
            list.retain(|rule| !dropped.contains(&rule.name));
        }
        Ok(rules)
    }

    fn all(&self) -> impl Iterator<Item = &HaRule> + Clone {
        self.nodes.iter().chain(&self.together).chain(&self.apart)
    }

    /// Whether a rule has, or may have, a say in where the guest `id` runs.
    pub fn governs(&self, id: u32) -> bool {
        self.all().any(|rule| rule.guests.contains(&id)) || self.unknown_about(id).is_some()
    }

    /// What keeps CIAS from knowing where the guest `id` may run. A setting of one guest reaches all
    /// that share a rule with it: it may move that guest, or make ha-manager drop the rule.
    pub fn unknown_about(&self, id: u32) -> Option<&str> {
        let applies = |it: &&UnknownSetting| {
            it.guests.is_empty() || !it.guests.is_disjoint(&linked(&self.all(), id))
        };
        Some(&self.unknown.iter().find(applies)?.description)
    }

    /// The guest `id` and all that are kept together with it, also by way of other guests.
    pub fn group_of(&self, id: u32) -> BTreeSet<u32> {
        linked(&self.together.iter(), id)
    }

    /// A guest inherits the node affinity of any member of its group.
    pub fn node_affinity_of(&self, id: u32) -> Option<&HaRule> {
        naming(&self.nodes, &self.group_of(id)).pop()
    }

    /// The guests from which the guest `id` is kept apart, each with the rule. A guest that a rule
    /// names avoids the whole groups of the others, but two guests that it does not name may meet.
    pub fn kept_apart_from(&self, id: u32) -> BTreeMap<u32, &HaRule> {
        let group = self.group_of(id);
        let mut others = BTreeMap::new();
        for rule in naming(&self.apart, &group) {
            for &other in rule.guests.difference(&group) {
                others.insert(other, rule);
                if rule.guests.contains(&id) {
                    others.extend(self.group_of(other).into_iter().map(|it| (it, rule)));
                }
            }
        }
        others
    }

    /// The names of the rules that ha-manager drops. It drops all that take part in a conflict.
    fn infeasible(&self, node_count: usize) -> BTreeSet<String> {
        let mut dropped = Vec::new();
        for rule in &self.nodes {
            if rule.is_void || naming(&self.nodes, &rule.guests).len() > 1 {
                dropped.push(rule);
            }
        }

        let has_ranks = |rule: &&HaRule| {
            let priorities = || rule.priorities.values();
            priorities().min() != priorities().max()
        };
        for rule in self.together.iter().chain(&self.apart) {
            let node_rules = naming(&self.nodes, &rule.guests);
            if node_rules.iter().any(has_ranks) {
                dropped.extend(node_rules.into_iter().chain([rule]));
            } else if rule.guests.len() < 2 {
                dropped.push(rule);
            }
        }

        for rule in &self.apart {
            let node_rules = naming(&self.nodes, &rule.guests);
            let nodes: BTreeSet<_> = node_rules
                .iter()
                .flat_map(|it| it.priorities.keys())
                .collect();
            let is_limited = |id: &&u32| node_rules.iter().any(|it| it.guests.contains(id));
            if rule.guests.iter().filter(is_limited).count() > nodes.len() {
                dropped.extend(node_rules.into_iter().chain([rule]));
            } else if rule.guests.len() > node_count {
                dropped.push(rule);
            }
        }

        for rule in &self.together {
            let group = rule.guests.first().map_or_default(|id| self.group_of(*id));
            let node_rules = naming(&self.nodes, &group);
            if node_rules.len() > 1 {
                dropped.extend(node_rules.into_iter().chain([rule]));
            }
            for apart in &self.apart {
                if apart.guests.intersection(&group).count() > 1 {
                    dropped.extend([apart, rule]);
                }
            }
        }
        dropped.into_iter().map(|rule| rule.name.clone()).collect()
    }
}

/// The guest `id` and all that share one of the `rules` with it, also by way of other guests.
fn linked<'r>(rules: &(impl Iterator<Item = &'r HaRule> + Clone), id: u32) -> BTreeSet<u32> {
    let mut group = BTreeSet::from([id]);
    let adds_to = |group: &BTreeSet<u32>, rule: &HaRule| {
        !rule.guests.is_disjoint(group) && !rule.guests.is_subset(group)
    };
    while let Some(rule) = rules.clone().find(|rule| adds_to(&group, rule)) {
        group.extend(&rule.guests);
    }
    group
}

/// Those `rules` that name any of the `guests`.
fn naming<'r>(rules: &'r [HaRule], guests: &BTreeSet<u32>) -> Vec<&'r HaRule> {
    rules
        .iter()
        .filter(|rule| !rule.guests.is_disjoint(guests))
        .collect()
}
