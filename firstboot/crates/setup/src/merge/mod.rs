//! A lone founder gives up its cluster, and joins another one of its site as a new server. Its files
//! are set aside, and none is deleted.
//!
//! The agent first records on disk that the founder has stopped, so a merge that a power cut
//! interrupts begins again.

pub mod examine;

use anyhow::{Result, ensure};
use cias_cluster::database;
use cias_cluster::enrol::kept_key;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::installed;
use cias_state::pause;
use cias_storage::moosefs::shutdown;
use cias_storage::recovery::{chunks, settings, store};

use self::examine::{LoneVerdict, disks_of_own_file_system, examine};
use crate::rejoin;

/// Turns an unused founder into a new server, and reboots it. The caller has taken its addresses
/// away, so no client can begin to use it meanwhile.
pub fn start_over_if_unused(system: &System) -> Result<LoneVerdict> {
    let root = &system.root;
    if !root.try_exists(pause::REJOIN_MARKER)? {
        let verdict = examine_with_join_key(root);
        if verdict != LoneVerdict::Unused {
            return Ok(verdict);
        }

        let _journal_lock = database::lock_journal(system)?;
        files::write(&root.path(pause::MERGING_MARKER), "", 0o644)?;
        set_storage_aside(system)?;
        rejoin::mark_for_merge(root)?;
    }

    log::info!("agent: has given up its cluster, and reboots to join the other one");
    system.runner.run(&Command::new("reboot"))?;
    Ok(LoneVerdict::Unused)
}

/// Like [`examine`], but a founder that would not be admitted to the other cluster stays.
pub fn examine_with_join_key(root: &Sysroot) -> LoneVerdict {
    match (examine(root), require_join_key(root)) {
        (LoneVerdict::Unused, Err(error)) => LoneVerdict::Stays(format!("{error:#}")),
        (verdict, _) => verdict,
    }
}

fn require_join_key(root: &Sysroot) -> Result<()> {
    ensure!(
        kept_key::find_join_key(root, &installed::load(root)?)?.is_some(),
        "it has no join key: copy site.secrets.join_key from your site file into its {}",
        installed::SITE_FILE
    );
    Ok(())
}

/// The other cluster has its own chunks under the same numbers.
fn set_storage_aside(system: &System) -> Result<()> {
    let root = &system.root;
    shutdown::stop_storage(system)?;
    for point in disks_of_own_file_system(root)? {
        chunks::set_aside(root, &point)?;
        if let Some(cluster) = settings::own_cluster_id(root)? {
            store::set_aside(root, &point, &cluster)?;
        }
    }
    Ok(())
}
