//! Chooses the packages that go onto the image, and refuses those that the stock installer with its
//! dpkg 1.16 could not install.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;

use super::local_debs::{LocalDeb, check_size};
use super::versions::{PackageCandidate, PackageOrigin, keep_newest};
use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::read::{DpkgIncompatibility, read_contents};
use crate::formats::deb::repack_for_old_dpkg;
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::image::plan::PACKAGES_DIR;
use crate::io::progress::mebibytes;
use crate::io::quote;
use crate::payload::closure;
use crate::payload::closure::{DebWithFiles, UnpackedDeb};
use crate::payload::installed::{BASE_SYSTEM_TAR, StockPackages};

/// The largest stock package that is read, in bytes.
pub(crate) const MAX_STOCK_DEB_BYTES: u64 = 1 << 30;
/// The first dpkg that knows `interest-await` and `activate-await` (deb-triggers(5)).
const AWAIT_TRIGGERS_SINCE: &str = "1.17.21";
/// A note lists at most this many files.
const MAX_LISTED_FILES: usize = 8;
/// The minimum memory that Proxmox names for version 3.2, in bytes.
const MIN_SERVER_MEMORY: u64 = 1 << 30;

/// The packages of a build.
#[derive(Debug)]
pub(crate) struct ChosenPackages {
    /// Names and contents of the files that are added, including our own packages.
    pub(crate) debs: Vec<(String, Vec<u8>)>,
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
    ours: Vec<(String, Vec<u8>)>,
    interrupt: &Interrupt,
) -> Result<ChosenPackages> {
    let StockPackages { base, image: stock } = StockPackages::read(image)?;
    let knows_all_triggers = closure::has_dpkg_version(&base, AWAIT_TRIGGERS_SINCE);

    let (mut candidates, repacked_files) =
        make_readable_for_old_dpkg(given, knows_all_triggers, interrupt)?;
    for (file, deb) in ours {
        let contents = read_contents(&file, &deb)?;
        candidates.push(PackageCandidate::new(
            PackageOrigin::Builder,
            file,
            contents.control.clone(),
            Some((deb, contents)),
        ));
    }

    for package in stock {
        candidates.push(PackageCandidate::new(
            PackageOrigin::Stock,
            package.file,
            package.control,
            None,
        ));
    }

    let (winners, losers) = keep_newest(&base, candidates);
    let is_stock = |candidate: &PackageCandidate| candidate.origin == PackageOrigin::Stock;
    let (stock, added): (Vec<_>, Vec<_>) = winners.into_iter().partition(is_stock);
    let (outdated, skipped): (Vec<_>, Vec<_>) = losers.into_iter().partition(is_stock);

    closure::check_relations(
        &base,
        &packages_of(&stock),
        &packages_of(&outdated),
        &packages_of(&added),
    )?;
    let count = added
        .iter()
        .filter(|candidate| candidate.origin == PackageOrigin::User)
        .count();
    if count > 0 {
        check_file_conflicts(image, &base, &stock, &added, interrupt)?;
    }

    let outdated = file_names(outdated);
    let mut notes = Vec::new();
    for (reason, files) in [
        (
            "repacked, because the installer's dpkg 1.16 could not read them",
            &repacked_files,
        ),
        (
            "left out of the image, because --packages has newer versions",
            &outdated,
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

    let debs: Vec<_> = added
        .into_iter()
        .filter_map(|candidate| Some((candidate.package.file, candidate.content?.0)))
        .collect();
    let added_bytes: u64 = debs.iter().map(|(_, deb)| deb.len() as u64).sum();
    let stock_bytes: u64 = stock
        .iter()
        .filter_map(|candidate| image.get(&format!("{PACKAGES_DIR}/{}", candidate.package.file)))
        .map(IsoEntry::size)
        .sum();
    notes.extend(memory_note(stock_bytes + added_bytes));

    Ok(ChosenPackages {
        debs,
        outdated,
        user_package_count: count,
        notes,
    })
}

fn packages_of(candidates: &[PackageCandidate]) -> Vec<UnpackedDeb> {
    candidates
        .iter()
        .map(|candidate| candidate.package.clone())
        .collect()
}

fn file_names(candidates: Vec<PackageCandidate>) -> Vec<String> {
    candidates
        .into_iter()
        .map(|candidate| candidate.package.file)
        .collect()
}

/// A note if packages of `bytes` bytes need more memory than Proxmox asks for: the installer copies
/// them into a tmpfs, which holds half of the memory (docs/facts.md 3.5).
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

/// The packages in `debs` in a form that dpkg 1.16 reads, and the files that had to be repacked for
/// that. `knows_all_triggers` says whether the image's dpkg is new enough for all trigger
/// directives.
fn make_readable_for_old_dpkg(
    debs: Vec<LocalDeb>,
    knows_all_triggers: bool,
    interrupt: &Interrupt,
) -> Result<(Vec<PackageCandidate>, Vec<String>)> {
    let mut candidates = Vec::new();
    let mut repacked_files = Vec::new();
    for LocalDeb {
        file_name: file,
        path,
        bytes: mut deb,
    } in debs
    {
        interrupt.check()?;
        let shown = path.display().to_string();
        let contents = read_contents(&shown, &deb)?;
        if !knows_all_triggers && let Some(directive) = &contents.unknown_trigger {
            let path = quote::path(&path);
            return Err(ErrorClass::BadInput.error(format!(
                "{shown}: found the trigger `{directive}`, wanted one that dpkg 1.16 knows: run \
                 `dpkg-deb -R {path} DIR`, write `interest` or `activate` in DIR/DEBIAN/triggers \
                 and run `dpkg-deb --root-owner-group -Zgzip -b DIR {path}`"
            )));
        }
        if contents.incompatibility != DpkgIncompatibility::None {
            deb = repack_for_old_dpkg(&path, &deb, contents.incompatibility)?;
            check_size(&shown, deb.len() as u64)?;
            repacked_files.push(file.clone());
        }
        candidates.push(PackageCandidate::new(
            PackageOrigin::User,
            file,
            contents.control.clone(),
            Some((deb, contents)),
        ));
    }
    Ok((candidates, repacked_files))
}

/// Refuses packages that contain a file of another package.
fn check_file_conflicts(
    image: &IsoImage,
    base: &[ControlParagraph],
    stock: &[PackageCandidate],
    added: &[PackageCandidate],
    interrupt: &Interrupt,
) -> Result<()> {
    let added_contents = added
        .iter()
        .filter_map(|candidate| Some((candidate, &candidate.content.as_ref()?.1)));
    let wanted: BTreeSet<&str> = added_contents
        .clone()
        .flat_map(|(_, whole)| &whole.files)
        .map(|file| file.path.as_str())
        .collect();

    let tar = image
        .get(BASE_SYSTEM_TAR)
        .with_context(|| format!("finding {BASE_SYSTEM_TAR}"))?;
    let files = match tar.zisofs {
        None => closure::base_files_seeking(image.stored_bytes(tar), &wanted)?,
        Some(_) => closure::base_files(image.reader(tar)?, &wanted)?,
    };

    let stock = stock
        .iter()
        .map(|candidate| {
            interrupt.check()?;
            let path = format!("{PACKAGES_DIR}/{}", candidate.package.file);
            let entry = image
                .get(&path)
                .with_context(|| format!("finding {path}"))?;
            Ok((
                candidate,
                read_contents(&path, &image.read(entry, MAX_STOCK_DEB_BYTES)?)?,
            ))
        })
        .collect::<Result<Vec<_>>>()?;

    let packages = stock
        .iter()
        .map(|(candidate, whole)| (*candidate, whole))
        .chain(added_contents);
    let packages = packages.map(|(candidate, whole)| DebWithFiles {
        file: &candidate.package.file,
        contents: whole,
        is_added: candidate.origin != PackageOrigin::Stock,
    });
    closure::check_files(base, &files, packages.collect())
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
