//! The periodic tasks that keep the firewall's rules, the routes and the cluster's networks as the site wants them.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::networks::{migration, moosefs_routes};
use cias_host::system::Sysroot;
use cias_platform::capabilities;
use cias_platform::cluster::liveness;
use cias_site::Site;
use cias_state::periodic::{Task, TaskNode};
use cias_storage::moosefs::CHUNKSERVER_PORT;

use crate::keepalived::hidden_vip;
use crate::{firewall_rules, transitions};

/// How often the Master checks whether the site needs other rules in Proxmox's firewall.
const FIREWALL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often Proxmox VE's migration network is compared with the site's, and with the VIP.
const MIGRATION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const WAN_ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

pub fn of_node(root: &Sysroot) -> Vec<Task> {
    vec![
        Task::new("firewall", FIREWALL_CHECK_INTERVAL, |node| {
            firewall_rules::update(node.root)
        })
        .only_if(capabilities::of(root).has_firewall),
        Task::new("wan-routes", WAN_ROUTE_CHECK_INTERVAL, |node| {
            transitions::repair_routes(node.system, &node.site()?)
        }),
    ]
}

/// Puts migrations and the data of `MooseFS` into their networks, or back into the LAN.
pub fn of_site(root: &Sysroot, site: &Site) -> Vec<Task> {
    if !cias_platform::network::of(root).separates_cluster_traffic {
        return Vec::new();
    }
    vec![
        Task::with(
            "migration-network",
            MIGRATION_CHECK_INTERVAL,
            site.clone(),
            |site, node| update_migration_network(node, site),
        )
        .needs(liveness::is_writable),
        Task::with(
            "moosefs-routes",
            moosefs_routes::ROUTE_CHECK_INTERVAL,
            site.clone(),
            |site, node| {
                let address = node.identity()?.address;
                moosefs_routes::update(node.system, site, address, CHUNKSERVER_PORT)
            },
        )
        .only_if(moosefs_routes::are_in_use(root, site)),
    ]
}

fn update_migration_network(node: &TaskNode, site: &Site) -> Result<()> {
    hidden_vip::record_migration_network(node.root, site.network.vip)?;
    if node.is_master()? {
        migration::update(node.system, site)?;
    }
    Ok(())
}
