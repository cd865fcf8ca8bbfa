//! The periodic tasks that keep this node's network current.

use std::collections::BTreeSet;

use cias_site::Site;
use cias_state::periodic::Task;

use crate::network::{self, ADMISSION_INTERVAL, CHECK_INTERVAL};

pub fn of_node() -> Vec<Task> {
    vec![
        Task::new(
            "network-settings",
            CHECK_INTERVAL,
            network::apply_due_settings,
        ),
        Task::new("node-guests", CHECK_INTERVAL, |node| {
            network::find_node_guests(node.root)
        }),
        Task::with(
            "guest-ports",
            ADMISSION_INTERVAL,
            None,
            network::follow_guest_ports,
        ),
    ]
}

/// Keeps closed storage reachable for all nodes.
pub fn of_site(site: &Site) -> Vec<Task> {
    vec![
        Task::with(
            "admitted-nodes",
            ADMISSION_INTERVAL,
            BTreeSet::new(),
            network::admit_current_nodes,
        )
        .only_if(site.moosefs.is_closed()),
    ]
}
