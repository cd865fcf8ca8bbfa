//! `cias-builder packages resolve`: finds all packages that the wanted ones need on this image, and
//! writes the lock.

use std::path::Path;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use debversion::Version;
use serde::Serialize;

use super::apt::PrivateApt;
use super::index::{ListedPackage, PackageIndex};
use crate::io::cache::temp_dir_for_apt;
use crate::io::{host_tools, quote, runner};
use crate::payload::closure::UnpackedDeb;
use crate::payload::installed::StockPackages;
use crate::payload::lock::{LockedPackage, PackageLock, RESOLVE_COMMAND};
use crate::payload::request::{AptSource, PackageRequest, name_of};
use crate::payload::{closure, lock, naming, request};
use crate::source::stock_iso::StockIso;

#[derive(Debug, Serialize)]
pub struct ResolveReport {
    /// The file that was written.
    pub lock: String,
    #[serde(flatten)]
    pub resolution: Resolution,
}

/// What a request comes to on an image.
#[derive(Debug, Serialize)]
pub struct Resolution {
    /// The packages to add, sorted by name.
    pub packages: Vec<LockedPackage>,
    /// Wanted packages that the image has.
    pub present: Vec<String>,
    /// Packages of the image that are replaced: name, old and new version. In JSON each is an
    /// array.
    pub replaced: Vec<(String, String, String)>,
}

/// Resolves the file at `packages` against the image at `iso`.
pub fn resolve(packages: &Path, iso: &Path, interrupt: &Interrupt) -> Result<ResolveReport> {
    runner::blame_interruption(resolve_and_lock(packages, iso, interrupt), interrupt)
}

fn resolve_and_lock(packages: &Path, iso: &Path, interrupt: &Interrupt) -> Result<ResolveReport> {
    let command = format!(
        "{} packages resolve --iso {}",
        quote::own_command(),
        quote::path(iso)
    );
    let request = request::load(packages, &command)?;
    let system = StockPackages::read(&StockIso::open(iso)?.image)?;

    let runner = runner::interruptible(interrupt);
    let apt_root = temp_dir_for_apt(&std::env::temp_dir())?;
    let apt = PrivateApt::new(&runner, apt_root.path())?;
    host_tools::GPGV.locate()?;
    let shown = quote::shown(packages);
    let index = fetch_index(&apt, &request, interrupt)?;
    let resolution = resolve_request(&apt, &request, &index, &system, &shown, interrupt)?;

    let path = lock::lock_path(packages);
    let lock = PackageLock {
        request: request.id()?,
        packages: resolution.packages.clone(),
    };
    lock.write(&path)?;
    Ok(ResolveReport {
        lock: path.display().to_string(),
        resolution,
    })
}

/// Finds all packages that `request` needs on top of `system`. Messages call the request `shown`.
pub(crate) fn resolve_request(
    apt: &PrivateApt,
    request: &PackageRequest,
    index: &PackageIndex,
    system: &StockPackages,
    shown: &str,
    interrupt: &Interrupt,
) -> Result<Resolution> {
    apt.set_installed(&system.dpkg_status())?;

    let resolver = Resolver {
        request,
        system,
        index,
        file_name: shown,
    };
    let (wanted, present) = resolver.split_requested()?;
    let changes = if wanted.is_empty() {
        Vec::new()
    } else {
        resolver.simulate_install(apt, wanted)?
    };
    let (mut locked, added) = resolver.lock_packages(&changes)?;
    let replaced = resolver.replaced_packages(&changes)?;

    let is_replaced = |package: &UnpackedDeb| {
        replaced
            .iter()
            .any(|(name, ..)| name == package.control.field("Package"))
    };
    let (outdated, image): (Vec<_>, Vec<_>) =
        system.unconditional().cloned().partition(is_replaced);
    closure::check_relations(&system.base, &image, &outdated, &added)
        .with_context(|| format!("checking what {shown} asks for"))?;

    interrupt.check()?;
    locked.sort();
    Ok(Resolution {
        packages: locked,
        present,
        replaced,
    })
}

