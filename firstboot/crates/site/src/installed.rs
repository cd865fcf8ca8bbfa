//! The site file of an installed node.

use anyhow::Result;
use nix::errno::Errno;

use super::Site;
use cias_host::outcome::Class;
use cias_host::system::Sysroot;

/// Its path.
pub const FILE: &str = "/etc/cias/site.toml";

/// This file exists on a server that was removed from its cluster, which lives on. Whatever `role.founder` says, it founds no second one.
pub const NEVER_FOUNDS: &str = "/var/lib/cias/never-founds";

/// Reads the site file. If it is missing or not readable, the error says what to do.
pub fn load(root: &Sysroot) -> Result<Site> {
    let path = root.path(FILE);
    // Checked without opening it, as opening a pipe would wait for its writer. What is not a plain file is
    // refused when it is read.
    match nix::unistd::access(&path, nix::unistd::AccessFlags::R_OK) {
        Err(Errno::ENOENT) => {
            return Err(Class::BadInput.error(format!(
                "{FILE} is missing, which the installation writes: copy it from another node (mode 0600), then `cias run` goes on; where Proxmox VE was installed by hand, run `cias setup`"
            )));
        }
        Err(Errno::EACCES) => {
            return Err(Class::Failed.error(format!(
                "{FILE} holds secrets and only root may read it: use su or sudo"
            )));
        }
        _ => {}
    }
    let mut site = super::load_of_node(&path)?.site;
    if root.has(NEVER_FOUNDS) {
        (site.role.founder_mac, site.role.founder_serial) = (None, Some(NEVER_FOUNDS.to_owned()));
    }
    Ok(site)
}
