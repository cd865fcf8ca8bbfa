//! Which packages are installed, and since when: the installer unpacks them one by one in the order of their
//! file names.

use std::collections::{HashMap, HashSet};

use debversion::Version;

use super::Unpacked;
use crate::deb::control::Paragraph;
use crate::deb::relation::{Wish, clauses};

/// The first dpkg that regards versions in `Provides` (its changelog).
const VERSIONED_PROVIDES: &str = "1.17.11";

/// Has the base system this version of dpkg, or a later one?
pub fn has_dpkg(base: &[Paragraph], version: &str) -> bool {
    let dpkg = base
        .iter()
        .find(|package| package.field("Package") == "dpkg");
    let found = dpkg.and_then(|package| package.field("Version").parse::<Version>().ok());
    found
        .zip(version.parse().ok())
        .is_some_and(|(found, wanted)| found >= wanted)
}

/// All packages, by their own names and those that they provide.
pub struct World<'a> {
    offers: HashMap<String, Vec<Offer<'a>>>,
}

/// A package under its own name, or under one that it provides.
struct Offer<'a> {
    by: &'a str,
    version: Option<Version>,
    /// The file that it is unpacked from; empty for the base system.
    since: &'a str,
    /// The file with the version that replaces it, if there is one.
    until: Option<&'a str>,
}

impl<'a> World<'a> {
    /// The base system and the packages unpacked over it. Of two packages with one name, dpkg keeps the later
    /// one.
    pub fn new(base: &'a [Paragraph], unpacked: impl Iterator<Item = &'a Unpacked>) -> Self {
        let version = |package: &Paragraph| package.field("Version").parse::<Version>().ok();
        let reads_versions = has_dpkg(base, VERSIONED_PROVIDES);
        let unpacked = unpacked.map(|package| (package.file.as_str(), &package.control));
        let mut packages: Vec<_> = base
            .iter()
            .map(|package| ("", package))
            .chain(unpacked)
            .collect();
        packages.sort_by_key(|(file, _)| *file);
        let mut offers: HashMap<String, Vec<Offer<'a>>> = HashMap::new();
        let mut later = HashMap::new();
        for (since, package) in packages.into_iter().rev() {
            let by = package.field("Package");
            let until = later.insert(by, since);
            let mut offer = |name: String, version| {
                offers.entry(name).or_default().push(Offer {
                    by,
                    version,
                    since,
                    until,
                });
            };
            offer(by.to_owned(), version(package));
            for wish in clauses(package.field("Provides")).flatten() {
                offer(
                    wish.name,
                    wish.version
                        .filter(|_| reads_versions)
                        .map(|(_, version)| version),
                );
            }
        }
        Self { offers }
    }

    /// Is one of the alternatives installed after all files are unpacked?
    pub fn grants(&self, clause: &[Wish]) -> bool {
        self.has(clause, |offer| offer.until.is_none())
    }

    /// Is one of the alternatives installed just before `file` is unpacked?
    pub fn grants_before(&self, clause: &[Wish], file: &str) -> bool {
        self.has(clause, |offer| {
            offer.since < file && offer.until.is_none_or(|until| until >= file)
        })
    }

    /// Does a package other than `own` fulfil `wish` after all files are unpacked?
    pub fn has_beside(&self, wish: &Wish, own: &str) -> bool {
        self.has(std::slice::from_ref(wish), |offer| {
            offer.until.is_none() && offer.by != own
        })
    }

    /// Which of the packages in `among` fulfils `wish` after all files are unpacked?
    pub fn met_by(&self, wish: &Wish, among: &HashSet<String>) -> Option<&'a str> {
        let counts = |offer: &&Offer<'a>| {
            offer.until.is_none()
                && among.contains(offer.by)
                && wish.accepts(offer.version.as_ref())
        };
        self.offers
            .get(&wish.name)?
            .iter()
            .find(counts)
            .map(|offer| offer.by)
    }

    fn has(&self, clause: &[Wish], counts: impl Fn(&Offer<'_>) -> bool) -> bool {
        clause.iter().any(|wish| {
            let mut offers = self.offers.get(&wish.name).into_iter().flatten();
            offers.any(|offer| counts(offer) && wish.accepts(offer.version.as_ref()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deb::control::parse;

    #[test]
    fn what_a_dpkg_knows_depends_on_its_version() {
        for (found, wanted) in [("1.16.12", false), ("1.17.21", true), ("1.21.22", true)] {
            let base = parse(&format!(
                "Package: libc6\nVersion: 2.13\n\nPackage: dpkg\nVersion: {found}\n"
            ));
            assert_eq!(has_dpkg(&base, "1.17.21"), wanted, "{found}");
        }
        assert!(!has_dpkg(&[], "1.17.21"));
    }
}
