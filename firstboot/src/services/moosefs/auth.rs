//! Authentication of chunkservers at the metadata server (docs/services.md).
//!
//! Every chunkserver of 3.0 and 4 has the code, which does no harm while nobody asks for it. A file in `/etc/pve`
//! says whether the metadata server asks. So turning it on or off changes one side only, and locks nobody out.

use anyhow::Result;

use super::conf::File;
use super::parse::{parse, setting};
use super::{DATA, found, metadata};
use crate::cluster::{self, members};
use crate::host::files;
use crate::host::system::Sysroot;
use crate::site::Site;
use crate::site::region::keyed_hash;

/// The setting with the code, in the files of both daemons.
pub const KEY: &str = "AUTH_CODE";

/// While this file exists, the metadata server refuses chunkservers without the code.
fn marker() -> String {
    format!("{}/chunkserver-auth", cluster::FOLDER)
}

/// The site's code. It follows from the one key that `cias rotate` keeps, so all nodes agree on it at all times.
pub fn code(site: &Site) -> Result<String> {
    let hash = keyed_hash(site.secrets.key_of_disks(), "cias chunkserver", b"")?;
    Ok(hash.map(|byte| format!("{byte:02x}")).concat())
}

/// The code in the text of a configuration file, if it has one.
pub fn code_in(text: &str) -> Option<String> {
    let lines = parse(text);
    let (_, code) = lines
        .iter()
        .filter_map(|line| setting(line))
        .find(|(key, _)| *key == KEY)?;
    Some(code.to_owned())
}

/// The code in this node's `file`, if it has one.
pub fn configured_code(root: &Sysroot, file: File) -> Option<String> {
    code_in(&root.attribute(&file.path())?)
}

/// Must the metadata server ask for the code? While `/etc/pve` cannot tell, this node keeps its setting.
pub fn is_required(root: &Sysroot) -> bool {
    cluster_decision(root).unwrap_or_else(|| configured_code(root, File::Master).is_some())
}

fn cluster_decision(root: &Sysroot) -> Option<bool> {
    if !members::is_mounted(root) {
        return None;
    }
    let exists = |path: &str| root.path(path).try_exists().ok();
    if exists(&marker())? {
        return Some(true);
    }

    // The founder creates the marker together with the file system, and other nodes may be configured before that.
    let names = metadata::names(root, DATA).ok()?;
    let has_metadata = !metadata::known(names.iter().map(String::as_str)).is_empty();
    Some(!exists(&found::record())? && !has_metadata)
}

/// Turns it on or off for the cluster. Each node follows at its next `cias run`.
pub fn set_required(root: &Sysroot, is_required: bool) -> Result<()> {
    let path = root.path(&marker());
    if is_required {
        files::write_shared(
            &path,
            "Chunkservers must authenticate. `cias chunkserver-auth off` removes this file.\n",
        )
    } else {
        files::remove(&path)
    }
}
