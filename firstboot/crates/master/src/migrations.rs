//! Brings the files that an earlier release has written for keepalived to today's form.

use std::os::unix::fs::PermissionsExt;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

use crate::keepalived::step::SECRETS_DIR;

/// Whether others than root can access [`SECRETS_DIR`], as earlier releases allowed.
pub(crate) fn are_secrets_exposed(root: &Sysroot) -> bool {
    std::fs::metadata(root.path(SECRETS_DIR))
        .is_ok_and(|found| found.permissions().mode() & 0o077 != 0)
}

pub(crate) fn close_secrets_dir(root: &Sysroot) -> Result<()> {
    if are_secrets_exposed(root) {
        files::create_dir(&root.path(SECRETS_DIR), 0o700)?;
    }
    Ok(())
}
