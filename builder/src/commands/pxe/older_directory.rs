//! The netboot directory that `pxe --force` replaces.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::{Context, Result};
use nix::fcntl::Flock;
use rustix::fs::{Access, access};

use super::directory::{self, NetbootDir, PRIVATE_DIR};
use super::ownership;

pub(crate) struct OlderDirectory<'a> {
    path: &'a Path,
    /// A running `serve` would go on with the boot check of the older build.
    _serve_lock: Flock<File>,
}

impl<'a> OlderDirectory<'a> {
    /// Makes sure that the directory at `path` can be replaced without a trace, and keeps `serve`
    /// out of it. Returns `None` if there is nothing to keep.
    pub(crate) fn claim(path: &'a Path) -> Result<Option<Self>> {
        Self::try_claim(path).map_err(|error| ownership::explain_permission_error(path, error))
    }

    fn try_claim(path: &'a Path) -> Result<Option<Self>> {
        if !path.join(PRIVATE_DIR).is_dir() {
            return Ok(None);
        }

        require_removable(path)?;
        let serve_lock = directory::take_serve_lock(path, || {
            format!(
                "`pxe serve` is serving {}; stop it, replace the directory, and start it again",
                path.display()
            )
        })?;
        // An unreadable list should be reported before the image is copied.
        directory::server_list_in(path).read()?;

        Ok(Some(Self {
            path,
            _serve_lock: serve_lock,
        }))
    }

    /// Copies the list of servers, so that the new directory knows which of them are installed.
    pub(crate) fn copy_server_list_to(&self, new: &NetbootDir) -> Result<()> {
        let mut servers = directory::server_list_in(self.path).read()?;

        // The region has the build id and the site file. A corrected site file keeps the build id.
        let new_region = new.read_site_region()?;
        let is_same_iso = NetbootDir::open(self.path)
            .and_then(|old| old.read_site_region())
            .is_ok_and(|old_region| old_region == new_region);
        for server in servers.values_mut() {
            server.has_new_iso |= !is_same_iso && server.attempts_left == 0;
        }
        new.server_list().update(|copy| *copy = servers)
    }
}

/// Fails unless this user may empty `directory` and all below it.
fn require_removable(directory: &Path) -> Result<()> {
    let context = || format!("replacing {}", directory.display());
    access(directory, Access::WRITE_OK)
        .map_err(io::Error::from)
        .with_context(context)?;

    for entry in std::fs::read_dir(directory).with_context(context)? {
        let entry = entry.with_context(context)?;
        if entry.file_type().with_context(context)?.is_dir() {
            require_removable(&entry.path())?;
        }
    }
    Ok(())
}
