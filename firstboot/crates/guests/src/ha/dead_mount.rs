//! Ends the VMs that have lost all their disks with a dead `mfsmount`, if ha-manager then starts them
//! again. Such a VM gets I/O errors for good, but ha-manager sees only that its process runs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::proc_link;
use cias_host::system::{Sysroot, System};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::{ha_fencing, liveness};
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::ha_status::HaStatus;
use cias_platform::guests::volume::VolumeRole;
use cias_platform::programs::quiet_runner;
use cias_state::journal;
use cias_storage::moosefs::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;

use crate::local::processes;

pub(crate) fn end_ha_vms_without_disks(root: &Sysroot) -> Result<()> {
    if ha_vms_without_disks(root)?.is_empty() {
        return Ok(());
    }
    // ha-manager gives up after a few failed starts, so the new mount must work first.
    if !is_moosefs_mounted(root) || statvfs(&root.path(MFS_MOUNT_POINT)).is_err() {
        return Ok(());
    }

    // The mount may have taken long to answer, so the list is made again.
    let mut ended = Vec::new();
    for (id, process) in ha_vms_without_disks(root)? {
        processes::signal(process, Signal::SIGKILL);
        let line =
            format!("VM {id} had lost all its disks, and was stopped for ha-manager to restart it");
        log::warn!("guests: {line}");
        ended.push(line);
    }
    if ended.is_empty() {
        return Ok(());
    }

    let site = cias_site::installed::load(root)?;
    let event = Event::report(
        EventKind::Remounted,
        &site,
        &cias_notify::local_node(root),
        &format!("VMs restart, because the mount {MFS_MOUNT_POINT} was replaced"),
        "check that they have booted",
        &ended,
    );
    cias_notify::send_event(&System::new(root.clone(), &quiet_runner()), &site, event);
    Ok(())
}

fn ha_vms_without_disks(root: &Sysroot) -> Result<Vec<(u32, Pid)>> {
    let running = processes::running(root);
    if running.is_empty() || !liveness::is_writable(root) || ha_fencing::disarmed_by(root).is_some()
    {
        return Ok(Vec::new());
    }
    let node = journal::read_identity(root)?.name;
    let protected = HaStatus::read(root).protected_resources(root, &node);

    let mut vms = Vec::new();
    for (id, process) in running {
        if !protected.contains(&format!("vm:{id}")) {
            continue;
        }
        let guest = GuestConfig::read(root, &GuestKind::Vm.config_file(&node, id))?;
        if is_beyond_use(&guest, |path| is_open_on_dead_mount(root, process, path)) {
            vms.push((id, process));
        }
    }
    Ok(vms)
}

/// Whether all disks are on the dead mount. With a disk elsewhere or a device of the node the VM may
/// still do useful work, and with a lock it would not start again. `is_lost` takes the kernel's name
/// for a file on a detached mount, which lacks the mount point.
fn is_beyond_use(guest: &GuestConfig, is_lost: impl Fn(&Path) -> bool) -> bool {
    // The TPM's state is open in another process.
    let disks = guest
        .volumes_with_role(VolumeRole::Disk)
        .filter(|volume| !volume.key.starts_with("tpmstate"));
    let detached_paths: Option<Vec<PathBuf>> = disks
        .map(|disk| {
            let inside = Path::new(disk.path.as_ref()?)
                .strip_prefix(MFS_MOUNT_POINT)
                .ok()?;
            Some(Path::new("/").join(inside))
        })
        .collect();

    let paths = detached_paths.unwrap_or_default();
    let has_device = guest.is_bound_to_node
        || guest
            .passthrough_keys
            .iter()
            .any(|key| !key.starts_with("serial"));
    guest.lock.is_empty()
        && !has_device
        && !paths.is_empty()
        && paths.iter().all(|path| is_lost(path))
}

/// A mount that was only detached still works, so the path alone proves nothing.
fn is_open_on_dead_mount(root: &Sysroot, process: Pid, detached_path: &Path) -> bool {
    let directory = format!("/proc/{process}/fd");
    root.list_dir(&directory).iter().any(|descriptor| {
        let link = root.path(&directory).join(descriptor);
        proc_link::target(&link).is_some_and(|target| is_same_file(&target, detached_path))
            && statvfs(&link) == Err(Errno::ENOTCONN)
    })
}

/// The kernel marks a name as deleted once a lookup of it has failed.
fn is_same_file(target: &Path, path: &Path) -> bool {
    Path::new(target.to_string_lossy().trim_end_matches(" (deleted)")) == path
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_an_unlocked_vm_that_has_lost_every_disk_is_ended() {
        let lost = "virtio0: a_mfs:101/lost.raw";
        for (config, wanted) in [
            (lost.to_owned(), true),
            (format!("{lost}\\ntpmstate0: a_mfs:101/tpm.raw"), true),
            (format!("{lost}\\nvirtio1: a_mfs:101/new.raw"), false),
            (format!("{lost}\\nvirtio1: ceph:vm-101-disk-0"), false),
            (format!("{lost}\\nlock: backup"), false),
            (format!("{lost}\\nhostpci0: 01:00.0"), false),
            ("memory: 32".to_owned(), false),
        ] {
            let file = GuestKind::Vm.config_file("m", 101);
            let tree = Tree::from_text(&format!(
                "/etc/pve/local -> nodes/m\n{file} = {config}\n\
                 /etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\nrbd: ceph\n"
            ));
            cias_platform::testing::mark_as_pve9(&tree.root());
            let guest = GuestConfig::read(&tree.root(), &file).unwrap();
            let is_lost = |path: &Path| path == Path::new("/a/images/101/lost.raw");
            assert_eq!(is_beyond_use(&guest, is_lost), wanted, "{config}");
        }
    }

    #[test]
    fn a_file_that_still_answers_is_not_lost() {
        let tree = Tree::from_text("/proc/7/fd/3 -> /dev/null\n");
        assert!(!is_open_on_dead_mount(
            &tree.root(),
            Pid::from_raw(7),
            Path::new("/dev/null")
        ));
    }
}
