//! Gets the packages that `build` takes from Debian: resolves them against the ISO once, locks the
//! result in the cache, and from then on needs no network.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;

use super::apt::PrivateApt;
use super::cache::PackageCache;
use super::resolve::{fetch_index, resolve_request};
use crate::formats::iso9660::IsoImage;
use crate::image::plan::{AddedFile, FileRange, PACKAGES_DIR};
use crate::io::cache::{temp_dir_for_apt, user_cache};
use crate::io::copy::hash_bytes;
use crate::io::{output, quote, runner};
use crate::payload::base_system::BaseSystem;
use crate::payload::installed::StockPackages;
use crate::payload::local_debs::LocalDeb;
use crate::payload::lock::PackageLock;
use crate::payload::mirrors;
use crate::payload::request::{AptSource, PackageRequest, parse_uri};

/// Debian's archive keys, on the ISO and on a host with the package debian-archive-keyring.
const KEYRING_PATHS: [&str; 2] = [
    "/usr/share/keyrings/debian-archive-keyring.pgp",
    "/usr/share/keyrings/debian-archive-keyring.gpg",
];

/// What a build wants from Debian.
pub(crate) struct DebianRequest<'a> {
    pub(crate) image: &'a IsoImage,
    /// The user's packages, which count as installed.
    pub(crate) given: &'a [LocalDeb],
    pub(crate) suite: &'a str,
    pub(crate) packages: &'a [&'a str],
    /// The value of `--mirror`.
    pub(crate) mirror: Option<&'a str>,
}

/// The wanted packages, and those that they need on the ISO. Their content stays in the cache.
pub(crate) fn obtain(request: &DebianRequest, interrupt: &Interrupt) -> Result<Vec<AddedFile>> {
    let directory = cache_directory()?;
    let lock_path = directory.join(format!("locks/{}.lock", request.cache_key()?));
    let cache = PackageCache {
        directory: &directory,
        relock_advice: &format!("remove {} and build again", quote::path(&lock_path)),
        interrupt,
    };

    if let Some(lock) = request.existing_lock(&lock_path, &cache)?
        && is_cached(&cache, &lock)?
    {
        log::debug!("Debian's packages are those of {}", lock_path.display());
        return Ok(cached_files(&cache, &lock));
    }

    let lock = fill_cache(request, &lock_path, &cache);
    // After Ctrl-C, report the interruption: it caused the error.
    interrupt.check()?;
    let lock = lock.with_context(|| {
        format!(
            "fetching {} of Debian {} (--mirror URL names another mirror)",
            request.packages.join(", "),
            request.suite
        )
    })?;
    Ok(cached_files(&cache, &lock))
}

fn cache_directory() -> Result<PathBuf> {
    let problem = "Debian's packages cannot be cached: set one of them";
    let cache = user_cache(|name| std::env::var_os(name), problem)?;
    Ok(cache.join("packages"))
}

