//! What the agent does at intervals in a site with a gateway.

use anyhow::Result;

use crate::cluster::{members, peers};
use crate::gateway::edit::Member;
use crate::gateway::store;
use crate::host::system::Sysroot;
use crate::site::Site;
use crate::state::journal;
use crate::state::role::Office;

/// Has `router.toml` name all nodes and storage servers, if this node is the Master.
pub fn enlist(root: &Sysroot, site: &Site) -> Result<()> {
    let role = journal::read(root)?.and_then(|state| state.role);
    let peers = peers::all(root).into_iter();
    let nodes: Vec<Member> = peers
        .map(|peer| Member {
            name: peer.name,
            address: peer.address,
        })
        .collect();
    // Without a list of the nodes, all their rows would be taken out.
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
    store::enlist(root, &nodes, &nas).map(drop)
}
