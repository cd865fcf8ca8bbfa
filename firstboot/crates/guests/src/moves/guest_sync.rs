//! Syncs the disks of a guest that has just arrived. Proxmox VE deletes a migration's source while the
//! end of the copy is still in the target's memory.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::volume::VolumeRole;

/// Syncs the local images of a guest. A container's directory is left out: a flush for each
/// file would keep it down for minutes, `sync` would also wait for a NAS that hangs, and kernel
/// 2.6.32 has no `syncfs`.
pub(super) fn sync_local_disks(root: &Sysroot, config_file: &str) -> Result<()> {
    if !root.try_exists(config_file)? {
        return Ok(());
    }

    let guest = GuestConfig::read(root, config_file)?;
    for volume in guest.all_volumes() {
        if volume.is_local()
            && volume.role != VolumeRole::Cd
            && let Some(path) = &volume.path
            && root.try_exists(path)?
            && !root.path(path).is_dir()
        {
            files::sync(&root.path(path))?;
        }
    }
    Ok(())
}