/// Whether the cache has each package of `lock` intact.
fn is_cached(cache: &PackageCache, lock: &PackageLock) -> Result<bool> {
    for package in &lock.packages {
        if !cache.is_intact_copy(&cache.path_of(package), package)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn cached_files(cache: &PackageCache, lock: &PackageLock) -> Vec<AddedFile> {
    let files = lock.packages.iter().map(|package| AddedFile {
        sha256: package.sha256.clone().into(),
        on_disk: Some(FileRange {
            path: cache.path_of(package),
            offset: 0,
            bytes: package.size,
        }),
        ..AddedFile::package(&package.file, Vec::new())
    });
    files.collect()
}

/// Resolves unless there is a lock, and downloads what the cache lacks. A new lock is written last,
/// so that a failed first attempt does not tie later builds to its mirror.
fn fill_cache(
    request: &DebianRequest,
    lock_path: &Path,
    cache: &PackageCache,
) -> Result<PackageLock> {
    let locks = cache.directory.join("locks");
    std::fs::create_dir_all(&locks).with_context(|| format!("making {}", locks.display()))?;
    // Another build may be fetching the same packages. Its lock is there once it has finished.
    let _mutex = cache
        .interrupt
        .exit_on_signal_during(|| files::lock_blocking(&cache.mutex_path()))?;

    let runner = runner::interruptible(cache.interrupt);
    // apt's unprivileged user may be unable to enter the cache.
    let work = temp_dir_for_apt(&std::env::temp_dir())?;
    let apt = PrivateApt::new(&runner, work.path())?.with_access_of_host()?;

    let lock = match request.existing_lock(lock_path, cache)? {
        Some(lock) => lock,
        None => request.resolve(&runner, work.path(), cache.interrupt)?,
    };
    let part = work.path().join("part");
    for package in &lock.packages {
        cache.interrupt.check()?;
        cache.ensure(&apt, package, &part)?;
    }

    lock.write(lock_path)?;
    log::info!(
        "fetched {} packages of Debian; later builds take the same, as {} lists them",
        lock.packages.len(),
        lock_path.display()
    );
    Ok(lock)
}

impl DebianRequest<'_> {
    /// Identifies what is wanted and what is there already. The mirror does not count, so that a
    /// build without a network need not know it.
    fn cache_key(&self) -> Result<String> {
        let mut lines = vec![format!("{} {}", self.suite, self.packages.join(" "))];
        for package in BaseSystem::open(self.image)?.packages()? {
            let (name, version) = (package.field("Package"), package.field("Version"));
            lines.push(format!("{name} {version}"));
        }
        for entry in self.image.children(PACKAGES_DIR) {
            lines.push(format!("{} {}", entry.name(), entry.size()));
        }
        for deb in self.given {
            lines.push(format!("{} {}", deb.file_name, deb.bytes.len()));
        }
        Ok(hash_bytes(lines.join("\n").as_bytes())[..16].to_owned())
    }

    /// The lock of an earlier build, unless `--mirror` now names another mirror than it had.
    fn existing_lock(&self, path: &Path, cache: &PackageCache) -> Result<Option<PackageLock>> {
        if !path.exists() {
            return Ok(None);
        }
        let lock = PackageLock::load(path).map_err(|error| {
            log::debug!("{error:#}");
            ErrorClass::BadInput.error(format!(
                "the lock of Debian's packages is damaged: {}",
                cache.relock_advice
            ))
        })?;

        let is_current = match self.mirror_of_option()? {
            Some(mirror) => lock.request == self.for_apt(mirror, Vec::new()).id()?,
            None => true,
        };
        Ok(is_current.then_some(lock))
    }

    fn resolve(
        &self,
        runner: &dyn Runner,
        work: &Path,
        interrupt: &Interrupt,
    ) -> Result<PackageLock> {
        let base = BaseSystem::open(self.image)?;
        let keyring = work.join("debian-keyring");
        files::write(&keyring, debian_keyring(&base)?, 0o644)?;
        let candidates = self.candidate_mirrors(runner, &base)?;
        let (apt, request, index) = mirrors::try_each(&candidates, |mirror| {
            interrupt.check()?;
            // Each mirror gets an apt of its own, so that nothing of a refused one is used.
            let root = work.join(hash_bytes(mirror.as_bytes()));
            let apt = PrivateApt::new(runner, &root)?.with_access_of_host()?;
            let request = self.for_apt(mirror.to_owned(), vec![keyring.clone()]);
            let index = fetch_index(&apt, &request, interrupt)?;
            Ok((apt, request, index))
        })?;

        let mut system = StockPackages::read(self.image)?;
        system.add_user_packages(self.given)?;
        let resolution = resolve_request(&apt, &request, &index, &system, "the ISO", interrupt)?;
        for note in resolution.notes() {
            output::note(&note);
        }
        Ok(PackageLock {
            request: request.id()?,
            packages: resolution.packages,
        })
    }

    fn for_apt(&self, mirror: String, keys: Vec<PathBuf>) -> PackageRequest {
        PackageRequest {
            profile: None,
            packages: self.packages.iter().map(|&name| name.to_owned()).collect(),
            sources: vec![AptSource {
                name: "debian".to_owned(),
                uri: mirror,
                suite: self.suite.to_owned(),
                components: vec!["main".to_owned()],
                keys,
                allow_expired: false,
                allow_sha1: false,
            }],
        }
    }

    fn mirror_of_option(&self) -> Result<Option<String>> {
        let parsed = self.mirror.map(parse_uri).transpose();
        parsed.map_err(|wanted| {
            ErrorClass::Usage.error(format!("--mirror: the value must be {wanted}"))
        })
    }

    /// The host's mirrors go before the ISO's, because this host is known to reach them.
    fn candidate_mirrors(&self, runner: &dyn Runner, base: &BaseSystem) -> Result<Vec<String>> {
        if let Some(mirror) = self.mirror_of_option()? {
            return Ok(vec![mirror]);
        }

        let mut configured = mirrors::of_host(runner);
        configured.extend(base.debian_mirror(self.suite)?);
        let usable = configured.into_iter().filter_map(|uri| {
            // apt also knows `file:/path`, and methods that have no address to put into a lock.
            let uri = match uri.strip_prefix("file:") {
                Some(path) => format!("file:///{}", path.trim_start_matches('/')),
                None => uri,
            };
            parse_uri(&uri).ok()
        });
        Ok(usable.collect())
    }
}

/// The keys that the installed nodes will trust. This host's serve if the ISO has none.
fn debian_keyring(base: &BaseSystem) -> Result<Vec<u8>> {
    for path in KEYRING_PATHS {
        if let Some(keys) = base.read_file(path)? {
            return Ok(keys);
        }
    }

    let of_host = KEYRING_PATHS
        .iter()
        .find_map(|path| std::fs::read(path).ok());
    of_host.ok_or_else(|| {
        ErrorClass::BadInput.error(format!(
            "Debian's keyring {} is neither on the ISO nor on this host: install the package \
             debian-archive-keyring",
            KEYRING_PATHS[1]
        ))
    })
}
