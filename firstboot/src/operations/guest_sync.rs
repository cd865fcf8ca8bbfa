//! Syncs the disks of a guest that has just arrived. Proxmox VE deletes a migration's source while the
//! end of the copy is still in the target's memory.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::volume::VolumeRole;

/// Syncs the local images or the directory of a stopped guest. `sync` would also wait for a NAS or a
/// data disk that hangs, and kernel 2.6.32 has no `syncfs`.
pub(super) fn sync_local_disks(root: &Sysroot, config_file: &str) -> Result<()> {
    if !root.exists(config_file) {
        return Ok(());
    }

    let guest = GuestConfig::read(root, config_file)?;
    for volume in guest.volumes.iter().chain(&guest.snapshot_volumes) {
        if volume.is_local()
            && volume.role != VolumeRole::Cd
            && let Some(path) = volume.path.as_ref().filter(|path| root.exists(path))
        {
            sync_tree(&root.path(path)).with_context(|| format!("syncing {path}"))?;
            files::sync_parent_dir(&root.path(path))?;
        }
    }
    Ok(())
}

/// Links, devices and pipes in a directory are not opened.
fn sync_tree(top: &Path) -> io::Result<()> {
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        File::open(&path)?.sync_all()?;
        if !path.is_dir() {
            continue;
        }
        for entry in path.read_dir()? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_file() || kind.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_link_in_a_container_is_not_followed() {
        let tree = Tree::from_text("/etc/passwd = x\n");
        std::os::unix::fs::symlink("nowhere", tree.path().join("etc/mtab")).unwrap();
        sync_tree(tree.path()).unwrap();
    }
}
