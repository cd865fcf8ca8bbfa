//! The package lists of the sources, as apt fetched and verified them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result};
use debversion::Version;

use crate::formats::deb::control::{ControlParagraph, parse};

/// A package of a source.
#[derive(Debug)]
pub(crate) struct ListedPackage {
    /// The source's number.
    pub(crate) source: usize,
    /// The package's entry in the list.
    pub(crate) paragraph: ControlParagraph,
}

/// The lists of all sources.
#[derive(Debug, Default)]
pub(crate) struct PackageIndex {
    lists: Vec<(usize, String)>,
}

impl PackageIndex {
    /// Adds the lists in `files`, which belong to the source with the number `source`.
    pub(crate) fn add(&mut self, source: usize, files: &[PathBuf]) -> Result<()> {
        for file in files {
            let bytes =
                std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
            self.lists
                .push((source, String::from_utf8_lossy(&bytes).into_owned()));
        }
        Ok(())
    }

    /// The names of all packages.
    pub(crate) fn names(&self) -> BTreeSet<&str> {
        let lines = self.lists.iter().flat_map(|(_, text)| text.lines());
        lines
            .filter_map(|line| line.strip_prefix("Package:"))
            .map(str::trim)
            .collect()
    }

    /// The available versions of the package `name`, the newest first.
    pub(crate) fn versions(&self, name: &str) -> Vec<String> {
        let listed = self.matching(|found| found == name);
        let mut versions: Vec<Version> = listed
            .filter_map(|listed| listed.paragraph.field("Version").parse().ok())
            .collect();
        versions.sort();
        versions.dedup();
        versions.iter().rev().map(ToString::to_string).collect()
    }

    /// The packages with these names and versions. If several sources have one, the first source
    /// wins.
    pub(crate) fn find(
        &self,
        wanted: &[(String, String)],
    ) -> BTreeMap<(String, String), ListedPackage> {
        let names: BTreeSet<&str> = wanted.iter().map(|(name, _)| name.as_str()).collect();
        let mut found = BTreeMap::new();
        for listed in self.matching(|name| names.contains(name)) {
            let field = |name: &str| listed.paragraph.field(name).to_owned();
            let key = (field("Package"), field("Version"));
            if wanted.contains(&key) {
                found.entry(key).or_insert(listed);
            }
        }
        found
    }

    /// The packages whose names are wanted. Only these are parsed, because the lists are long.
    fn matching(&self, wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = ListedPackage> {
        let texts = self
            .lists
            .iter()
            .flat_map(|(source, text)| text.split("\n\n").map(|text| (*source, text)));
        let texts = texts.filter(move |(_, text)| {
            let name = text
                .trim_start()
                .strip_prefix("Package:")
                .and_then(|rest| rest.lines().next());
            name.is_some_and(|name| wanted(name.trim()))
        });
        texts.flat_map(|(source, text)| {
            parse(text)
                .into_iter()
                .map(move |paragraph| ListedPackage { source, paragraph })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_that_is_wanted_is_found_in_the_first_source_that_has_it() {
        let list = "Package: a\nVersion: 1\nSize: 1\n\nPackage: ab\nVersion: 1\n\nPackage: a\nVersion: 2\nSize: 2\n";
        let index = PackageIndex {
            lists: vec![(0, list.into()), (1, list.replace("Size: 2", "Size: 3"))],
        };
        assert_eq!(index.names().len(), 2);
        assert_eq!(index.versions("a"), ["2", "1"]);
        let key = ("a".to_owned(), "2".to_owned());
        let found = index.find(std::slice::from_ref(&key));
        assert_eq!(
            (
                found.len(),
                found[&key].source,
                found[&key].paragraph.field("Size")
            ),
            (1, 0, "2")
        );
    }
}
