//! Chooses the packages that go onto the image, and refuses those that the stock installer
//! could not install.

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

use super::file_conflicts::{check_file_conflicts, read_trusted_contents};
use super::local_debs::{LocalDeb, check_size};
use super::rules::PackageRules;
use super::versions::{PackageCandidate, PackageOrigin, keep_newest};
use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::read::{DpkgIncompatibility, read_contents, suits_current_dpkg};
use crate::formats::deb::repack_for_old_dpkg;
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::image::plan::{AddedFile, PACKAGES_DIR};
use crate::io::progress::mebibytes;
use crate::io::quote;
use crate::payload::closure;
use crate::payload::closure::UnpackedDeb;
use crate::payload::installed::StockPackages;

/// The first dpkg that knows `interest-await` and `activate-await` (deb-triggers(5)).
const AWAIT_TRIGGERS_SINCE: &str = "1.17.21";
/// A note lists at most this many files.
const MAX_LISTED_FILES: usize = 8;
/// The minimum memory that Proxmox names for version 3.2, in bytes.
const MIN_SERVER_MEMORY: u64 = 1 << 30;

/// The packages of a build.
#[derive(Debug)]
pub(crate) struct ChosenPackages {
    /// The files that are added, including our own packages.
    pub(crate) debs: Vec<AddedFile>,
    /// Files of the stock packages that newer versions replace.
    pub(crate) outdated: Vec<String>,
    /// How many of the site's packages are added.
    pub(crate) user_package_count: usize,
    /// What the user should know.
    pub(crate) notes: Vec<String>,
}

/// Chooses among the user's packages `given`, and adds `ours`. Fails if the installation from
/// `image` would fail with them.
pub(crate) fn choose_packages(
    image: &IsoImage,
    given: Vec<LocalDeb>,
    ours: Vec<AddedFile>,
    interrupt: &Interrupt,
) -> Result<ChosenPackages> {
    let StockPackages {
        base,
        image: stock,
        rules,
    } = StockPackages::read(image)?;
    let knows_all_triggers = closure::has_dpkg_version(&base, AWAIT_TRIGGERS_SINCE);

    let (mut candidates, repacked_files) =
        make_readable_for_dpkg(given, rules, knows_all_triggers, interrupt)?;
    for deb in ours {
        let contents = read_trusted_contents(rules, deb.name(), || deb.reader())?;
        candidates.push(PackageCandidate::added(
            PackageOrigin::Builder,
            deb,
            contents,
        ));
    }

    for package in stock {
        candidates.push(PackageCandidate {
            origin: PackageOrigin::Stock,
            package,
            content: None,
        });
    }

    let (winners, losers) = keep_newest(&base, candidates);
    let is_stock = |candidate: &PackageCandidate| candidate.origin == PackageOrigin::Stock;
    let (stock, added): (Vec<_>, Vec<_>) = winners.into_iter().partition(is_stock);
    let (outdated, skipped): (Vec<_>, Vec<_>) = losers.into_iter().partition(is_stock);

    check_relations(rules, &base, &stock, &outdated, &added)?;
    let count = added
        .iter()
        .filter(|candidate| candidate.origin == PackageOrigin::User)
        .count();
    // Our own packages keep their files apart from Proxmox's by design. Debian's need not.
    if count > 0 || rules.debian_suite.is_some() {
        check_file_conflicts(image, &base, &stock, &added, interrupt)?;
    }

    let outdated = file_names(outdated);
    let conditional_files: Vec<String> = added
        .iter()
        .map(|candidate| candidate.package.file.clone())
        .filter(|file| rules.is_conditional(file))
        .collect();
    let (repacked_reason, outdated_reason) = if rules.has_old_dpkg {
        (
            "repacked, because the installer's dpkg 1.16 could not read them",
            "left out of the image, because --packages has newer versions",
        )
    } else {
        (
            "repacked, because dpkg could not read them",
            "left out of the image, because newer versions are added",
        )
    };
    let mut notes = Vec::new();
    for (reason, files) in [
        (repacked_reason, &repacked_files),
        (outdated_reason, &outdated),
        (
            "installed only on some servers, because the installer treats files of such names so",
            &conditional_files,
        ),
        (
            "not added, because the same or a newer version is there",
            &file_names(skipped),
        ),
    ] {
        if !files.is_empty() {
            notes.push(format!("{reason}: {}", abbreviated_list(files)));
        }
    }

    let mut debs: Vec<_> = added
        .into_iter()
        .filter_map(|candidate| Some(candidate.content?.0))
        .collect();
    if rules.debian_suite.is_some() {
        // Debian's packages give the same ISO whether they were fetched, given or inherited.
        debs.sort_by(|a, b| a.path.cmp(&b.path));
    }
    let added_bytes: u64 = debs.iter().map(AddedFile::size).sum();
    let stock_bytes: u64 = stock
        .iter()
        .filter_map(|candidate| image.get(&format!("{PACKAGES_DIR}/{}", candidate.package.file)))
        .map(IsoEntry::size)
        .sum();
    if rules.keeps_packages_in_memory {
        notes.extend(memory_note(stock_bytes + added_bytes));
    }

    Ok(ChosenPackages {
        debs,
        outdated,
        user_package_count: count,
        notes,
    })
}

