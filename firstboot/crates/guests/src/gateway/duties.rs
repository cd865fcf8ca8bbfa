//! The agent's periodic work in a site with a gateway VM.

use anyhow::Result;
use cias_cluster::peers;
use cias_gateway::edit::SiteHost;
use cias_gateway::store;
use cias_host::system::Sysroot;
use cias_platform::cluster::liveness;
use cias_site::Site;
use cias_state::journal;
use cias_state::role::MasterRole;

/// Updates the nodes and NAS servers that `router.toml` lists, if this node is the Master.
pub(crate) fn sync_router_members(root: &Sysroot, site: &Site) -> Result<()> {
    let role = journal::read(root)?.and_then(|state| state.role);
    let peers = peers::all(root)?.into_iter();
    let nodes: Vec<SiteHost> = peers
        .map(|peer| SiteHost {
            name: peer.name,
            address: peer.address,
        })
        .collect();
    // An empty list means that the nodes are unknown. Using it would remove all their entries.
    if nodes.is_empty() || !MasterRole::of(root, role).is_master() || !liveness::is_writable(root) {
        return Ok(());
    }

    let nas: Vec<SiteHost> = site
        .nas
        .iter()
        .map(|nas| SiteHost {
            name: nas.name.clone(),
            address: nas.address,
        })
        .collect();
    store::sync_site_hosts(root, &nodes, &nas)?;
    Ok(())
}