/// Fetches the package lists of all sources.
pub(crate) fn fetch_index(
    apt: &PrivateApt,
    request: &PackageRequest,
    interrupt: &Interrupt,
) -> Result<PackageIndex> {
    let mut index = PackageIndex::default();
    for (number, source) in request.sources.iter().enumerate() {
        log::info!("asking {}: {}", source.name, source.uri);
        let earlier_files = apt.fetched_files()?;
        update_source(apt, number, source)?;

        let mut release = String::new();
        for path in apt.fetched_files()?.difference(&earlier_files) {
            let name = path.to_string_lossy();
            if name.ends_with("Release") {
                let bytes = std::fs::read(path).with_context(|| format!("reading {name}"))?;
                release.push_str(&String::from_utf8_lossy(&bytes));
            } else if name.ends_with("_Packages") {
                index.add(number, path)?;
            }
        }
        require_components(source, &release)?;
        interrupt.check()?;
    }
    Ok(index)
}

/// Fetches a source's lists. If apt refuses the source, the error says which setting would help.
fn update_source(apt: &PrivateApt, number: usize, source: &AptSource) -> Result<()> {
    let output = apt.update(number, source)?;
    if output.code == 0 {
        return Ok(());
    }

    let name = &source.name;
    let complaint = output.stderr_summary();
    if !apt.can_reach(source)? {
        return Err(ErrorClass::Failed.error(format!(
            "source {name}: there is no archive at {} with the suite {} ({complaint}): check the \
             address and the suite, or try again when the mirror answers",
            source.uri, source.suite
        )));
    }

    // Trying the settings is more reliable than parsing apt's messages. The lists of a trial are
    // never used.
    for (expired, sha1) in [(true, false), (false, true), (true, true)] {
        let allow_expired = source.allow_expired || expired;
        let allow_sha1 = source.allow_sha1 || sha1;
        let tried = AptSource {
            allow_expired,
            allow_sha1,
            ..source.clone()
        };
        let is_unchanged = allow_expired == source.allow_expired && allow_sha1 == source.allow_sha1;
        if is_unchanged {
            continue;
        }

        let trial = apt.update(number, &tried)?;
        if trial.code == 0 {
            let keys = match (expired, sha1) {
                (true, false) => "`allow_expired = true`",
                (false, true) => "`allow_sha1 = true`",
                _ => "`allow_expired = true` and `allow_sha1 = true`",
            };
            return Err(ErrorClass::BadInput.error(format!(
                "source {name}: the archive is signed by the given keys, but is too old to be \
                 trusted ({complaint}): if that is meant, say {keys} in its [[source]]"
            )));
        }
    }

    Err(ErrorClass::BadInput.error(format!(
        "source {name}: apt refuses the archive as incomplete or not signed by the given keys \
         ({complaint}): name the keys that sign it, or another uri, suite or components"
    )))
}

/// Refuses a component that the source's Release file does not list: apt only warns of it.
fn require_components(source: &AptSource, release: &str) -> Result<()> {
    let lacks = |component: &&String| {
        // Debian's old security archives called a component `updates/main`, but its directory
        // `main`.
        let directory = component.rsplit('/').next().unwrap_or_default();
        !release.contains(&format!(" {directory}/binary-amd64/Packages"))
    };
    let Some(component) = source.components.iter().find(lacks) else {
        return Ok(());
    };
    Err(ErrorClass::BadInput.error(format!(
        "source {}: there is no component {component} with packages for amd64 in the suite {}: \
         fix components",
        source.name, source.suite
    )))
}

/// The name and the version of a package that apt would install.
type PlannedInstall = (String, String);

/// The inputs of a resolution.
struct Resolver<'a> {
    request: &'a PackageRequest,
    system: &'a StockPackages,
    index: &'a PackageIndex,
    file_name: &'a str,
}

