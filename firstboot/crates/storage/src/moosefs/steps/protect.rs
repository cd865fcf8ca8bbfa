//! The step *close /mnt/mfs until `MooseFS` is there*, which makes the mount point immutable.
//!
//! The step runs before the node joins the cluster. From then on Proxmox VE creates the directories
//! of every storage every few seconds, whether or not anything is mounted there
//! (docs/dev/facts.md 19).

use anyhow::Result;
use cias_cluster::mismatch;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_state::step::{Step, StepFinding};

use super::mount::foreign_mount_error;
use crate::moosefs::detect;
use crate::moosefs::mount_point::{MFS_MOUNT_POINT, MountState, mount_state};

pub struct ProtectMountPoint;

/// The plan's line for a mount point that is not immutable yet.
pub(super) const PROTECT_TODO: &str =
    "make /mnt/mfs a directory that nothing can be written to while nothing is mounted there";

pub(super) fn is_immutable(system: &System) -> Result<bool> {
    if !system.root.exists(MFS_MOUNT_POINT) {
        return Ok(false);
    }

    let path = system.root.path(MFS_MOUNT_POINT).display().to_string();
    let output = system
        .runner
        .run(&Command::new("lsattr").args(["-d", &path]))?;
    let flags = output.stdout.split_whitespace().next().unwrap_or_default();
    Ok(flags.contains('i'))
}

/// Makes the mount point immutable, and refuses if there is anything in it.
pub(super) fn make_immutable(system: &System) -> Result<()> {
    let names = system.root.list_dir(MFS_MOUNT_POINT);
    if !names.is_empty() {
        return Err(ErrorClass::Refused.error(format!(
            "{MFS_MOUNT_POINT} contains {}, which was written while MooseFS was not mounted: move \
             it elsewhere, then `cias run` goes on",
            names.join(", ")
        )));
    }

    if !is_immutable(system)? {
        let path = system.root.path(MFS_MOUNT_POINT);
        files::create_dir(&path, 0o755)?;
        system
            .runner
            .run(&Command::new("chattr").args(["+i", &path.display().to_string()]))?;
    }
    Ok(())
}

impl Step for ProtectMountPoint {
    fn name(&self) -> &'static str {
        "close /mnt/mfs until MooseFS is there"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        // Later steps report wrong packages. The node gets the cluster's storage definitions in any
        // case, so the mount point must be protected even then.
        let is_not_installed = matches!(detect::installed_dialect(&system.root), Ok(None));
        if is_not_installed && !mismatch::misses_cluster_storage(&system.root) {
            return Ok(StepFinding::done());
        }

        match mount_state(&system.root) {
            MountState::MooseFs => Ok(StepFinding::done()),
            MountState::Other(kind) => Err(foreign_mount_error(&kind)),
            MountState::Nothing if is_immutable(system)? => Ok(StepFinding::done()),
            MountState::Nothing => Ok(StepFinding::todo(PROTECT_TODO)),
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        make_immutable(system)?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use cias_host::testing::assert_fails;

    use super::*;
    use crate::moosefs::dialect::{ALL_DIALECTS, V1_6};
    use crate::moosefs::steps::mount::MOUNT_MOOSEFS;
    use crate::moosefs::steps::testing::{FakeNode, context, fake_node, fake_runner};

    /// Runs the step as the engine does. Returns what it planned and the commands.
    fn run(world: &Arc<FakeNode>) -> Result<Vec<String>> {
        let fake = fake_runner(world);
        let system = fake.on(world.tree.root());
        let todo = ProtectMountPoint.check(&system)?.todo;
        if !todo.is_empty() {
            ProtectMountPoint.apply(&system)?;
            assert_eq!(ProtectMountPoint.check(&system)?, StepFinding::done());
        }
        let commands = fake
            .lines()
            .into_iter()
            .filter(|line| !line.starts_with("lsattr"));
        let root = world.tree.path().display().to_string();
        Ok(todo
            .into_iter()
            .chain(commands.map(|line| line.replace(&root, "")))
            .collect())
    }

    #[test]
    fn the_mount_point_is_protected_once() {
        for dialect in ALL_DIALECTS {
            let world = fake_node(dialect);
            assert_eq!(run(&world).unwrap(), [PROTECT_TODO, "chattr +i /mnt/mfs"]);
            assert_eq!(run(&world).unwrap(), [""; 0]);
            assert_eq!(world.tree.root().list_dir(MFS_MOUNT_POINT), [""; 0]);
        }
    }

    #[test]
    fn an_existing_directory_is_protected_only_if_empty() {
        let world = fake_node(&V1_6);
        let root = world.tree.root();
        fs::create_dir_all(root.path("/mnt/mfs/a")).unwrap();
        let error = run(&world).unwrap_err();
        let message = format!("{error:#}");
        assert!(
            ErrorClass::of(&error) == ErrorClass::Refused
                && message.contains("/mnt/mfs contains a,"),
            "{message}"
        );
        assert!(!world.state.lock().unwrap().is_immutable);
        fs::remove_dir(root.path("/mnt/mfs/a")).unwrap();
        assert_eq!(run(&world).unwrap(), [PROTECT_TODO, "chattr +i /mnt/mfs"]);
    }

    #[test]
    fn what_is_mounted_is_left_alone_and_what_is_not_moosefs_is_refused() {
        let world = fake_node(&V1_6);
        let mounts = |line: &str| fs::write(world.tree.root().path("/proc/mounts"), line).unwrap();
        fs::create_dir_all(world.tree.root().path("/mnt/mfs/a")).unwrap();
        for ours in [
            "cias-pve-master:9421 /mnt/mfs fuse.mfs rw 0 0\n",
            "mfs#cias-pve-master:9421 /mnt/mfs fuse rw 0 0\n",
            "mfs\\043cias-pve-master:9421 /mnt/mfs fuse rw 0 0\n",
        ] {
            mounts(ours);
            assert_eq!(run(&world).unwrap(), [""; 0], "{ours}");
        }
        mounts("mfsmeta#cias-pve-master:9421 /mnt/mfs fuse rw 0 0\n");
        assert_fails(run(&world), ErrorClass::Refused, "type fuse");
        mounts("nas:/x /mnt/mfs nfs rw 0 0\n");
        assert_fails(run(&world), ErrorClass::Refused, "type nfs");
    }

    #[test]
    fn the_mount_step_checks_the_protection_again() {
        let world = fake_node(&V1_6);
        let node = context(&world, cias_state::role::MasterRole::Founder);
        fs::create_dir_all(world.tree.root().path("/mnt/mfs/a")).unwrap();
        let fake = fake_runner(&world);
        let system = fake.on(world.tree.root());
        assert_eq!(
            (MOUNT_MOOSEFS.check)(&node, &V1_6, &system).unwrap().todo,
            [PROTECT_TODO, "mount MooseFS at /mnt/mfs"]
        );
        assert_fails(
            (MOUNT_MOOSEFS.apply)(&node, &V1_6, &system),
            ErrorClass::Refused,
            "contains a,",
        );
    }

    #[test]
    fn the_step_acts_only_if_some_moosefs_package_is_installed() {
        let world = fake_node(&V1_6);
        let status = world.tree.root().path("/var/lib/dpkg/status");
        let whole = fs::read_to_string(&status).unwrap();
        fs::write(&status, "").unwrap();
        assert_eq!(run(&world).unwrap(), [""; 0]);
        fs::write(&status, whole.replace("1.6.27-5", "1.6.26-1")).unwrap();
        assert!(detect::installed_dialect(&world.tree.root()).is_err());
        assert_eq!(run(&world).unwrap().len(), 2);
    }
}
