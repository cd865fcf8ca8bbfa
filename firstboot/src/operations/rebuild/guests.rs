//! The guests of a node after a rebuild: they start where their disks are, or come back from an
//! archive.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_host::{files, mounts};
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::local::LocalGuest;
use cias_platform::guests::{GuestKind, config, local};
use cias_platform::storage;

use crate::master::guests::archive::{self, RestoreTrigger};
use crate::master::guests::move_steps;
use crate::master::guests::restore::GuestRestore;
use crate::operations::local_node::LocalNode;
use crate::operations::report::OperationReport;
use crate::services::moosefs::mount_point::is_moosefs_mounted;

/// Appended to the name of a guest's configuration, so that its ID is free for a restore.
const SET_ASIDE_SUFFIX: &str = ".gone";

/// Restores those of this node's guests whose disks are gone, and starts those that start at boot.
pub(crate) fn restore_and_start_guests(local_node: &LocalNode) -> Result<OperationReport> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let mut done = OperationReport::default();
    // An earlier run may have been interrupted during a restore.
    put_back_configs(local_node)?;

    // Listing the storages mounts each NAS, which nothing has done after a boot without `/etc/pve`.
    let mount_all = storage::mount_all().timeout(Duration::from_mins(1));
    if let Err(error) = local_node.system.runner.output(&mount_all) {
        log::warn!("cannot activate the storages: {error:#}");
    }

    for kind in GuestKind::ALL {
        let running = local::running_guests(local_node.system, kind)?;
        for guest in local::local_guests(root)?
            .iter()
            .filter(|guest| guest.kind == kind && !running.contains(&guest.id))
        {
            match restore_and_start(local_node, guest) {
                Ok(step) => done.steps.extend(step),
                Err(error) => done
                    .follow_ups
                    .push(format!("guest {} on {me}: {error:#}", guest.id)),
            }
        }
    }

    put_back_configs(local_node)?;
    Ok(done)
}

/// Returns a line for the report, unless the guest needed neither a restore nor a start.
fn restore_and_start(local_node: &LocalNode, guest: &LocalGuest) -> Result<Option<String>> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let &LocalGuest {
        id,
        kind,
        starts_at_boot,
        ..
    } = guest;
    anyhow::ensure!(
        !guest.is_on_moosefs || is_moosefs_mounted(root),
        "it stays off, as MooseFS is not mounted: `cias doctor` shows why"
    );

    let file = kind.config_file(me, id);
    let config = GuestConfig::read(root, &file)?;
    let mut step = starts_at_boot.then(|| format!("guest {id} runs on {me}"));
    if let Some(disk) = config
        .disk_paths
        .iter()
        .find(|disk| is_disk_lost(root, disk))
    {
        let restored = restore_lost_disks(local_node, &config)
            .with_context(|| format!("its disk {disk} is gone"))?;
        step = Some(restored);
    }

    if starts_at_boot {
        move_steps::start(local_node.system, me, id)
            .with_context(|| format!("starting guest {id}"))?;
    }
    Ok(step)
}

/// Restores a guest's lost disks, and returns a line for the report. Its other disks stay attached.
fn restore_lost_disks(local_node: &LocalNode, guest: &GuestConfig) -> Result<String> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    let &GuestConfig { id, kind, .. } = guest;
    let gateway = local_node.site.gateway_vm();
    let planned = archive::newest(root, kind, id, gateway)
        .context("no archive of it was found on MooseFS or a NAS")?;

    // Decide before the restore, because a restored disk may get the name of the lost one.
    let mut lost = guest.volumes.clone();
    lost.retain(|volume| {
        volume
            .path
            .as_ref()
            .is_some_and(|path| is_disk_lost(root, path))
    });

    let previous = format!("{}{SET_ASIDE_SUFFIX}", kind.config_file(me, id));
    files::rename(&root.path(&kind.config_file(me, id)), &root.path(&previous))?;
    let restore = GuestRestore {
        system: local_node.system,
        node_name: me,
        previous_config: &previous,
        is_lost: &|volume| lost.contains(volume),
        gateway,
        trigger: RestoreTrigger::Requested,
    };
    let restored = restore.run(&planned)?;

    let mut parts = vec![format!(
        "guest {id} is on {me}, RESTORED from {}",
        archive::path_with_age(root, &restored.path)
    )];
    parts.extend(restored.notes);
    Ok(parts.join("; "))
}

/// Gives each guest that was not restored its configuration back.
fn put_back_configs(local_node: &LocalNode) -> Result<()> {
    let root = local_node.root;
    let me = &local_node.identity.name;
    for kind in GuestKind::ALL {
        let names = root.list_dir(&kind.config_dir(me));
        let aside = names.iter().filter_map(|name| {
            name.strip_suffix(SET_ASIDE_SUFFIX)?
                .strip_suffix(".conf")?
                .parse()
                .ok()
        });
        for id in aside.filter(|id| config::find_guest(root, *id).is_none()) {
            let file = kind.config_file(me, id);
            files::rename(
                &root.path(&format!("{file}{SET_ASIDE_SUFFIX}")),
                &root.path(&file),
            )?;
        }
    }
    Ok(())
}

/// A disk is lost if its storage is there and its file is not.
fn is_disk_lost(root: &Sysroot, disk: &str) -> bool {
    let holds_disk = |mount: &mounts::Mount| {
        mount.point.starts_with("/mnt/") && disk.starts_with(&format!("{}/", mount.point))
    };
    let is_storage_there = !disk.starts_with("/mnt/") || mounts::all(root).iter().any(holds_disk);
    is_storage_there && root.path(disk).try_exists().is_ok_and(|exists| !exists)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_disk_is_only_gone_from_a_storage_that_is_there() {
        let tree = Tree::from_text(
            "/proc/mounts = /dev/a / ext3 rw\n nas:/a /mnt/pve/nas nfs rw\n/var/lib/vz/images/101/here.raw size 0",
        );
        for (disk, wanted) in [
            ("/var/lib/vz/images/101/here.raw", false),
            ("/var/lib/vz/images/101/other.raw", true),
            ("/mnt/pve/nas/images/101/disk.raw", true),
            ("/mnt/pve/nas2/images/101/disk.raw", false),
            ("/mnt/mfs/a/images/101/disk.raw", false),
        ] {
            assert_eq!(is_disk_lost(&tree.root(), disk), wanted, "{disk}");
        }
    }
}
