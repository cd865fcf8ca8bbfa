//! The periodic tasks that keep this node's network and its settings of Proxmox VE current.

use std::collections::BTreeSet;
use std::time::Duration;

use cias_cluster::site_file::pending_network;
use cias_platform::{capabilities, pmxcfs};
use cias_site::Site;
use cias_state::periodic::Task;

use crate::network::{self, ADMISSION_INTERVAL, CHECK_INTERVAL};
use crate::provision::proxmox_settings::{keep_certificate, retry_failed};

const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(30);

/// Each attempt to activate a subscription asks Proxmox's shop.
const RETRY_INTERVAL: Duration = Duration::from_mins(15);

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
        Task::new("pending-network", CHECK_INTERVAL, |node| {
            pending_network::publish(node.root, &node.identity()?.name)
        })
        .needs(pmxcfs::claims_writable),
        Task::with(
            "guest-ports",
            ADMISSION_INTERVAL,
            None,
            network::follow_guest_ports,
        ),
        Task::new("certificate", CERTIFICATE_INTERVAL, keep_certificate).needs(|root| {
            capabilities::of(root).names_vip_in_certificates && pmxcfs::claims_writable(root)
        }),
        Task::new("proxmox-settings", RETRY_INTERVAL, retry_failed).needs(pmxcfs::claims_writable),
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
