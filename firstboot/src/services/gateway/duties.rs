//! The agent's periodic work in a site with a gateway VM.

use anyhow::Result;

use crate::cluster::{members, peers};
use crate::gateway::edit::Member;
use crate::gateway::store;
use crate::host::system::Sysroot;
use crate::site::Site;
use crate::state::journal;
use crate::state::role::Office;

/// Updates the nodes and NAS servers that `router.toml` lists, if this node is the Master.
pub fn enlist(root: &Sysroot, site: &Site) -> Result<()> {
    let role = journal::read(root)?.and_then(|state| state.role);
    let peers = peers::all(root).into_iter();
    let nodes: Vec<Member> = peers
        .map(|peer| Member {
            name: peer.name,
            address: peer.address,
        })
        .collect();
    // An empty list means that the nodes are unknown. Using it would remove all their entries.
    if nodes.is_empty() || !Office::of(root, role).is_master() || !members::is_writable(root) {
        return Ok(());
    }

    let nas: Vec<Member> = site
        .nas
        .iter()
        .map(|nas| Member {
            name: nas.name.clone(),
            address: nas.address,
        })
        .collect();
    store::enlist(root, &nodes, &nas)?;
    Ok(())
}
