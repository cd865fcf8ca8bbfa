//! Restarts the metadata server when the VIP returns to the node that lost it.

use anyhow::Result;

use super::config_file::{File, MARK};
use super::daemon::{Daemon, master_turn};
use super::{DATA, ask, detect, metadata, web};
use crate::host::system::System;
use crate::state::journal;
use crate::state::role::Office;

/// Starts the metadata server from the file that it saved at its last stop, if this node is the
/// founder and `has_vip`. Returns whether it did.
///
/// The nodes do not vote yet, so that file is the newest. Anything else, such as a restore, is left
/// to `cias run`, which may be about to configure `MooseFS`.
pub fn resume(system: &System, has_vip: impl Fn() -> Result<bool>) -> Result<bool> {
    let root = &system.root;
    let state = journal::read(root)?.unwrap_or_default();
    let Some(dialect) = detect::dialect(root)? else {
        return Ok(false);
    };
    if Office::of(root, state.role) != Office::Founder || !Daemon::Master.is_installed(root) {
        return Ok(false);
    }

    let _lock = master_turn(root)?;
    let is_configured = root
        .attribute(&File::Master.path())
        .is_some_and(|text| text.starts_with(MARK.trim_end()));
    let stopped_cleanly =
        is_configured && metadata::is_a_base(metadata::version_of(root, metadata::ENDED)?);
    if !stopped_cleanly || Daemon::Master.runs(system.runner)? || !has_vip()? {
        return Ok(false);
    }

    log::info!("promote: mfsmaster goes on with {DATA}/{}", metadata::ENDED);
    Daemon::Master.start(system)?;
    web::start(system, dialect, || ask::answers(web::HOST, web::PORT))?;
    Ok(true)
}