/// Checks the relations on a server that gets every package, and on one that gets none of those
/// that the installer may leave out.
fn check_relations(
    rules: &PackageRules,
    base: &[ControlParagraph],
    stock: &[PackageCandidate],
    outdated: &[PackageCandidate],
    added: &[PackageCandidate],
) -> Result<()> {
    let check = |is_installed: &dyn Fn(&str) -> bool| {
        let [stock, outdated, added] = [stock, outdated, added].map(|candidates| {
            let packages = candidates.iter().map(|candidate| &candidate.package);
            let installed = packages.filter(|package| is_installed(&package.file));
            installed.cloned().collect::<Vec<UnpackedDeb>>()
        });
        closure::check_relations(base, &stock, &outdated, &added)
    };
    check(&|_| true)?;

    let mut all = stock.iter().chain(added);
    if all.any(|candidate| rules.is_conditional(&candidate.package.file)) {
        check(&|file| !rules.is_conditional(file)).context(
            "the installer leaves out boot loaders and microcode that a server does not need",
        )?;
    }
    Ok(())
}

fn file_names(candidates: Vec<PackageCandidate>) -> Vec<String> {
    candidates
        .into_iter()
        .map(|candidate| candidate.package.file)
        .collect()
}

/// A note if packages of `bytes` bytes need more memory than Proxmox asks for: the installer copies
/// them into a tmpfs, which holds half of the memory (docs/dev/facts.md 3.5).
fn memory_note(bytes: u64) -> Option<String> {
    let needed = bytes.saturating_mul(2);
    if needed <= MIN_SERVER_MEMORY {
        return None;
    }
    Some(format!(
        "the installer keeps all packages in memory, {:.0} MiB, and has half of it for them: \
         each server needs more than {:.0} MiB, or its installation ends after the disk was \
         erased",
        mebibytes(bytes),
        mebibytes(needed)
    ))
}

/// The first of `files`, and how many more there are.
fn abbreviated_list(files: &[String]) -> String {
    let first = files[..files.len().min(MAX_LISTED_FILES)].join(", ");
    match files.len().saturating_sub(MAX_LISTED_FILES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The packages in `debs` in a form that the image's dpkg reads, and the files that had to be repacked for
/// that. `knows_all_triggers` says whether the image's dpkg is new enough for all trigger
/// directives.
fn make_readable_for_dpkg(
    debs: Vec<LocalDeb>,
    rules: &PackageRules,
    knows_all_triggers: bool,
    interrupt: &Interrupt,
) -> Result<(Vec<PackageCandidate>, Vec<String>)> {
    let mut candidates = Vec::new();
    let mut repacked_files = Vec::new();
    for local in debs {
        let (file, path, mut deb) = (local.file_name, local.path, local.bytes);
        interrupt.check()?;
        let shown = path.display().to_string();
        let contents = read_contents(&shown, &deb)?;
        if !knows_all_triggers && let Some(directive) = &contents.unknown_trigger {
            let path = quote::path(&path);
            return Err(ErrorClass::BadInput.error(format!(
                "{shown}: dpkg 1.16 does not know the trigger `{directive}`: run \
                 `dpkg-deb -R {path} DIR`, write `interest` or `activate` in DIR/DEBIAN/triggers \
                 and run `dpkg-deb --root-owner-group -Zgzip -b DIR {path}`"
            )));
        }
        let is_readable = match contents.incompatibility {
            DpkgIncompatibility::None => true,
            DpkgIncompatibility::Members => {
                !rules.has_old_dpkg && suits_current_dpkg(&shown, &deb)?
            }
            // No dpkg reads PAX headers.
            DpkgIncompatibility::Headers => false,
        };
        if !is_readable {
            deb = repack_for_old_dpkg(&path, &deb, contents.incompatibility)?;
            check_size(&shown, deb.len() as u64)?;
            repacked_files.push(file.clone());
        }
        let deb = AddedFile::package(&file, deb);
        candidates.push(PackageCandidate::added(PackageOrigin::User, deb, contents));
    }
    Ok((candidates, repacked_files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_that_need_more_than_the_minimum_memory_get_a_note() {
        assert_eq!(memory_note(512 << 20), None);
        let note = memory_note(700 << 20).unwrap();
        assert!(
            note.contains("700 MiB") && note.contains("more than 1400 MiB"),
            "{note}"
        );
    }
}
