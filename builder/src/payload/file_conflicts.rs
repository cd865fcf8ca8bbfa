//! Gathers the files of the base system, of the stock packages and of the added ones, for the check
//! that no two packages have the same file.

use std::collections::BTreeSet;
use std::io::Read;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;

use super::base_system::BaseSystem;
use super::closure::{self, BaseFileOwners, DebWithFiles};
use super::rules::PackageRules;
use super::versions::PackageCandidate;
use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::read::{DebContents, read_contents, read_listed_contents};
use crate::formats::iso9660::IsoImage;
use crate::image::plan::PACKAGES_DIR;
use crate::io::copy::read_at_most;

/// The largest package that is read into memory, in bytes.
const MAX_TRUSTED_DEB_BYTES: u64 = 1 << 30;
/// With a merged /usr, these directories are links to those of the same name in /usr.
const MERGED_DIRECTORIES: [&str; 4] = ["/bin/", "/sbin/", "/lib/", "/lib64/"];

/// Refuses `added` packages that contain a file of another package.
pub(crate) fn check_file_conflicts(
    image: &IsoImage,
    base: &[ControlParagraph],
    stock: &[PackageCandidate],
    added: &[PackageCandidate],
    interrupt: &Interrupt,
) -> Result<()> {
    let rules = PackageRules::of(image);

    let mut packages = Vec::new();
    let mut wanted = BTreeSet::new();
    for candidate in added {
        if let Some((_, contents)) = &candidate.content {
            let contents = with_real_paths(rules, contents.clone());
            wanted.extend(contents.files.iter().map(|file| file.path.clone()));
            packages.push(DebWithFiles {
                file: &candidate.package.file,
                contents,
                is_added: true,
            });
        }
    }

    for candidate in stock {
        interrupt.check()?;
        let file = &candidate.package.file;
        let path = format!("{PACKAGES_DIR}/{file}");
        let entry = image.require(&path)?;
        let contents = read_trusted_contents(rules, &path, || image.reader(entry))?;
        let mut contents = with_real_paths(rules, contents);
        contents.files.retain(|file| wanted.contains(&file.path));
        contents.files.shrink_to_fit();
        packages.push(DebWithFiles {
            file,
            contents,
            is_added: false,
        });
    }

    let owners = base_file_owners(image, rules, &wanted)?;
    closure::check_files(base, &owners, packages)
}

/// The files of a package of ours, of Debian's or of Proxmox's, which `open` reads from its start.
/// If the rules allow that, they are taken from the package's own list, and the rest is not read.
pub(crate) fn read_trusted_contents<R: Read>(
    rules: &PackageRules,
    name: &str,
    open: impl Fn() -> Result<R>,
) -> Result<DebContents> {
    if rules.uses_file_lists
        && let Some(contents) = read_listed_contents(name, open()?)?
    {
        return Ok(contents);
    }

    let deb =
        read_at_most(open()?, MAX_TRUSTED_DEB_BYTES).with_context(|| format!("reading {name}"))?;
    read_contents(name, &deb)
}

/// The base system's owners of the `wanted` real paths, under whichever name dpkg knows them.
fn base_file_owners(
    image: &IsoImage,
    rules: &PackageRules,
    wanted: &BTreeSet<String>,
) -> Result<BaseFileOwners> {
    let mut names = BTreeSet::new();
    for path in wanted {
        names.insert(path.as_str());
        names.extend(
            path.strip_prefix("/usr")
                .filter(|alias| is_alias(rules, alias)),
        );
    }
    let found = BaseSystem::open(image)?.file_owners(&names)?;

    let mut real = BaseFileOwners {
        directories: found.directories,
        ..BaseFileOwners::default()
    };
    for (path, owners) in found.owners {
        let path = real_path(rules, path);
        real.owners.entry(path).or_default().extend(owners);
    }
    for (path, package) in found.diverted {
        real.diverted.insert(real_path(rules, path), package);
    }
    Ok(real)
}

/// dpkg takes /bin/a and /usr/bin/a for two files, so one package would silently overwrite the
/// other's.
fn with_real_paths(rules: &PackageRules, mut contents: DebContents) -> DebContents {
    if rules.has_merged_usr {
        for file in &mut contents.files {
            file.path = real_path(rules, std::mem::take(&mut file.path));
        }
        contents.files.sort_by(|a, b| a.path.cmp(&b.path));
        contents.files.dedup_by(|a, b| a.path == b.path);
    }
    contents
}

fn real_path(rules: &PackageRules, path: String) -> String {
    if is_alias(rules, &path) {
        format!("/usr{path}")
    } else {
        path
    }
}

/// Whether `path` leads through one of the links into /usr.
fn is_alias(rules: &PackageRules, path: &str) -> bool {
    rules.has_merged_usr
        && MERGED_DIRECTORIES
            .iter()
            .any(|directory| path.starts_with(directory))
}
