//! Changes below `/etc/pve`, and what their errors mean (docs/facts.md 15).

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context, Result};
use nix::errno::Errno;

use crate::failpoint;
use crate::outcome::Class;

/// The error of a write without quorum.
pub const NO_QUORUM: &str = "the cluster has no quorum, so /etc/pve cannot be written: switch on more of its nodes, `pvecm status` counts them";

/// Replaces a file on the cluster's file system, which has neither owners nor modes, by way of a temporary
/// file beside it. Missing folders are made. When this returns, the cluster has the file; while pmxcfs has
/// no quorum or no contact with the cluster, the error is [`Class::TryLater`].
pub fn write_shared(path: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    let shown = path.display();
    failpoint::hit(&format!("write {shown} before"));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!("{name}.tmp.{}", std::process::id()));
    let folder = path.parent().map_or(Ok(()), create_while_mounted);
    let written = folder
        .and_then(|()| std::fs::write(&temporary, bytes))
        .and_then(|()| std::fs::rename(&temporary, path))
        .map_err(|error| classify(path, error));
    if written.is_err() {
        // The first error is the one to report; the leftover may not even exist.
        let _ = std::fs::remove_file(&temporary);
    }
    written.with_context(|| format!("writing {shown}"))?;
    failpoint::hit(&format!("write {shown} after"));
    Ok(())
}

/// Sends a change through the cluster that changes nothing: the removal of `directory`, which is not empty.
///
/// pmxcfs passes every change through corosync before it looks at it, so "not empty" is the cluster's answer.
/// A real write would cost a disk write on every node, and would raise the version by which pmxcfs decides
/// whose database survives when two sides meet.
pub fn probe_shared(directory: &Path) -> io::Result<()> {
    let answer = match std::fs::remove_dir(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        // The first probe in a cluster creates the directory, which is a write, too.
        _ => create_while_mounted(&directory.join("keep")),
    };

    match answer {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::DirectoryNotEmpty | ErrorKind::StorageFull
            ) =>
        {
            Ok(())
        }
        other => other,
    }
}

/// Creates `directory` and its parents, but nothing on the bare mount point: pmxcfs may have been stopped just
/// now, and would not mount again over a directory that is not empty.
fn create_while_mounted(directory: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = directory
        .ancestors()
        .take_while(|each| !each.exists())
        .collect();
    for each in missing.into_iter().rev() {
        let mount_point = each.parent().filter(|parent| parent.ends_with("etc/pve"));
        if mount_point.is_some_and(|mount_point| !mount_point.join("local").is_symlink()) {
            return Err(ErrorKind::NotConnected.into());
        }

        match std::fs::create_dir(each) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The error of a failed change at `path`. Below `/etc/pve`, those that pass by themselves are [`Class::TryLater`].
pub(super) fn classify(path: &Path, error: io::Error) -> anyhow::Error {
    if !path
        .ancestors()
        .any(|directory| directory.ends_with("etc/pve"))
    {
        return error.into();
    }

    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EACCES) => Class::TryLater.error(NO_QUORUM),
        Some(Errno::EBUSY) => Class::TryLater.error(format!(
            "pmxcfs has no contact with the cluster ({error}): `cias doctor` tells why"
        )),
        Some(Errno::EPERM) => Class::TryLater.error(format!(
            "a node joined or dropped out of the cluster just then ({error}): try again"
        )),
        None if error.kind() == ErrorKind::NotConnected => {
            Class::TryLater.error("/etc/pve is not mounted: `cias doctor` tells why")
        }
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_pmxcfs_answers_while_the_cluster_is_away_means_try_again() {
        for (path, errno, wanted) in [
            ("/etc/pve/x", Errno::EACCES, Class::TryLater),
            ("/etc/pve/x", Errno::EBUSY, Class::TryLater),
            ("/tmp/root/etc/pve/nodes/a/x", Errno::EPERM, Class::TryLater),
            ("/etc/pve/x", Errno::EFBIG, Class::Failed),
            ("/etc/pve-manager/x", Errno::EBUSY, Class::Failed),
            ("/etc/hosts", Errno::EPERM, Class::Failed),
        ] {
            assert_eq!(
                Class::of(&classify(Path::new(path), errno.into())),
                wanted,
                "{path} {errno}"
            );
        }
    }

    #[test]
    fn a_probe_leaves_nothing_on_the_bare_mount_point() {
        let root = tempfile::tempdir().unwrap();
        let mount_point = root.path().join("etc/pve");
        std::fs::create_dir_all(&mount_point).unwrap();
        assert!(probe_shared(&mount_point.join("priv/cias/liveness/probe")).is_err());
        assert_eq!(std::fs::read_dir(mount_point).unwrap().count(), 0);
    }

    #[test]
    fn a_write_creates_no_directory_on_the_bare_mount_point() {
        let root = tempfile::tempdir().unwrap();
        let mount_point = root.path().join("etc/pve");
        std::fs::create_dir_all(&mount_point).unwrap();

        let error = write_shared(&mount_point.join("nodes/a/cias.json"), "{}").unwrap_err();
        assert_eq!(Class::of(&error), Class::TryLater);
        assert_eq!(std::fs::read_dir(mount_point).unwrap().count(), 0);
    }

    #[test]
    fn only_the_first_probe_changes_anything() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("liveness/probe");
        probe_shared(&directory).unwrap();
        let modified = || std::fs::metadata(&directory).unwrap().modified().unwrap();
        std::fs::File::open(&directory)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();

        probe_shared(&directory).unwrap();
        assert_eq!(modified(), std::time::UNIX_EPOCH);
    }
}
