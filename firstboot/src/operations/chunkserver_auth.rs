//! `cias chunkserver-auth`: turns the authentication of chunkservers on or off in a running cluster.

use anyhow::{Context, Result};

use super::member::{Manner, Member, refused};
use super::report::Outcome;
use super::request;
use crate::cluster::disk;
use crate::cluster::peers::Peer;
use crate::services::moosefs::conf::File;
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::{auth, detect};

/// Makes the metadata server require the authentication code, or stop requiring it. The code is
/// only required once every chunkserver has it.
pub fn run(member: &Member, is_required: bool, manner: Manner) -> Result<Outcome> {
    let _lock = member.lock()?;
    match detect::dialect(member.root)? {
        Some(dialect) if dialect.can_authenticate() => {}
        Some(dialect) => {
            return Err(refused(format!(
                "found MooseFS {}, wanted 3.0 or 4: its chunkservers cannot authenticate",
                dialect.version()
            )));
        }
        None => {
            return Err(refused(
                "this node has no MooseFS: run the command on one that has",
            ));
        }
    }

    // Turning it off must work while a node is down or has an earlier release: it may be the one that is locked out.
    let mut nodes = member.members()?;
    if is_required {
        for node in &nodes {
            require_code(member, node)?;
        }
    } else {
        nodes.retain(|node| member.hears(&node.name));
    }

    let effect = if is_required {
        "the metadata server refuses chunkservers that lack the site's code"
    } else {
        "the metadata server accepts any chunkserver that reaches it"
    };
    let plan = Outcome::of([effect]);
    if !member.may_begin(manner, &plan, "yes")? {
        return Ok(plan);
    }

    auth::set_required(member.root, is_required)?;
    disk::sync(member.root)?;
    // The Master comes first. The others need the setting only when they take over.
    for node in nodes.iter().rev() {
        log::info!("{} updates its configuration", node.name);
        member.order(node, request::Converge)?;
    }
    Ok(plan)
}

fn require_code(member: &Member, node: &Peer) -> Result<()> {
    let name = &node.name;
    let is_ready = member.order(node, request::CanAuthenticate).with_context(|| {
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
pub(super) fn can_authenticate(member: &Member) -> Result<bool> {
    if detect::dialect(member.root)?.is_none() {
        return Ok(true);
    }
    let has_code =
        auth::configured_code(member.root, File::Chunkserver) == Some(auth::code(&member.site)?);
    Ok(has_code && Daemon::Chunkserver.missing(member.system)? != Some("reload"))
}
