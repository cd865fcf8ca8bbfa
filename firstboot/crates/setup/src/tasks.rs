//! The periodic tasks that keep this node's network current.

use std::collections::BTreeSet;

use cias_site::Site;
use cias_state::periodic::Task;

use crate::network;

pub fn of_node() -> Vec<Task> {
    vec![
        Task::new("network-settings", network::CHECK_INTERVAL, |node| {
            network::apply_due_settings(node.root)
        }),
        Task::new("node-guests", network::CHECK_INTERVAL, |node| {
            network::find_node_guests(node.root)
        }),
        Task::with(
            "guest-ports",
            network::ADMISSION_INTERVAL,
            None,
            |facts, node| network::follow_guest_ports(node.root, facts),
        ),
    ]
}

/// Keeps closed storage reachable for all nodes.
pub fn of_site(site: &Site) -> Vec<Task> {
    vec![
        Task::with(
            "admitted-nodes",
            network::ADMISSION_INTERVAL,
            BTreeSet::new(),
            |known, node| network::admit_current_nodes(node.root, known),
        )
        .only_if(site.moosefs.is_closed()),
    ]
}
