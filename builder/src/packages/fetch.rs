//! `cias-builder packages fetch`: downloads exactly the packages of the lock into a directory that
//! `build` takes.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;

use serde::Serialize;

use super::apt::Apt;
use super::resolve;
use crate::cache::{temp_dir_for_apt, user_cache};
use crate::packages::folders;
use crate::packages::lock::{Locked, RESOLVE};
use crate::progress::{Phase, Progress};
use crate::{copy, quote, runner};

const FETCH: &str = "cias-builder packages fetch";

#[derive(Clone, Debug)]
pub struct Order {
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
pub struct Report {
    /// The directory for `build --packages`.
    pub out: String,
    /// How many packages it holds.
    pub packages: usize,
    /// How many of them had to be downloaded.
    pub downloaded: usize,
    /// The total size of all packages.
    pub bytes: u64,
}

/// Fetches the packages. An interrupted download never leaves a file with a package's name.
pub fn fetch(request: &Order, progress: Progress, interrupt: &Interrupt) -> Result<Report> {
    let result = steps(request, progress, interrupt);
    if result.is_err() {
        // After Ctrl-C, report the interruption: it caused the error.
        interrupt.check()?;
    }
    result
}

fn steps(request: &Order, progress: Progress, interrupt: &Interrupt) -> Result<Report> {
    let (_, lock) = resolve::locked(
        &request.packages,
        &format!("{} packages fetch", quote::program()),
    )?;
    let out = request
        .out
        .clone()
        .unwrap_or_else(|| request.packages.with_extension(""));
    let cache = match &request.cache {
        Some(cache) => cache.clone(),
        None => default_cache(|name| std::env::var_os(name))?,
    };

    let foreign = foreign(&out, &lock.packages)?;
    if !request.force
        && let Some(first) = foreign.first()
    {
        return Err(Class::Refused.error(format!(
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
            "another `{FETCH}` works in {}; wait until it has ended",
            cache.display()
        )
    };
    let _lock = files::lock(&cache.join("lock"), busy)?;

    let runner = runner::interruptible(interrupt);
    let mut fetcher = Shop {
        cache: &cache,
        out: &out,
        interrupt,
        downloaded: 0,
    };
    let bytes = lock.packages.iter().map(|package| package.size).sum();
    let mut phase = progress.phase("fetch", bytes);
    let directory = temp_dir_for_apt(&cache)?;
    let apt = Apt::new(&runner, directory.path())?;
    for package in &lock.packages {
        interrupt.check()?;
        fetcher.fetch(&apt, package, &directory.path().join("part"))?;
        phase.add(package.size);
    }
    phase.done();

    for name in &foreign {
        files::remove(&out.join(name))?;
    }
    let out = out.display().to_string();
    Ok(Report {
        out,
        packages: lock.packages.len(),
        downloaded: fetcher.downloaded,
        bytes,
    })
}

fn default_cache(variable: impl Fn(&str) -> Option<std::ffi::OsString>) -> Result<PathBuf> {
    let directory = user_cache(variable).map(|cache| cache.join("packages"));
    directory.ok_or_else(|| {
        Class::Usage.error(
            "found neither XDG_CACHE_HOME nor HOME, wanted a directory for downloads: give \
             --cache DIR",
        )
    })
}

/// Packages in `out` that are not among `packages`.
fn foreign(out: &Path, packages: &[Locked]) -> Result<Vec<String>> {
    let ours: BTreeSet<&str> = packages
        .iter()
        .map(|package| package.file.as_str())
        .collect();
    let entries = match std::fs::read_dir(out) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            return Err(Class::BadInput.error(format!(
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
        if folders::is_package(Path::new(&name)) && !ours.contains(name.as_str()) {
            found.push(name);
        }
    }
    found.sort();
    Ok(found)
}

struct Shop<'a> {
    cache: &'a Path,
    out: &'a Path,
    interrupt: &'a Interrupt,
    downloaded: usize,
}

impl Shop<'_> {
    /// Puts `package` into the output directory, unless it is there. A download goes to `part`
    /// first.
    fn fetch(&mut self, apt: &Apt, package: &Locked, part: &Path) -> Result<()> {
        let cached = self.cache.join(format!("{}.deb", package.sha256));
        let target = self.out.join(&package.file);
        if self.is(&target, package)? {
            return Ok(());
        }
        if !self.is(&cached, package)? {
            self.download(apt, package, part)?;
            copy_to(part, &cached)?;
            files::remove(part)?;
            self.downloaded += 1;
        }
        copy_to(&cached, &target)
    }

    fn download(&self, apt: &Apt, package: &Locked, part: &Path) -> Result<()> {
        let Locked {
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
            return Err(Class::Failed.error(format!(
                "{name} {version}: found no {uri} ({}), wanted it as the lock says: try again \
                 when {source} answers, or run `{RESOLVE}` again if it has another version now",
                output.complaint()
            )));
        }

        let (found, bytes) = self.measure(part)?;
        if (found.as_str(), bytes) == (sha256.as_str(), *size) {
            return Ok(());
        }

        Err(Class::BadInput.error(format!(
            "{name} {version}: found {bytes} bytes with the SHA-256 {found} at {uri}, wanted \
             {size} bytes with {sha256} as the lock says: the file was changed, find out why \
             before you run `{RESOLVE}` again"
        )))
    }

    /// Whether the file at `path` has the size and the SHA-256 of `package`.
    fn is(&self, path: &Path, package: &Locked) -> Result<bool> {
        match path.metadata() {
            Ok(found) if found.is_file() && found.len() == package.size => {
                Ok(self.measure(path)?.0 == package.sha256)
            }
            _ => Ok(false),
        }
    }

    fn measure(&self, path: &Path) -> Result<(String, u64)> {
        let mut file = File::open(path).with_context(|| format!("reading {}", path.display()))?;
        copy::hash(&mut file, self.interrupt, &mut Phase::silent())
            .with_context(|| format!("reading {}", path.display()))
    }
}

fn copy_to(from: &Path, to: &Path) -> Result<()> {
    files::write_by(to, 0o644, |file| {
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
            assert!(found.is_ok() || Class::of(&found.unwrap_err()) == Class::Usage);
        }
    }
}
