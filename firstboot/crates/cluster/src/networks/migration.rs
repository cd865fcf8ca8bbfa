//! Gives Proxmox VE the site's migration network, once all nodes are in it.
//!
//! A network that is added later needs a reboot of each node, and until the last one their guests
//! must still migrate over the LAN.

use anyhow::Result;
use cias_host::system::System;
use cias_platform::network::migration;
use cias_site::Site;
use cias_site::networks::{DEFAULT_MTU, Traffic};

use super::answering_nodes;
use crate::peers;

/// For the Master, while it has quorum.
pub fn update(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    let wanted = site.subnets_carrying(Traffic::Migration).next();
    let last_set = migration::last_set(root)?;
    if last_set == wanted {
        return Ok(());
    }
    if last_set.is_some() {
        migration::set(root, None)?;
    }

    let Some(subnet) = wanted else {
        return Ok(());
    };
    let nodes = peers::addresses(root)?;
    let network = site.networks.iter().find(|it| it.subnet == wanted);
    let mtu = network.map_or(DEFAULT_MTU, |it| it.mtu.min(DEFAULT_MTU));
    let answering = answering_nodes(system.runner, site, subnet, &nodes, mtu)?;
    if nodes.is_empty() || answering.len() < nodes.len() {
        return Ok(());
    }
    log::info!("all nodes answer in {subnet}, the site's network for migrations");
    migration::set(root, wanted)
}
