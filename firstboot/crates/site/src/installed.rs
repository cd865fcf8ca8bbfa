//! The site file of an installed node.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use nix::errno::Errno;

use super::Site;

pub const SITE_FILE: &str = "/etc/cias/site.toml";

/// Marks a server that was removed from a cluster that still exists. Whatever `role.founder` says,
/// it must not create a second one.
pub const NEVER_FOUNDER_MARKER: &str = "/var/lib/cias/never-founds";

/// Reads the site file. If it is missing or not readable, the error says what to do.
pub fn load(root: &Sysroot) -> Result<Site> {
    let path = root.path(SITE_FILE);
    // Check without opening, which would block on a pipe. Anything but a plain file is refused
    // below.
    match nix::unistd::access(&path, nix::unistd::AccessFlags::R_OK) {
        Err(Errno::ENOENT) => {
            return Err(ErrorClass::BadInput.error(format!(
                "{SITE_FILE} is missing, which the installation writes: copy it from another node (mode 0600), then `cias run` goes on; where Proxmox VE was installed by hand, run `cias setup`"
            )));
        }
        Err(Errno::EACCES) => {
            return Err(ErrorClass::Failed.error(format!(
                "{SITE_FILE} holds secrets and only root may read it: use su or sudo"
            )));
        }
        _ => {}
    }

    let mut site = super::load_on_node(&path)?.site;
    if root.exists(NEVER_FOUNDER_MARKER) {
        // Pin the founder to a serial number that no server has.
        site.role.founder_mac = None;
        site.role.founder_serial = Some(NEVER_FOUNDER_MARKER.to_owned());
    }
    Ok(site)
}
