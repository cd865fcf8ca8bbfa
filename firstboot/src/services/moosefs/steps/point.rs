//! The step *close /mnt/mfs until `MooseFS` is there*, which makes the mount point immutable.
//!
//! The step runs before the node joins the cluster. From then on Proxmox VE creates the directories
//! of every storage every few seconds, whether or not anything is mounted there (docs/facts.md 19).

use anyhow::Result;

use super::super::detect;
use super::super::mount_point::{Mounted, POINT, mounted};
use super::mount::refuse_other;
use crate::cluster::mismatch;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::state::step::{Finding, Step};

pub struct Point;

/// The plan's line for a mount point that is not immutable yet.
pub(super) const CLOSE: &str =
    "make /mnt/mfs a directory that nothing can be written to while nothing is mounted there";

pub(super) fn is_closed(system: &System) -> Result<bool> {
    if !system.root.has(POINT) {
        return Ok(false);
    }

    let path = system.root.path(POINT).display().to_string();
    let output = system
        .runner
        .run(&Command::new("lsattr").args(["-d", &path]))?;
    let flags = output.stdout.split_whitespace().next().unwrap_or_default();
    Ok(flags.contains('i'))
}

/// Makes the mount point immutable. It must be empty.
pub(super) fn close(system: &System) -> Result<()> {
    let names = system.root.names(POINT);
    if !names.is_empty() {
        return Err(Class::Refused.error(format!(
            "{POINT}: found {} in it while nothing is mounted there, wanted it empty: it was \
             written past MooseFS; move it elsewhere, then `cias run` goes on",
            names.join(", ")
        )));
    }

    if !is_closed(system)? {
        let path = system.root.path(POINT);
        files::make_folder(&path, 0o755)?;
        system
            .runner
            .run(&Command::new("chattr").args(["+i", &path.display().to_string()]))?;
    }
    Ok(())
}

impl Step for Point {
    fn name(&self) -> &'static str {
        "close /mnt/mfs until MooseFS is there"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        // Later steps report wrong packages. The node gets the cluster's storage definitions in any
        // case, so the mount point must be protected even then.
        let is_not_installed = matches!(detect::dialect(&system.root), Ok(None));
        if is_not_installed && !mismatch::misses_cluster_storage(&system.root) {
            return Ok(Finding::done());
        }

        match mounted(&system.root) {
            Mounted::MooseFs => Ok(Finding::done()),
            Mounted::Other(kind) => Err(refuse_other(&kind)),
            Mounted::Nothing if is_closed(system)? => Ok(Finding::done()),
            Mounted::Nothing => Ok(Finding::todo(CLOSE)),
        }
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        close(system)?;
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::super::super::dialect::{ALL, V1_6};
    use super::super::mount::Mount;
    use super::super::testing::{World, fake, world};
    use super::super::{Node, Part};
    use super::*;
    use crate::host::testing::assert_fails;
    use crate::site::testing::example_site;

    /// Runs the step as the engine does. Returns what it planned and the commands.
    fn run(world: &Arc<World>) -> Result<Vec<String>> {
        let fake = fake(world);
        let system = fake.on(world.tree.root());
        let todo = Point.check(&system)?.todo;
        if !todo.is_empty() {
            Point.apply(&system)?;
            assert_eq!(Point.check(&system)?, Finding::done());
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
    fn it_is_made_once_and_stays() {
        for dialect in ALL {
            let world = world(dialect);
            assert_eq!(run(&world).unwrap(), [CLOSE, "chattr +i /mnt/mfs"]);
            assert_eq!(run(&world).unwrap(), [""; 0]);
            assert_eq!(world.tree.root().names(POINT), [""; 0]);
        }
    }

    #[test]
    fn a_folder_that_is_there_is_closed_if_nothing_is_in_it_and_else_refused() {
        let world = world(&V1_6);
        let root = world.tree.root();
        fs::create_dir_all(root.path("/mnt/mfs/a")).unwrap();
        let error = run(&world).unwrap_err();
        let message = format!("{error:#}");
        assert!(
            Class::of(&error) == Class::Refused && message.contains("/mnt/mfs: found a in it"),
            "{message}"
        );
        assert!(!world.state.lock().unwrap().is_immutable);
        fs::remove_dir(root.path("/mnt/mfs/a")).unwrap();
        assert_eq!(run(&world).unwrap(), [CLOSE, "chattr +i /mnt/mfs"]);
    }

    #[test]
    fn what_is_mounted_is_left_alone_and_what_is_not_moosefs_is_refused() {
        let world = world(&V1_6);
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
        assert_fails(run(&world), Class::Refused, "type fuse");
        mounts("nas:/x /mnt/mfs nfs rw 0 0\n");
        assert_fails(run(&world), Class::Refused, "type nfs");
    }

    #[test]
    fn the_mount_looks_for_itself() {
        let world = world(&V1_6);
        let site = example_site();
        let place = site.founder_place(None);
        let node = Node {
            site,
            place,
            office: crate::state::role::Office::Founder,
            net: world.clone(),
        };
        fs::create_dir_all(world.tree.root().path("/mnt/mfs/a")).unwrap();
        let fake = fake(&world);
        let system = fake.on(world.tree.root());
        assert_eq!(
            Mount.check(&node, &V1_6, &system).unwrap().todo,
            [CLOSE, "mount MooseFS at /mnt/mfs"]
        );
        assert_fails(
            Mount.apply(&node, &V1_6, &system),
            Class::Refused,
            "a in it",
        );
    }

    #[test]
    fn it_is_made_where_packages_of_moosefs_are_be_they_the_wrong_ones_and_only_there() {
        let world = world(&V1_6);
        let status = world.tree.root().path("/var/lib/dpkg/status");
        let whole = fs::read_to_string(&status).unwrap();
        fs::write(&status, "").unwrap();
        assert_eq!(run(&world).unwrap(), [""; 0]);
        fs::write(&status, whole.replace("1.6.27-5", "1.6.26-1")).unwrap();
        assert!(detect::dialect(&world.tree.root()).is_err());
        assert_eq!(run(&world).unwrap().len(), 2);
    }
}