impl Resolver<'_> {
    fn error(&self, text: &str) -> anyhow::Error {
        ErrorClass::BadInput.error(format!("{}: {text}", self.file_name))
    }

    /// The packages that apt has to install, and those that the image has already.
    fn split_requested(&self) -> Result<(Vec<String>, Vec<String>)> {
        let installed = self.system.installed();
        let mut wanted = Vec::new();
        let mut present = Vec::new();
        let mut unknown = Vec::new();
        for package in self.request.all_packages() {
            let name = name_of(&package);
            let installed_version = installed.get(name).map(|package| package.field("Version"));
            let oldest = package
                .split_once(">=")
                .and_then(|(_, it)| it.parse::<Version>().ok());
            let is_new_enough = |version: &str| oldest.is_some() && version.parse().ok() >= oldest;
            let is_requested = |version: &&str| {
                name == package
                    || package.split_once('=') == Some((name, version))
                    || is_new_enough(version)
            };
            match installed_version.filter(is_requested) {
                Some(version) => {
                    self.pin_version(&package, &[version.to_owned()])?;
                    present.push(package);
                }
                None if self.index.has(name) && oldest.is_some() => {
                    match self.index.versions(name)?.first() {
                        Some(newest) if is_new_enough(newest) => {
                            wanted.push(format!("{name}={newest}"));
                        }
                        _ => unknown.push(package),
                    }
                }
                None if self.index.has(name) => {
                    wanted.push(self.pin_version(&package, &self.index.versions(name)?)?);
                }
                None => unknown.push(package),
            }
        }

        if unknown.is_empty() {
            return Ok((wanted, present));
        }
        Err(self.error(&format!(
            "packages: neither a source nor the image has {}: fix the names, or add a [[source]] \
             that has them",
            unknown.join(", ")
        )))
    }

    /// `package=VERSION` with the newest of `versions` for which the profile's configuration is
    /// written, or `package` alone if the profile wants no certain version of it.
    fn pin_version(&self, package: &str, versions: &[String]) -> Result<String> {
        let Some((wanted, version)) = self.request.pinned(package) else {
            return Ok(package.to_owned());
        };
        match versions.iter().find(|version| wanted.accepts(version)) {
            Some(version) => Ok(format!("{package}={version}")),
            None => Err(self.error(&format!(
                "profile: found {package} {}, wanted {version}, for which its configuration is \
                 written: add a [[source]] that has it, or list `{package}=VERSION` in packages",
                versions.join(", ")
            ))),
        }
    }

    /// What apt would install.
    fn simulate_install(
        &self,
        apt: &PrivateApt,
        wanted: Vec<String>,
    ) -> Result<Vec<PlannedInstall>> {
        let installed = self.system.installed();
        let names = wanted.join(", ");
        // An installed package may have to be upgraded to get along with a wanted one.
        let roots = wanted.iter().map(|package| name_of(package));
        self.index
            .narrow_lists_to(roots.chain(installed.keys().copied()))?;

        let output = apt.simulate_install(wanted)?;
        if output.code != 0 {
            let reason = output
                .stdout
                .split_once("unmet dependencies:")
                .map(|(_, rest)| rest);
            let reason: Vec<&str> = reason.unwrap_or_default().split_whitespace().collect();
            let reason = if reason.is_empty() {
                output.stderr_summary()
            } else {
                reason.join(" ")
            };
            return Err(self.error(&format!(
                "packages: cannot install {names} on this image ({reason}): add a [[source]] \
                 that has what is missing, or ask for other versions"
            )));
        }

        if let Some(name) = output
            .stdout
            .lines()
            .find_map(|line| line.strip_prefix("Remv "))
        {
            let name = name.split(' ').next().unwrap_or_default();
            return Err(self.error(&format!(
                "packages: {names} can't be installed without removing {name}, which is part of \
                 the image: leave out the package that conflicts with it"
            )));
        }

        let changes = output
            .stdout
            .lines()
            .filter_map(|line| line.strip_prefix("Inst "))
            .map(parse_install_line);
        // Another build of a version that is installed already changes nothing.
        let is_new = |(name, version): &PlannedInstall| {
            installed.get(name.as_str()).map(|old| old.field("Version")) != Some(version)
        };
        changes
            .filter(|change| change.as_ref().map_or(true, is_new))
            .collect()
    }

    /// The lock entries for `changes`, and the same packages as the installer would see them.
    fn lock_packages(
        &self,
        changes: &[PlannedInstall],
    ) -> Result<(Vec<LockedPackage>, Vec<UnpackedDeb>)> {
        let mut locked = Vec::new();
        let mut controls = Vec::new();
        for (name, version) in changes {
            let listed = self.index.find(name, version)?.with_context(|| {
                format!("finding {name} {version} in the lists that apt fetched")
            })?;
            locked.push(self.lock_entry(&listed)?);
            controls.push(listed.paragraph);
        }
        naming::name_files(&self.system.base, &controls, &mut locked);

        let added = locked
            .iter()
            .zip(controls)
            .map(|(package, control)| UnpackedDeb {
                file: package.file.clone(),
                control,
            })
            .collect();
        Ok((locked, added))
    }

    fn lock_entry(&self, listed: &ListedPackage) -> Result<LockedPackage> {
        let repository = &self.request.sources[listed.source];
        let source = repository.name.clone();
        let field = |name: &str| listed.paragraph.field(name).to_owned();
        let name = field("Package");
        let version = field("Version");
        let architecture = field("Architecture");
        let size = field("Size").parse().ok();
        let sha256 = field("SHA256").to_ascii_lowercase();
        let (Some(size), 64) = (size, sha256.len()) else {
            return Err(self.error(&format!(
                "source {source}: its index lacks the size or the SHA256 of {name} {version}: \
                 use another source"
            )));
        };

        let path = field("Filename");
        let file = lock::file_name(&name, &version, &architecture);
        let uri = format!("{}/{}", repository.uri, path.trim_start_matches("./"));
        Ok(LockedPackage {
            name,
            version,
            architecture,
            size,
            sha256,
            source,
            uri,
            file,
        })
    }

    /// The image's packages that newer versions replace. Older versions are refused, because
    /// `build` puts only the newer one of two packages on the image.
    fn replaced_packages(
        &self,
        changes: &[PlannedInstall],
    ) -> Result<Vec<(String, String, String)>> {
        let installed = self.system.installed();
        let parse = |text: &str| text.parse::<Version>().ok();
        let mut replaced = Vec::new();
        for (name, version) in changes {
            let Some(old) = installed.get(name.as_str()).map(|old| old.field("Version")) else {
                continue;
            };
            if parse(version) <= parse(old) {
                return Err(self.error(&format!(
                    "packages: {name} {version} would replace the image's version {old}, but is \
                     not newer: ask for versions that go with the image's"
                )));
            }
            replaced.push((name.clone(), old.to_owned(), version.clone()));
        }
        Ok(replaced)
    }
}

