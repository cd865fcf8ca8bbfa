//! How the manager's stand-in chooses a node by `ha/rules.cfg`. It obeys rules that contradict each
//! other, which the real manager drops. It does not join two rules that keep guests together, and a
//! requested migration takes no other guest along.

use super::status::{ManagerStatus, NodeState, Service, ServiceState};
use crate::host::Host;
use crate::pve9::nodes;
use crate::pve9::sections::{self, Section};
use crate::pvesm::schema::split_list;

pub struct Rules(Vec<Section>);

fn members(rule: &Section) -> Vec<String> {
    split_list(rule.value("resources"))
}

fn affinity_of(rule: &Section) -> &str {
    match rule.value("affinity") {
        "" => "positive",
        affinity => affinity,
    }
}

/// Makes "Avoid Nodes" a positive rule for all other nodes. It stays negative, and so without
/// effect, if it names all nodes or a priority.
fn invert(rule: &mut Section, mut others: Vec<String>) {
    let avoided = split_list(rule.value("nodes"));
    if avoided.len() >= others.len() || rule.value("nodes").contains(':') {
        return;
    }
    others.retain(|node| !avoided.contains(node));
    rule.values.insert("nodes".to_owned(), others.join(","));
    rule.values.remove("affinity");
}

impl Rules {
    pub fn read(host: &Host) -> Self {
        let mut rules = sections::read(host, "/etc/pve/ha/rules.cfg");
        rules.retain(|rule| !rule.values.contains_key("disable"));
        for rule in &mut rules {
            if rule.kind == "node-affinity" && affinity_of(rule) == "negative" {
                invert(
                    rule,
                    nodes::all(host).into_iter().map(|it| it.name).collect(),
                );
            }
        }
        Self(rules)
    }

    /// The rules of this `kind` and `affinity` that name one of the `ids`.
    fn naming(&self, kind: &str, affinity: &str, ids: &[String]) -> Vec<&Section> {
        let mut rules = Vec::from_iter(&self.0);
        rules.retain(|rule| rule.kind == kind && affinity_of(rule) == affinity);
        rules.retain(|rule| members(rule).iter().any(|id| ids.contains(id)));
        rules
    }

    /// The resource `id` and those that are kept with it.
    fn group(&self, id: &str) -> Vec<String> {
        let alone = vec![id.to_owned()];
        self.naming("resource-affinity", "positive", &alone)
            .pop()
            .map_or(alone, members)
    }

    pub fn kept_apart_from(&self, id: &str) -> Vec<String> {
        let group = self.group(id);
        let named = self
            .naming("resource-affinity", "negative", &group)
            .into_iter()
            .flat_map(members);
        let others = named.filter(|other| !group.contains(other));
        others.flat_map(|other| self.group(&other)).collect()
    }

    /// `None` if a strict rule forbids the node.
    fn priority(&self, id: &str, node: &str) -> Option<i32> {
        let Some(rule) = self
            .naming("node-affinity", "positive", &self.group(id))
            .pop()
        else {
            return Some(0);
        };
        let listed = split_list(rule.value("nodes"))
            .into_iter()
            .find_map(|item| {
                let (name, priority) = item.split_once(':').unwrap_or((&item, "0"));
                priority.parse().ok().filter(|_| name == node)
            });
        listed.or((!rule.is_set("strict")).then_some(-1))
    }

    /// Where the resource `id` belongs. With `failback` it leaves a node of a lower priority.
    pub fn choose_node(
        &self,
        status: &ManagerStatus,
        id: &str,
        service: &Service,
        failback: bool,
    ) -> Option<String> {
        let hosts = |ids: Vec<String>| -> Vec<&String> {
            let others = ids.iter().filter(|other| *other != id);
            others
                .filter_map(|other| status.service_status.get(other))
                .filter(|other| other.state != ServiceState::Stopped)
                .map(|other| other.target.as_ref().unwrap_or(&other.node))
                .collect()
        };
        let (wanted, avoided) = (hosts(self.group(id)), hosts(self.kept_apart_from(id)));
        let mut nodes: Vec<&String> = status.node_status.keys().collect();
        nodes.retain(|node| {
            status.node_status[*node] == NodeState::Online && self.priority(id, node).is_some()
        });

        let current = &service.node;
        if !failback && nodes.contains(&current) && !avoided.contains(&current) {
            return Some(current.clone());
        }

        let highest = nodes
            .iter()
            .filter_map(|node| self.priority(id, node))
            .max();
        nodes.retain(|node| self.priority(id, node) == highest && !avoided.contains(node));
        let best = nodes.into_iter().min_by_key(|node| {
            (
                std::cmp::Reverse(wanted.iter().filter(|it| *it == node).count()),
                service.maintenance_node.as_ref() != Some(*node),
                *node != current || service.state == ServiceState::Recovery,
                status.active_count(node),
            )
        });
        best.cloned()
    }
}
