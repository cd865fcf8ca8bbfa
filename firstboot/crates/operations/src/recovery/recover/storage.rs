//! The founder's part in bringing `MooseFS` back.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers::ClusterPeer;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_storage::moosefs::account::daemon_account;
use cias_storage::moosefs::metadata::{RUNNING_FILE, SAVED_FILE};
use cias_storage::moosefs::{changelog, detect, history, restore};
use cias_storage::recovery::bundle::Bundle;

use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT, refused};

/// Below `MooseFS`'s directory: the recovered metadata, until the nodes are ready for it.
const STAGING_DIR: &str = "recovered";

/// How long no further chunk may turn up before the rest counts as missing. The metadata server
/// finishes interrupted operations within one loop over its chunks.
const CHUNK_PATIENCE: Duration = Duration::from_secs(150);

/// Replays the bundle's changes, which proves that its metadata can be loaded.
pub(super) fn stage_metadata(system: &System, bundle: &Bundle) -> Result<()> {
    const LOG: &str = "changelog.0.mfs";
    let root = &system.root;
    let dialect = detect::installed_dialect(root)?.context("MooseFS is not installed")?;
    let account = daemon_account(root)?;

    let stage = history::data_path(root, STAGING_DIR);
    files::remove_dir_all(&stage)?;
    files::create_dir(&stage, 0o750)?;
    files::set_owner(&stage, account)?;

    let unlocks = bundle.unlocks();
    let log = [bundle.log, &unlocks].concat();
    for (name, bytes) in [(RUNNING_FILE, bundle.metadata), (LOG, &log)] {
        files::write(&stage.join(name), bytes, 0o640)?;
        files::set_owner(&stage.join(name), account)?;
    }

    let logs: &[&str] = if log.is_empty() { &[] } else { &[LOG] };
    let version = bundle.next_version + changelog::intact_lines(&unlocks).count() as u64;
    restore::replay(system, dialect, &stage, logs, version)?.map_err(|why| {
        refused(format!(
            "the bundle's metadata is unusable, so rename that file and try again: {why}"
        ))
    })?;
    files::set_owner(&stage.join(SAVED_FILE), account)?;
    files::sync(&stage)
}

/// Puts the staged metadata where the founder's server starts from, unless that was done.
pub(super) fn install_metadata(root: &Sysroot) -> Result<()> {
    let stage = history::data_path(root, STAGING_DIR);
    let staged = stage.join(SAVED_FILE);
    if staged.try_exists()? {
        files::rename(&staged, &history::data_path(root, SAVED_FILE))?;
    }
    files::remove_dir_all(&stage)
}

/// Waits until each chunk has a valid copy, so that no guest starts on a disk with holes. With
/// `force`, missing chunks are only a warning, which is returned.
pub(super) fn wait_for_chunks(
    local_node: &LocalNode,
    members: &[ClusterPeer],
    force: bool,
) -> Result<Option<String>> {
    let client = local_node.metadata_server()?;
    // The server would wait for the chunkservers at the old addresses.
    for server in client.usage()? {
        if !server.is_connected && members.iter().all(|peer| peer.address != server.address) {
            client.remove_chunkserver(server.address)?;
        }
    }

    let mut fewest = u64::MAX;
    let mut progress_at = clock::monotonic();
    while clock::since(progress_at) < CHUNK_PATIENCE {
        let chunks = local_node.wait_for("the metadata server", SETTLE_TIMEOUT, || {
            client.chunk_matrix(true).ok()
        })?;
        if chunks.missing() == 0 {
            return Ok(None);
        }
        if chunks.missing() < fewest {
            fewest = chunks.missing();
            progress_at = clock::monotonic();
            log::info!("{fewest} chunks are still to be found");
        }
        local_node.system.runner.sleep(Duration::from_secs(2))?;
    }

    let warning = format!(
        "{fewest} chunks have no valid copy: add any missing data disk, or see `cias repair --dry-run`"
    );
    if force {
        return Ok(Some(warning));
    }
    Err(ErrorClass::TryLater.error(format!(
        "{warning}; --force brings the guests back all the same"
    )))
}