/// Parses what apt writes after `Inst`: `NAME [OLD] (VERSION ORIGIN [ARCHITECTURE])`.
fn parse_install_line(line: &str) -> Result<PlannedInstall> {
    let name = line.split([' ', ':']).next().unwrap_or_default().to_owned();
    let version = line
        .split_once('(')
        .and_then(|(_, rest)| rest.split([' ', ')']).next());
    let version = version
        .with_context(|| format!("reading apt's line `Inst {line}`"))?
        .to_owned();
    Ok((name, version))
}

impl ResolveReport {
    pub(crate) fn to_text(&self) -> String {
        let packages = &self.resolution.packages;
        let lines = packages.iter().map(|package| {
            format!(
                "{} {} {}, {} bytes from {}\n",
                package.name, package.version, package.architecture, package.size, package.source
            )
        });
        let bytes: u64 = packages.iter().map(|package| package.size).sum();
        let total = format!(
            "{}: {} packages, {bytes} bytes\n",
            self.lock,
            packages.len()
        );
        lines.chain([total]).collect()
    }
}

impl Resolution {
    /// What the user should know.
    pub fn notes(&self) -> Vec<String> {
        let present = self
            .present
            .iter()
            .map(|name| format!("{name} is on the image already"));
        let replaced = self.replaced.iter().map(|(name, old, new)| {
            format!("{name} {new} replaces {old} of the image, because another package needs it")
        });
        present.chain(replaced).collect()
    }
}

/// The lock of the file at `packages`. Fails if the file has changed its request since the lock was
/// made.
pub(crate) fn load_current_lock(packages: &Path, command: &str) -> Result<PackageLock> {
    let request = request::load(packages, command)?;
    let path = lock::lock_path(packages);
    let lock = PackageLock::load(&path)?;
    if lock.request == request.id()? {
        return Ok(lock);
    }
    Err(ErrorClass::BadInput.error(format!(
        "{} was made from an earlier {}: run `{RESOLVE_COMMAND}` again",
        quote::shown(&path),
        quote::shown(packages)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_apt_are_read() {
        for (line, name, version) in [
            (
                "libc6 [2.13-38] (2.13-38+deb7u1 Debian:7.11/oldoldstable [amd64])",
                "libc6",
                "2.13-38+deb7u1",
            ),
            (
                "keepalived (1:1.2.2-3 localhost [amd64]) []",
                "keepalived",
                "1:1.2.2-3",
            ),
            ("a:amd64 (1)", "a", "1"),
        ] {
            let change = parse_install_line(line).unwrap();
            assert_eq!((change.0.as_str(), change.1.as_str()), (name, version));
        }
        assert!(parse_install_line("a").is_err());
    }
}
