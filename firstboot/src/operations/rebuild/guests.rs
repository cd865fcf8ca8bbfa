//! The guests of a node after a rebuild: they start where their disks are, or come back from an
//! archive.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_platform::storage;

use crate::host::system::Sysroot;
use crate::host::{files, mounts};
use crate::master::guests::archive::{self, Trigger};
use crate::master::guests::carry;
use crate::master::guests::config::{self, Config};
use crate::master::guests::restore::Restore;
use crate::operations::member::Member;
use crate::operations::report::Outcome;
use crate::services::guests::own::{self, Guest, Kind};
use crate::services::moosefs::mount_point::is_moosefs_mounted;

/// Appended to the name of a guest's configuration, so that its ID is free for a restore.
const ASIDE: &str = ".gone";

/// Restores those of this node's guests whose disks are gone, and starts those that start at boot.
pub fn revive(local_node: &Member) -> Result<Outcome> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let mut done = Outcome::default();
    // An earlier run may have been interrupted during a restore.
    put_back(local_node)?;

    // Listing the storages mounts each NAS, which nothing has done after a boot without `/etc/pve`.
    let mount_all = storage::mount_all().limit(Duration::from_mins(1));
    if let Err(error) = local_node.system.runner.output(&mount_all) {
        log::warn!("cannot activate the storages: {error:#}");
    }

    for kind in Kind::ALL {
        let running = own::running(local_node.system, kind)?;
        for guest in own::all(root)?
            .iter()
            .filter(|guest| guest.kind == kind && !running.contains(&guest.id))
        {
            match revive_one(local_node, guest) {
                Ok(step) => done.steps.extend(step),
                Err(error) => done
                    .left
                    .push(format!("guest {} on {me}: {error:#}", guest.id)),
            }
        }
    }

    put_back(local_node)?;
    Ok(done)
}

/// Returns a line for the report, unless the guest needed neither a restore nor a start.
fn revive_one(local_node: &Member, guest: &Guest) -> Result<Option<String>> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let &Guest {
        id,
        kind,
        starts_at_boot: starts,
        ..
    } = guest;
    anyhow::ensure!(
        !guest.is_on_moosefs || is_moosefs_mounted(root),
        "it stays off, as MooseFS is not mounted: `cias doctor` tells why"
    );

    let file = kind.file(me, id);
    let config = Config::read(root, &file)?;
    let mut step = starts.then(|| format!("guest {id} runs on {me}"));
    if let Some(disk) = config.files.iter().find(|disk| is_gone(root, disk)) {
        let restored =
            restore(local_node, &config).with_context(|| format!("its disk {disk} is gone"))?;
        step = Some(restored);
    }

    if starts {
        carry::start(local_node.system, me, id).with_context(|| format!("starting guest {id}"))?;
    }
    Ok(step)
}

/// Restores a guest's lost disks, and returns a line for the report. Its other disks stay attached.
fn restore(local_node: &Member, guest: &Config) -> Result<String> {
    let root = local_node.root;
    let me = &local_node.place.name;
    let &Config { id, kind, .. } = guest;
    let gateway = local_node.site.gateway_vm();
    let planned = archive::newest(root, kind, id, gateway)
        .context("no archive of it was found on MooseFS or a NAS")?;

    // Decide before the restore, because a restored disk may get the name of the lost one.
    let mut lost = guest.volumes.clone();
    lost.retain(|volume| volume.path.as_ref().is_some_and(|path| is_gone(root, path)));

    let previous = format!("{}{ASIDE}", kind.file(me, id));
    files::rename(&root.path(&kind.file(me, id)), &root.path(&previous))?;
    let restore = Restore {
        system: local_node.system,
        me,
        previous: &previous,
        is_lost: &|volume| lost.contains(volume),
        gateway,
        trigger: Trigger::Requested,
    };
    let restored = restore.run(&planned)?;

    let mut parts = vec![format!(
        "guest {id} is on {me}, RESTORED from {}",
        archive::with_age(root, &restored.path)
    )];
    parts.extend(restored.notes);
    Ok(parts.join("; "))
}

/// Gives each guest that was not restored its configuration back.
fn put_back(local_node: &Member) -> Result<()> {
    let root = local_node.root;
    let me = &local_node.place.name;
    for kind in Kind::ALL {
        let names = root.names(&kind.config_dir(me));
        let aside = names.iter().filter_map(|name| {
            name.strip_suffix(ASIDE)?
                .strip_suffix(".conf")?
                .parse()
                .ok()
        });
        for id in aside.filter(|id| config::find(root, *id).is_none()) {
            let file = kind.file(me, id);
            files::rename(&root.path(&format!("{file}{ASIDE}")), &root.path(&file))?;
        }
    }
    Ok(())
}

/// A disk is lost if its storage is there and its file is not.
fn is_gone(root: &Sysroot, disk: &str) -> bool {
    let holds_disk = |mount: &mounts::Mount| {
        mount.point.starts_with("/mnt/") && disk.starts_with(&format!("{}/", mount.point))
    };
    let is_storage_there = !disk.starts_with("/mnt/") || mounts::all(root).iter().any(holds_disk);
    is_storage_there && root.path(disk).try_exists().is_ok_and(|exists| !exists)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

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
            assert_eq!(is_gone(&tree.root(), disk), wanted, "{disk}");
        }
    }
}
