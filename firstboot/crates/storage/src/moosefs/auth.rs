//! Authentication of chunkservers at the metadata server (docs/dev/storage.md).
//!
//! Every chunkserver of 3.0 and 4 is configured with the code, which is harmless while the metadata
//! server does not require it. The marker file [`CHUNKSERVER_AUTH`] says whether it does. Turning
//! authentication on or off therefore changes one side only, and locks nobody out.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{files, hex};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::CHUNKSERVER_AUTH;
use cias_site::Site;
use cias_site::region::keyed_hash;

use super::config_file::{ConfigFile, normalized_lines, split_setting};
use super::creation;

/// The setting that holds the code, in the configuration of both daemons.
pub(crate) const AUTH_CODE_KEY: &str = "AUTH_CODE";

/// Derives the site's code from the one key that `cias rotate` leaves unchanged, so that all nodes
/// agree on the code at all times.
pub fn site_auth_code(site: &Site) -> Result<String> {
    let hash = keyed_hash(site.secrets.data_disk_key(), "cias chunkserver", b"")?;
    Ok(hex::encode(hash))
}

/// The code in the text of a configuration file, if it has one.
pub(crate) fn parse_auth_code(text: &str) -> Option<String> {
    let lines = normalized_lines(text);
    let (_, code) = lines
        .iter()
        .filter_map(|line| split_setting(line))
        .find(|(key, _)| *key == AUTH_CODE_KEY)?;
    Some(code.to_owned())
}

/// The code in this node's `file`, if it has one.
pub fn configured_code(root: &Sysroot, file: ConfigFile) -> Option<String> {
    parse_auth_code(&root.read_trimmed(&file.path())?)
}

/// Whether the metadata server must require the code. While `/etc/pve` is unavailable, this node
/// keeps its current setting.
pub(crate) fn is_required(root: &Sysroot) -> bool {
    cluster_setting(root).unwrap_or_else(|| configured_code(root, ConfigFile::Master).is_some())
}

/// What `/etc/pve` says about requiring the code, or `None` if that cannot be read.
fn cluster_setting(root: &Sysroot) -> Option<bool> {
    // The founder creates the marker together with the file system, and other nodes may be
    // configured before that. So a cluster that has no file system yet requires the code.
    let is_new = creation::is_still_to_begin(root)?;
    Some(is_new || root.path(CHUNKSERVER_AUTH).try_exists().ok()?)
}

/// Turns authentication on or off for the cluster. Each node follows at its next `cias run`.
pub fn set_required(root: &Sysroot, is_required: bool) -> Result<()> {
    let path = root.path(CHUNKSERVER_AUTH);
    if is_required {
        pmxcfs::write_shared(
            &path,
            "Chunkservers must authenticate. `cias chunkserver-auth off` removes this file.\n",
        )
    } else {
        files::remove(&path)
    }
}
