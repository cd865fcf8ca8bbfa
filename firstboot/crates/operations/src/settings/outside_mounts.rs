//! The mounts of machines that are not nodes, which closed storage would no longer serve.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_cluster::peers;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_site::Site;
use cias_storage::moosefs::chunks::MetadataClient;
use cias_storage::moosefs::detect;

/// Refuses to close the storage for `site` under the mount of a machine that would lose it.
pub(super) fn require_no_outside_mount(root: &Sysroot, site: &Site) -> Result<()> {
    if detect::installed_dialect(root)?.is_none() {
        return Ok(());
    }
    let sessions = MetadataClient::at_vip(root, site)?.sessions();
    let Some(sessions) = sessions.context("asking which machines have mounted the storage")? else {
        log::warn!("this MooseFS is too old to be asked for its mounts: see its web view");
        return Ok(());
    };

    let mut nodes: Vec<Ipv4Addr> = peers::all(root)?.iter().map(|peer| peer.address).collect();
    nodes.extend([site.network.vip, Ipv4Addr::LOCALHOST]);
    let is_client = |address| site.moosefs.clients.iter().any(|it| it.contains(address));
    let outsiders: BTreeSet<String> = sessions
        .iter()
        .filter(|it| it.is_connected && !nodes.contains(&it.address) && !is_client(it.address))
        .map(|it| it.address.to_string())
        .collect();
    if outsiders.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "closing the storage would cut off the mount of {}: unmount it, name the machine in \
         moosefs.clients, or keep the storage open with moosefs.closed = false",
        Vec::from_iter(outsiders).join(", ")
    )))
}
