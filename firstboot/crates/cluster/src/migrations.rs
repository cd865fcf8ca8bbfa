//! Makes up for what an earlier release has left undone on a node.

use anyhow::Result;
use cias_host::shadow::{self, SHADOW_FILE};
use cias_host::system::Sysroot;
use cias_site::installed;

use crate::site_file::PREVIOUS_SITE_FILE;
use crate::site_file::logins::LoginChanges;

/// Release 0.5.0 took a site file without setting its password. Root then still has the very
/// hash of the previous file, which a password that was set by hand never has.
pub fn undone_login_changes(root: &Sysroot) -> Result<LoginChanges> {
    let mut changes = LoginChanges::default();
    let Some(previous) = root.try_read_text(PREVIOUS_SITE_FILE)? else {
        return Ok(changes);
    };
    let shadow = root.try_read_text(SHADOW_FILE)?.unwrap_or_default();
    if let Some(hash) = shadow::root_hash(&shadow)
        && hash.starts_with('$')
        && previous.contains(hash)
    {
        let wanted = installed::load(root)?.site.root_password_hash;
        changes.password_hash = (wanted != hash).then_some(wanted);
    }
    Ok(changes)
}
