//! `cias-builder packages fetch`: downloads exactly the packages of the lock into a directory that
//! `build` takes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use serde::Serialize;

use super::apt::PrivateApt;
use super::args::FetchArgs;
use super::cache::{PackageCache, copy_to};
use super::resolve;
use crate::io::cache::{temp_dir_for_apt, user_cache};
use crate::io::progress::ProgressPhase;
use crate::io::{quote, runner};
use crate::payload::local_debs;
use crate::payload::lock::{LockedPackage, RESOLVE_COMMAND};

const FETCH_COMMAND: &str = "cias-builder packages fetch";

#[derive(Debug, Serialize)]
pub struct FetchReport {
    /// The directory for `build --packages`.
    pub out: String,
    /// How many packages it holds.
    pub packages: usize,
    /// How many of them had to be downloaded.
    pub(crate) downloaded: usize,
    /// The total size of all packages.
    pub bytes: u64,
}

/// Fetches the packages. An interrupted download never leaves a file with a package's name.
pub fn fetch(args: &FetchArgs, interrupt: &Interrupt) -> Result<FetchReport> {
    runner::blame_interruption(fetch_locked(args, interrupt), interrupt)
}

fn fetch_locked(args: &FetchArgs, interrupt: &Interrupt) -> Result<FetchReport> {
    let command = format!("{} packages fetch", quote::own_command());
    let lock = resolve::load_current_lock(&args.file, &command)?;
    let out = args
        .out
        .clone()
        .unwrap_or_else(|| args.file.with_extension(""));
    let cache = match &args.cache {
        Some(cache) => cache.clone(),
        None => default_cache(|name| std::env::var_os(name))?,
    };

    let foreign = unlisted_packages(&out, &lock.packages)?;
    if !args.force
        && let Some(first) = foreign.first()
    {
        return Err(ErrorClass::Refused.error(format!(
            "{} holds {} packages that the lock does not name, such as {first}, and `build` \
             would add them: give --force to remove them, or another --out",
            out.display(),
            foreign.len()
        )));
    }

    for directory in [&cache, &out] {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("making {}", directory.display()))?;
    }

    let busy = || {
        format!(
            "another `{FETCH_COMMAND}` works in {}; wait until it has ended",
            cache.display()
        )
    };
    let cache = PackageCache {
        directory: &cache,
        relock_advice: &format!("run `{RESOLVE_COMMAND}` again"),
        interrupt,
    };
    let _lock = files::try_lock(&cache.mutex_path(), busy)?;

    let runner = runner::interruptible(interrupt);
    let mut downloaded = 0;
    let bytes = lock.packages.iter().map(|package| package.size).sum();
    let mut phase = ProgressPhase::start("fetch", bytes);
    let directory = temp_dir_for_apt(cache.directory)?;
    let apt = PrivateApt::new(&runner, directory.path())?;
    for package in &lock.packages {
        interrupt.check()?;
        let target = out.join(&package.file);
        if !cache.is_intact_copy(&target, package)? {
            let was_downloaded = cache.ensure(&apt, package, &directory.path().join("part"))?;
            downloaded += usize::from(was_downloaded);
            copy_to(&cache.path_of(package), &target)?;
        }
        phase.add(package.size);
    }
    phase.finish();

    for name in &foreign {
        files::remove(&out.join(name))?;
    }
    let out = out.display().to_string();
    Ok(FetchReport {
        out,
        packages: lock.packages.len(),
        downloaded,
        bytes,
    })
}

fn default_cache(variable: impl Fn(&str) -> Option<std::ffi::OsString>) -> Result<PathBuf> {
    let problem = "downloads cannot be cached: give --cache DIR";
    Ok(user_cache(variable, problem)?.join("packages"))
}

/// Packages in `out` that are not among `packages`.
fn unlisted_packages(out: &Path, packages: &[LockedPackage]) -> Result<Vec<String>> {
    let ours: BTreeSet<&str> = packages
        .iter()
        .map(|package| package.file.as_str())
        .collect();
    let entries = match std::fs::read_dir(out) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            return Err(ErrorClass::BadInput.error(format!(
                "cannot use {} as a directory ({error}): give another --out",
                out.display()
            )));
        }
    };
    let mut found = Vec::new();
    for entry in entries {
        let name = entry
            .with_context(|| format!("listing {}", out.display()))?
            .file_name();
        let name = name.to_string_lossy().into_owned();
        if local_debs::is_package(Path::new(&name)) && !ours.contains(name.as_str()) {
            found.push(name);
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_where_the_user_keeps_caches() {
        for (xdg, home, wanted) in [
            ("/x", "/home/a", Some("/x/cias-builder/packages")),
            (
                "relative",
                "/home/a",
                Some("/home/a/.cache/cias-builder/packages"),
            ),
            ("", "", None),
        ] {
            let found = default_cache(|name| Some(if name == "HOME" { home } else { xdg }.into()));
            assert_eq!(found.as_ref().ok().and_then(|path| path.to_str()), wanted);
            assert!(found.is_ok() || ErrorClass::of(&found.unwrap_err()) == ErrorClass::Usage);
        }
    }
}
