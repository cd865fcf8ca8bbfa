//! Chooses the packages that go onto the image, and refuses those that the vendor's installer with its dpkg
//! 1.16 could not install.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;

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

/// The largest of the vendor's packages that is read, in bytes.
pub const MAX_VENDORS: u64 = 1 << 30;
/// The first dpkg that knows `interest-await` and `activate-await` (deb-triggers(5)).
const AWAITING_TRIGGERS: &str = "1.17.21";
/// How many files a note names.
const NAMED: usize = 8;
/// The least memory of a server that the vendor of Proxmox VE 3.2 names, in bytes.
const LEAST_MEMORY: u64 = 1 << 30;

/// The packages of a build.
#[derive(Debug)]
pub struct Chosen {
    /// Names and contents of the files that are added, with the package `cias-firstboot`.
    pub debs: Vec<(String, Vec<u8>)>,
    /// Files of the vendor's packages that newer versions replace.
    pub outdated: Vec<String>,
    /// How many of the site's packages are added.
    pub count: usize,
    /// What the user should know.
    pub notes: Vec<String>,
}

/// Chooses among the packages `given` and adds `ours`; an error if the installation of `image` would fail
/// with them.
pub fn choose(
    image: &Image,
    given: Vec<Found>,
    ours: Vec<(String, Vec<u8>)>,
    interrupt: &Interrupt,
) -> Result<Chosen> {
    let System {
        base,
        image: vendors,
    } = System::read(image)?;
    let (mut all, repacked) = readable(
        given,
        closure::has_dpkg(&base, AWAITING_TRIGGERS),
        interrupt,
    )?;
    for (file, deb) in ours {
        let whole = whole(&file, &deb)?;
        all.push(Candidate::new(
            Origin::Builder,
            file,
            whole.control.clone(),
            Some((deb, whole)),
        ));
    }
    let vendors = vendors.into_iter();
    all.extend(
        vendors.map(|package| Candidate::new(Origin::Vendor, package.file, package.control, None)),
    );

    let (all, outdated) = newest(&base, all);
    let (vendors, added): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|one| one.origin == Origin::Vendor);
    let (outdated, refused): (Vec<_>, Vec<_>) = outdated
        .into_iter()
        .partition(|one| one.origin == Origin::Vendor);
    let packages = |all: &[Candidate]| {
        all.iter()
            .map(|one| one.package.clone())
            .collect::<Vec<Unpacked>>()
    };
    closure::check(
        &base,
        &packages(&vendors),
        &packages(&outdated),
        &packages(&added),
    )?;
    let count = added
        .iter()
        .filter(|one| one.origin == Origin::Site)
        .count();
    if count > 0 {
        check_files(image, &base, &vendors, &added, interrupt)?;
    }

    let files = |all: Vec<Candidate>| {
        all.into_iter()
            .map(|one| one.package.file)
            .collect::<Vec<_>>()
    };
    let outdated = files(outdated);
    let refused = files(refused);
    let notes = [
        (
            "packed anew, because the installer's dpkg 1.16 could not read them",
            &repacked,
        ),
        (
            "left out of the image, because --packages has newer versions",
            &outdated,
        ),
        (
            "not added, because the same or a newer version is there",
            &refused,
        ),
    ];
    let notes = notes.iter().filter(|(_, files)| !files.is_empty());
    let notes = notes.map(|(what, files)| format!("{what}: {}", named(files)));
    let on_image = vendors
        .iter()
        .filter_map(|one| image.get(&format!("{PACKAGES}/{}", one.package.file)));
    let kept: u64 = on_image.map(Entry::size).sum();
    let debs: Vec<_> = added
        .into_iter()
        .filter_map(|one| Some((one.package.file, one.content?.0)))
        .collect();
    let notes = notes
        .chain(crowded(
            kept + debs.iter().map(|(_, deb)| deb.len() as u64).sum::<u64>(),
        ))
        .collect();
    Ok(Chosen {
        debs,
        outdated,
        count,
        notes,
    })
}

/// A note if packages of `bytes` bytes need more memory than the vendor asks for: the installer copies them
/// into a tmpfs, which holds half of the memory (docs/facts.md 3.5).
fn crowded(bytes: u64) -> Option<String> {
    let needed = bytes.saturating_mul(2);
    (needed > LEAST_MEMORY).then(|| {
        format!(
            "the installer keeps all packages in memory, {:.0} MiB, and has half of it for them: each server needs more than {:.0} \
             MiB, or its installation ends after the disk was erased",
            mebibytes(bytes),
            mebibytes(needed)
        )
    })
}

/// The first of `files`, and how many more there are.
fn named(files: &[String]) -> String {
    let first = files[..files.len().min(NAMED)].join(", ");
    match files.len().saturating_sub(NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The packages in `debs` in a form that dpkg 1.16 reads, and the files that had to be repacked for that.
/// `knows_all` tells whether the image's dpkg knows all triggers.
fn readable(
    debs: Vec<Found>,
    knows_all: bool,
    interrupt: &Interrupt,
) -> Result<(Vec<Candidate>, Vec<String>)> {
    let mut all = Vec::new();
    let mut anew = Vec::new();
    for Found {
        file,
        path,
        mut deb,
    } in debs
    {
        interrupt.check()?;
        let shown = path.display().to_string();
        let whole = whole(&shown, &deb)?;
        if let Some(word) = whole.new_trigger.as_ref().filter(|_| !knows_all) {
            let path = quote::path(&path);
            return Err(Class::BadInput.error(format!(
                "{shown}: found the trigger `{word}`, wanted one that dpkg 1.16 knows: run `dpkg-deb -R {path} FOLDER`, \
                 write `interest` or `activate` in FOLDER/DEBIAN/triggers and run `dpkg-deb --root-owner-group -Zgzip -b \
                 FOLDER {path}`"
            )));
        }
        if whole.news != News::None {
            deb = repacked(&path, &deb, whole.news)?;
            check_size(&shown, deb.len() as u64)?;
            anew.push(file.clone());
        }
        all.push(Candidate::new(
            Origin::Site,
            file,
            whole.control.clone(),
            Some((deb, whole)),
        ));
    }
    Ok((all, anew))
}

/// Refuses packages that contain a file of another package.
fn check_files(
    image: &Image,
    base: &[Paragraph],
    vendors: &[Candidate],
    added: &[Candidate],
    interrupt: &Interrupt,
) -> Result<()> {
    let own = added
        .iter()
        .filter_map(|one| Some((one, &one.content.as_ref()?.1)));
    let wanted: BTreeSet<&str> = own
        .clone()
        .flat_map(|(_, whole)| &whole.files)
        .map(|file| file.path.as_str())
        .collect();
    let tar = image.get(BASE).with_context(|| format!("finding {BASE}"))?;
    let files = match tar.zisofs {
        None => closure::base_files_in(image.stored(tar), &wanted)?,
        Some(_) => closure::base_files(image.reader(tar)?, &wanted)?,
    };
    let vendors = vendors
        .iter()
        .map(|one| {
            interrupt.check()?;
            let path = format!("{PACKAGES}/{}", one.package.file);
            let entry = image
                .get(&path)
                .with_context(|| format!("finding {path}"))?;
            Ok((one, whole(&path, &image.read(entry, MAX_VENDORS)?)?))
        })
        .collect::<Result<Vec<_>>>()?;
    let packages = vendors.iter().map(|(one, whole)| (*one, whole)).chain(own);
    let packages = packages.map(|(one, whole)| Bringing {
        file: &one.package.file,
        whole,
        is_added: one.origin != Origin::Vendor,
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
