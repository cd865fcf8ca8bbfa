//! `cias chunkserver-auth`: turns the authentication of chunkservers on or off in a running
//! cluster.

use anyhow::{Context, Result};
use cias_cluster::peers::ClusterPeer;
use cias_platform::cluster::durability;
use cias_storage::moosefs::config_file::ConfigFile;
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::{auth, detect};

use crate::common::local_node::{Confirmation, LocalNode, confirm, refused};
use crate::common::report::OperationReport;
use crate::common::request;

/// Makes the metadata server require the authentication code, or stop requiring it. The code is
/// only required once every chunkserver has it.
pub fn run(
    local_node: &LocalNode,
    is_required: bool,
    confirmation: Confirmation,
) -> Result<OperationReport> {
    let advice = "its daemons already authenticate each other";
    detect::refuse_with_ceph(local_node.root, advice)?;
    let _lock = local_node.lock_operations()?;
    let Some(dialect) = detect::installed_dialect(local_node.root)? else {
        return Err(refused(
            "this node has no MooseFS: run the command on one that has",
        ));
    };
    if !dialect.can_authenticate {
        return Err(refused(format!(
            "found MooseFS {}, wanted 3.0 or 4: its chunkservers cannot authenticate",
            dialect.version
        )));
    }

    // Turning it off must work while a node is down or has another version: it may be the one
    // that is locked out.
    let mut nodes = local_node.refresh_peers()?;
    if is_required {
        for node in &nodes {
            require_code(local_node, node)?;
        }
    } else {
        nodes.retain(|node| local_node.is_reachable(&node.name));
    }

    let effect = if is_required {
        "the metadata server refuses chunkservers that lack the site's code"
    } else {
        "the metadata server accepts any chunkserver that reaches it"
    };
    let plan = OperationReport::from_steps([effect]);
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(plan);
    }

    local_node.record_begin()?;
    auth::set_required(local_node.root, is_required)?;
    durability::sync_pmxcfs(local_node.root)?;
    // The Master comes first. The others need the setting only when they take over.
    for node in nodes.iter().rev() {
        log::info!("{} updates its configuration", node.name);
        local_node.request(node, request::Converge)?;
    }
    Ok(plan)
}

fn require_code(local_node: &LocalNode, node: &ClusterPeer) -> Result<()> {
    let name = &node.name;
    let is_ready = local_node.request(node, request::CanAuthenticate).with_context(|| {
        format!("asking {name} whether it can authenticate (every node must be up and have this release)")
    })?;
    if is_ready {
        return Ok(());
    }
    Err(refused(format!(
        "the chunkserver of {name} does not have the code yet: run `cias run` there"
    )))
}

/// Would this node's chunkserver be accepted by a metadata server that asks for the code?
pub(crate) fn can_authenticate(local_node: &LocalNode) -> Result<bool> {
    if detect::installed_dialect(local_node.root)?.is_none() {
        return Ok(true);
    }
    let has_code = auth::configured_code(local_node.root, ConfigFile::Chunkserver)
        == Some(auth::site_auth_code(&local_node.site)?);
    Ok(has_code && MfsDaemon::Chunkserver.pending_action(local_node.system)? != Some("reload"))
}
