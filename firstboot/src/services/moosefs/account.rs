//! The system account that the `MooseFS` daemons run as.

use std::os::unix::fs::MetadataExt;

use anyhow::Result;

use super::USER;
use crate::host::outcome::Class;
use crate::host::system::Sysroot;

/// The user and group ID of the daemons' account.
pub fn account(root: &Sysroot) -> Result<(u32, u32)> {
    let passwd = root.text("/etc/passwd")?;
    let ids = passwd.lines().find_map(|line| {
        let after_name = line.strip_prefix(USER)?.strip_prefix(':')?;
        let mut fields = after_name.split(':').skip(1);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    });

    ids.ok_or_else(|| {
        Class::Failed.error(format!(
            "/etc/passwd: found no account {USER}, wanted the one that MooseFS's packages make: \
             reinstall them"
        ))
    })
}

/// Whether `path` exists and has this owner and group.
pub(super) fn is_owned(root: &Sysroot, path: &str, (user, group): (u32, u32)) -> bool {
    std::fs::metadata(root.path(path)).is_ok_and(|file| file.uid() == user && file.gid() == group)
}
