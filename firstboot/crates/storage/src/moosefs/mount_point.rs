//! The mount point of `MooseFS`: what is mounted there, and the ways to unmount it.

use std::time::Duration;

use anyhow::Result;
use cias_host::mounts::{self, Mount};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::volume::NAS_MOUNT_DIR;

use super::write_probe;

/// Where `MooseFS` is mounted on every node.
pub const MFS_MOUNT_POINT: &str = cias_platform::storage::MOOSEFS_MOUNT_POINT;

/// How long unmounting may take. Pending writes have to reach the chunkservers first.
const UNMOUNT_TIMEOUT: Duration = Duration::from_mins(2);

/// What is mounted at [`MFS_MOUNT_POINT`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MountState {
    Nothing,
    MooseFs,
    /// Another file system, of this type.
    Other(String),
}

/// What the kernel says is mounted at `point`. The last mount counts, because it hides the others.
pub(crate) fn visible_mount(root: &Sysroot, point: &str) -> Option<Mount> {
    mounts::all(root)
        .into_iter()
        .rfind(|mount| mount.point == point)
}

/// What is mounted at [`MFS_MOUNT_POINT`] now.
pub(crate) fn mount_state(root: &Sysroot) -> MountState {
    let Some(mount) = visible_mount(root, MFS_MOUNT_POINT) else {
        return MountState::Nothing;
    };

    // 3.0 and 4 put `mfs#` before the source. Kernel 2.6.32 shows the `#`; current ones escape it.
    let has_prefix = mount.source.starts_with("mfs#") || mount.source.starts_with("mfs\\043");
    if mount.fs_type == "fuse.mfs" || (mount.fs_type == "fuse" && has_prefix) {
        MountState::MooseFs
    } else {
        MountState::Other(mount.fs_type)
    }
}

/// Whether `MooseFS` is mounted at [`MFS_MOUNT_POINT`]. Does not touch the mount, which may hang.
pub fn is_moosefs_mounted(root: &Sysroot) -> bool {
    mount_state(root) == MountState::MooseFs
}

/// Unmounts `MooseFS`, and detaches it if it is still in use.
pub(super) fn unmount_for_shutdown(
    system: &System,
    is_master_reachable: impl Fn() -> bool,
) -> Result<()> {
    if !is_moosefs_mounted(&system.root) {
        return Ok(());
    }

    // A probe's write is worth nothing, and must not keep the mount busy.
    let has_probe_ended = write_probe::wait_for_end(system)?;
    let is_held_by_probe = !has_probe_ended && write_probe::is_only_user(&system.root);

    // Without a metadata server pending writes are lost anyway, and waiting for one would take
    // longer than the power lasts. `-f` makes them fail at once.
    let force = if is_master_reachable() && !is_held_by_probe {
        None
    } else {
        Some("-f")
    };
    let command = umount_command(system, force).timeout(UNMOUNT_TIMEOUT);
    let result = system.runner.output(&command);
    if !is_moosefs_mounted(&system.root) {
        return Ok(());
    }

    let reason = match result {
        Ok(output) => output.failure(),
        Err(error) => format!("{error:#}"),
    };
    log::warn!(
        "{MFS_MOUNT_POINT} is still in use, and is taken away from those who use it: umount said: \
         {reason}"
    );
    detach(system)
}

/// Unmounts `MooseFS` unless the kernel finds it in use. Returns whether it is unmounted now.
pub(super) fn unmount_if_unused(system: &System) -> Result<bool> {
    system.runner.output(&umount_command(system, None))?;
    Ok(!is_moosefs_mounted(&system.root))
}

/// Unmounts `MooseFS` lazily, which works even if it is in use or does not respond.
pub(super) fn detach(system: &System) -> Result<()> {
    system.runner.run(&umount_command(system, Some("-l")))?;
    Ok(())
}

fn umount_command(system: &System, option: Option<&str>) -> Command {
    let path = system.root.path(MFS_MOUNT_POINT).display().to_string();
    // Resolving the path would block on a mount that does not respond.
    Command::new("umount")
        .arg("--no-canonicalize")
        .args(option)
        .arg(path)
}

/// Where `MooseFS` and each NAS are mounted now.
pub fn shared_mounts(root: &Sysroot) -> Vec<String> {
    mounts::all(root)
        .into_iter()
        .map(|mount| mount.point)
        .filter(|point| point == MFS_MOUNT_POINT || point.starts_with(NAS_MOUNT_DIR))
        .collect()
}
