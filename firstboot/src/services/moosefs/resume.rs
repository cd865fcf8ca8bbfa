//! Restarts the metadata server when the VIP returns to the node that lost it.

use anyhow::Result;
use cias_host::system::System;

use super::config_file::{ConfigFile, GENERATED_HEADER};
use super::daemon::{MfsDaemon, lock_metadata_server};
use super::{MFS_DATA_DIR, detect, metadata, protocol, web};
use crate::state::journal;
use crate::state::role::MasterRole;

/// Starts the metadata server from the file that it saved at its last stop, if this node is the
/// founder and `has_vip`. Returns whether it did.
///
/// The nodes do not vote yet, so that file is the newest. Anything else, such as a restore, is left
/// to `cias run`, which may be about to configure `MooseFS`.
pub(crate) fn resume_metadata_server(
    system: &System,
    has_vip: impl Fn() -> Result<bool>,
) -> Result<bool> {
    let root = &system.root;
    let state = journal::read(root)?.unwrap_or_default();
    let Some(dialect) = detect::installed_dialect(root)? else {
        return Ok(false);
    };
    if MasterRole::of(root, state.role) != MasterRole::Founder
        || !MfsDaemon::Master.is_installed(root)
    {
        return Ok(false);
    }

    let _lock = lock_metadata_server(root)?;
    let is_configured = root
        .read_trimmed(&ConfigFile::Master.path())
        .is_some_and(|text| text.starts_with(GENERATED_HEADER.trim_end()));
    let stopped_cleanly = is_configured
        && metadata::is_restorable(metadata::file_version(root, metadata::SAVED_FILE)?);
    if !stopped_cleanly || MfsDaemon::Master.is_running(system.runner)? || !has_vip()? {
        return Ok(false);
    }

    log::info!(
        "promote: mfsmaster goes on with {MFS_DATA_DIR}/{}",
        metadata::SAVED_FILE
    );
    MfsDaemon::Master.start(system)?;
    web::start(system, dialect, || {
        protocol::is_port_open(web::PROBE_ADDRESS, web::WEB_VIEW_PORT)
    })?;
    Ok(true)
}
