//! `serve` runs as root in a directory that an ordinary user has made. That user must still be able
//! to run `pxe allow` and `pxe --force` there.

use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use cias_host::outcome::ErrorClass;
use cias_host::quote;

/// As root, gives `path` to the owner of the directory that contains it. A failure stops nothing,
/// because only that owner's later commands depend on it.
pub(crate) fn give_to_directory_owner(path: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    match copy_owner_from_parent(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => log::warn!(
            "can't give {} to the owner of its directory: {error}",
            path.display()
        ),
        _ => {}
    }
}

fn copy_owner_from_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().unwrap_or(path).metadata()?;
    if path.symlink_metadata()?.uid() == parent.uid() {
        return Ok(());
    }
    lchown(path, Some(parent.uid()), Some(parent.gid()))
}

/// Adds the remedy to an error about missing permissions in the netboot `directory`.
pub(crate) fn explain_permission_error(directory: &Path, error: anyhow::Error) -> anyhow::Error {
    let is_permission_error = error.chain().any(|cause| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| cause.kind() == ErrorKind::PermissionDenied)
    });
    if is_permission_error {
        not_owner_error(directory, &format!("{error:#}"))
    } else {
        error
    }
}

pub(crate) fn not_owner_error(directory: &Path, cause: &str) -> anyhow::Error {
    ErrorClass::Failed.error(format!(
        "{cause}; run this command with sudo, or make the directory yours with `sudo chown -R \
         \"$USER\" {}`",
        quote::path(directory)
    ))
}
