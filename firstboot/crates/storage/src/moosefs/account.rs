//! The system account that the `MooseFS` daemons run as.

use std::os::unix::fs::MetadataExt;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use nix::unistd::geteuid;

use super::MFS_USER;

/// The mode of a file with a key, a code or a password. The daemons read it after dropping root
/// privileges, so their group must be able to.
pub(super) const SECRET_MODE: u32 = 0o640;

/// The user and group ID of the daemons' account.
pub fn daemon_account(root: &Sysroot) -> Result<(u32, u32)> {
    let passwd = root.read_text("/etc/passwd")?;
    let ids = passwd.lines().find_map(|line| {
        let after_name = line.strip_prefix(MFS_USER)?.strip_prefix(':')?;
        let mut fields = after_name.split(':').skip(1);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    });

    ids.ok_or_else(|| {
        ErrorClass::Failed.error(format!(
            "/etc/passwd has no account {MFS_USER}: reinstall MooseFS's packages, which create it"
        ))
    })
}

/// The owner and group of a file with a secret: root, who runs this program, and the daemons'
/// group.
pub(super) fn secret_owner(root: &Sysroot) -> Result<(u32, u32)> {
    Ok((geteuid().as_raw(), daemon_account(root)?.1))
}

/// Whether `path` exists, with the owner and the mode of a file with a secret.
pub(super) fn has_secret_access(root: &Sysroot, path: &str) -> Result<bool> {
    let has_mode =
        std::fs::metadata(root.path(path)).is_ok_and(|found| found.mode() & 0o777 == SECRET_MODE);
    Ok(has_mode && is_owned_by(root, path, secret_owner(root)?))
}

/// Whether `path` exists and has this owner and group.
pub(super) fn is_owned_by(root: &Sysroot, path: &str, (user, group): (u32, u32)) -> bool {
    std::fs::metadata(root.path(path)).is_ok_and(|file| file.uid() == user && file.gid() == group)
}
