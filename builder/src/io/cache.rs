//! The directories in which downloads are made and kept.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use tempfile::TempDir;

/// This program's cache, by the XDG base directory specification. `env_var` reads the environment.
/// `problem` tells the user what follows if there is no cache, and what to do.
pub(crate) fn user_cache(
    env_var: impl Fn(&str) -> Option<OsString>,
    problem: &str,
) -> Result<PathBuf> {
    let absolute_path_in = |name| {
        env_var(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let cache = absolute_path_in("XDG_CACHE_HOME")
        .or_else(|| Some(absolute_path_in("HOME")?.join(".cache")))
        .ok_or_else(|| {
            ErrorClass::Usage.error(format!(
                "neither XDG_CACHE_HOME nor HOME is set, so {problem}"
            ))
        })?;
    Ok(cache.join("cias-builder"))
}

/// A directory in `parent` that is removed on drop. Its mode lets apt's unprivileged user enter it.
pub(crate) fn temp_dir_for_apt(parent: &Path) -> Result<TempDir> {
    readable_temp_dir(parent, ".cias-packages-")
}

/// A temporary directory in `parent` that every user may enter.
pub(crate) fn readable_temp_dir(parent: &Path, prefix: &str) -> Result<TempDir> {
    tempfile::Builder::new()
        .prefix(prefix)
        .permissions(Permissions::from_mode(0o755))
        .tempdir_in(parent)
        .with_context(|| format!("making a temporary directory in {}", parent.display()))
}
