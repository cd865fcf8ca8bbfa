//! `cias-builder packages fetch`: downloads exactly the packages of the lock into a directory that
//! `build` takes.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use serde::Serialize;

use super::apt::PrivateApt;
use super::resolve;
use crate::io::cache::{temp_dir_for_apt, user_cache};
use crate::io::progress::{Progress, ProgressPhase};
use crate::io::{copy, quote, runner};
use crate::payload::local_debs;
use crate::payload::lock::{LockedPackage, RESOLVE_COMMAND};

const FETCH_COMMAND: &str = "cias-builder packages fetch";

#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// `packages.toml`.
    pub packages: PathBuf,
    /// Where the packages go; without it, the path of `packages.toml` without its extension.
    pub out: Option<PathBuf>,
    /// Where downloads are kept for the next run.
    pub cache: Option<PathBuf>,
    /// Remove other packages from the directory.
    pub force: bool,
}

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
pub fn fetch(
    request: &FetchRequest,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<FetchReport> {
    let result = fetch_locked(request, progress, interrupt);
    if result.is_err() {
        // After Ctrl-C, report the interruption: it caused the error.
        interrupt.check()?;
    }
    result
}

fn fetch_locked(
    request: &FetchRequest,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<FetchReport> {
    let (_, lock) = resolve::load_current_lock(
        &request.packages,
        &format!("{} packages fetch", quote::own_command()),
    )?;
    let out = request
        .out
        .clone()
        .unwrap_or_else(|| request.packages.with_extension(""));
    let cache = match &request.cache {
        Some(cache) => cache.clone(),
        None => default_cache(|name| std::env::var_os(name))?,
    };

    let foreign = unlisted_packages(&out, &lock.packages)?;
    if !request.force
        && let Some(first) = foreign.first()
    {
        return Err(ErrorClass::Refused.error(format!(
            "{}: found {} packages that the lock does not name, such as {first}, wanted none, as \
             `build` would take them: give --force to remove them, or another --out",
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
    let _lock = files::try_lock(&cache.join("lock"), busy)?;

    let runner = runner::interruptible(interrupt);
    let mut fetcher = Fetcher {
        cache: &cache,
        out: &out,
        interrupt,
        downloaded: 0,
    };
    let bytes = lock.packages.iter().map(|package| package.size).sum();
    let mut phase = progress.start_phase("fetch", bytes);
    let directory = temp_dir_for_apt(&cache)?;
    let apt = PrivateApt::new(&runner, directory.path())?;
    for package in &lock.packages {
        interrupt.check()?;
        fetcher.fetch(&apt, package, &directory.path().join("part"))?;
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
        downloaded: fetcher.downloaded,
        bytes,
    })
}

fn default_cache(variable: impl Fn(&str) -> Option<std::ffi::OsString>) -> Result<PathBuf> {
    let directory = user_cache(variable).map(|cache| cache.join("packages"));
    directory.ok_or_else(|| {
        ErrorClass::Usage.error(
            "found neither XDG_CACHE_HOME nor HOME, wanted a directory for downloads: give \
             --cache DIR",
        )
    })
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
                "{}: {error}, wanted a directory: give another --out",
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

struct Fetcher<'a> {
    cache: &'a Path,
    out: &'a Path,
    interrupt: &'a Interrupt,
    downloaded: usize,
}

impl Fetcher<'_> {
    /// Puts `package` into the output directory, unless it is there. A download goes to `part`
    /// first.
    fn fetch(&mut self, apt: &PrivateApt, package: &LockedPackage, part: &Path) -> Result<()> {
        let cached = self.cache.join(format!("{}.deb", package.sha256));
        let target = self.out.join(&package.file);
        if self.is_intact_copy(&target, package)? {
            return Ok(());
        }
        if !self.is_intact_copy(&cached, package)? {
            self.download(apt, package, part)?;
            copy_to(part, &cached)?;
            files::remove(part)?;
            self.downloaded += 1;
        }
        copy_to(&cached, &target)
    }

    fn download(&self, apt: &PrivateApt, package: &LockedPackage, part: &Path) -> Result<()> {
        let LockedPackage {
            name,
            version,
            uri,
            size,
            sha256,
            source,
            ..
        } = package;
        let output = apt.download(uri, part)?;
        if output.code != 0 {
            return Err(ErrorClass::Failed.error(format!(
                "{name} {version}: found no {uri} ({}), wanted it as the lock says: try again \
                 when {source} answers, or run `{RESOLVE_COMMAND}` again if it has another version now",
                output.stderr_summary()
            )));
        }

        let (found, bytes) = self.hash_file(part)?;
        if (found.as_str(), bytes) == (sha256.as_str(), *size) {
            return Ok(());
        }

        Err(ErrorClass::BadInput.error(format!(
            "{name} {version}: found {bytes} bytes with the SHA-256 {found} at {uri}, wanted \
             {size} bytes with {sha256} as the lock says: the file was changed, find out why \
             before you run `{RESOLVE_COMMAND}` again"
        )))
    }

    /// Whether the file at `path` has the size and the SHA-256 of `package`.
    fn is_intact_copy(&self, path: &Path, package: &LockedPackage) -> Result<bool> {
        match path.metadata() {
            Ok(found) if found.is_file() && found.len() == package.size => {
                Ok(self.hash_file(path)?.0 == package.sha256)
            }
            _ => Ok(false),
        }
    }

    fn hash_file(&self, path: &Path) -> Result<(String, u64)> {
        let mut file = File::open(path).with_context(|| format!("reading {}", path.display()))?;
        copy::hash_reader(&mut file, self.interrupt, &mut ProgressPhase::silent())
            .with_context(|| format!("reading {}", path.display()))
    }
}

fn copy_to(from: &Path, to: &Path) -> Result<()> {
    files::write_with(to, 0o644, |file| {
        let mut source = File::open(from).with_context(|| format!("reading {}", from.display()))?;
        std::io::copy(&mut source, file).context("copying it")?;
        Ok(())
    })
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
