//! Chooses the packages that go onto the image, and refuses those that the stock installer with its
//! dpkg 1.16 could not install.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;

use super::folders::{Found, check_size};
use super::versions::{Candidate, Origin, newest};
use crate::closure::{self, Bringing, Unpacked};
use crate::deb::control::Paragraph;
use crate::deb::read::{News, whole};
use crate::deb::repacked;
use crate::iso9660::{Entry, Image};
use crate::plan::PACKAGES;
use crate::progress::mebibytes;
use crate::quote;
use crate::system::{BASE, System};

/// The largest stock package that is read, in bytes.
pub const MAX_VENDORS: u64 = 1 << 30;
/// The first dpkg that knows `interest-await` and `activate-await` (deb-triggers(5)).
const AWAITING_TRIGGERS: &str = "1.17.21";
/// A note lists at most this many files.
const NAMED: usize = 8;
/// The minimum memory that Proxmox names for version 3.2, in bytes.
const LEAST_MEMORY: u64 = 1 << 30;

/// The packages of a build.
#[derive(Debug)]
pub struct Chosen {
    /// Names and contents of the files that are added, including our own packages.
    pub debs: Vec<(String, Vec<u8>)>,
    /// Files of the stock packages that newer versions replace.
    pub outdated: Vec<String>,
    /// How many of the site's packages are added.
    pub count: usize,
    /// What the user should know.
    pub notes: Vec<String>,
}

/// Chooses among the user's packages `given`, and adds `ours`. Fails if the installation from
/// `image` would fail with them.
pub fn choose(
    image: &Image,
    given: Vec<Found>,
    ours: Vec<(String, Vec<u8>)>,
    interrupt: &Interrupt,
) -> Result<Chosen> {
    let System { base, image: stock } = System::read(image)?;
    let knows_all_triggers = closure::has_dpkg(&base, AWAITING_TRIGGERS);

    let (mut candidates, repacked_files) = readable(given, knows_all_triggers, interrupt)?;
    for (file, deb) in ours {
        let contents = whole(&file, &deb)?;
        candidates.push(Candidate::new(
            Origin::Builder,
            file,
            contents.control.clone(),
            Some((deb, contents)),
        ));
    }

    for package in stock {
        candidates.push(Candidate::new(
            Origin::Vendor,
            package.file,
            package.control,
            None,
        ));
    }

    let (winners, losers) = newest(&base, candidates);
    let is_stock = |candidate: &Candidate| candidate.origin == Origin::Vendor;
    let (stock, added): (Vec<_>, Vec<_>) = winners.into_iter().partition(is_stock);
    let (outdated, skipped): (Vec<_>, Vec<_>) = losers.into_iter().partition(is_stock);

    closure::check(
        &base,
        &packages_of(&stock),
        &packages_of(&outdated),
        &packages_of(&added),
    )?;
    let count = added
        .iter()
        .filter(|candidate| candidate.origin == Origin::Site)
        .count();
    if count > 0 {
        check_files(image, &base, &stock, &added, interrupt)?;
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
            notes.push(format!("{reason}: {}", named(files)));
        }
    }

    let debs: Vec<_> = added
        .into_iter()
        .filter_map(|candidate| Some((candidate.package.file, candidate.content?.0)))
        .collect();
    let added_bytes: u64 = debs.iter().map(|(_, deb)| deb.len() as u64).sum();
    let stock_bytes: u64 = stock
        .iter()
        .filter_map(|candidate| image.get(&format!("{PACKAGES}/{}", candidate.package.file)))
        .map(Entry::size)
        .sum();
    notes.extend(crowded(stock_bytes + added_bytes));

    Ok(Chosen {
        debs,
        outdated,
        count,
        notes,
    })
}

fn packages_of(candidates: &[Candidate]) -> Vec<Unpacked> {
    candidates
        .iter()
        .map(|candidate| candidate.package.clone())
        .collect()
}

fn file_names(candidates: Vec<Candidate>) -> Vec<String> {
    candidates
        .into_iter()
        .map(|candidate| candidate.package.file)
        .collect()
}

/// A note if packages of `bytes` bytes need more memory than Proxmox asks for: the installer copies
/// them into a tmpfs, which holds half of the memory (docs/facts.md 3.5).
fn crowded(bytes: u64) -> Option<String> {
    let needed = bytes.saturating_mul(2);
    if needed <= LEAST_MEMORY {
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
fn named(files: &[String]) -> String {
    let first = files[..files.len().min(NAMED)].join(", ");
    match files.len().saturating_sub(NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The packages in `debs` in a form that dpkg 1.16 reads, and the files that had to be repacked for
/// that. `knows_all_triggers` says whether the image's dpkg is new enough for all trigger
/// directives.
fn readable(
    debs: Vec<Found>,
    knows_all_triggers: bool,
    interrupt: &Interrupt,
) -> Result<(Vec<Candidate>, Vec<String>)> {
    let mut candidates = Vec::new();
    let mut repacked_files = Vec::new();
    for Found {
        file,
        path,
        mut deb,
    } in debs
    {
        interrupt.check()?;
        let shown = path.display().to_string();
        let contents = whole(&shown, &deb)?;
        if !knows_all_triggers && let Some(directive) = &contents.new_trigger {
            let path = quote::path(&path);
            return Err(Class::BadInput.error(format!(
                "{shown}: found the trigger `{directive}`, wanted one that dpkg 1.16 knows: run \
                 `dpkg-deb -R {path} DIR`, write `interest` or `activate` in DIR/DEBIAN/triggers \
                 and run `dpkg-deb --root-owner-group -Zgzip -b DIR {path}`"
            )));
        }
        if contents.news != News::None {
            deb = repacked(&path, &deb, contents.news)?;
            check_size(&shown, deb.len() as u64)?;
            repacked_files.push(file.clone());
        }
        candidates.push(Candidate::new(
            Origin::Site,
            file,
            contents.control.clone(),
            Some((deb, contents)),
        ));
    }
    Ok((candidates, repacked_files))
}

/// Refuses packages that contain a file of another package.
fn check_files(
    image: &Image,
    base: &[Paragraph],
    stock: &[Candidate],
    added: &[Candidate],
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

    let tar = image.get(BASE).with_context(|| format!("finding {BASE}"))?;
    let files = match tar.zisofs {
        None => closure::base_files_in(image.stored(tar), &wanted)?,
        Some(_) => closure::base_files(image.reader(tar)?, &wanted)?,
    };

    let stock = stock
        .iter()
        .map(|candidate| {
            interrupt.check()?;
            let path = format!("{PACKAGES}/{}", candidate.package.file);
            let entry = image
                .get(&path)
                .with_context(|| format!("finding {path}"))?;
            Ok((candidate, whole(&path, &image.read(entry, MAX_VENDORS)?)?))
        })
        .collect::<Result<Vec<_>>>()?;

    let packages = stock
        .iter()
        .map(|(candidate, whole)| (*candidate, whole))
        .chain(added_contents);
    let packages = packages.map(|(candidate, whole)| Bringing {
        file: &candidate.package.file,
        whole,
        is_added: candidate.origin != Origin::Vendor,
    });
    closure::check_files(base, &files, packages.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_that_ask_for_more_memory_than_the_vendor_are_told() {
        assert_eq!(crowded(512 << 20), None);
        let note = crowded(700 << 20).unwrap();
        assert!(
            note.contains("700 MiB") && note.contains("more than 1400 MiB"),
            "{note}"
        );
    }
}
