//! The package lists of the sources, as apt fetched and verified them. Debian's list has over 50 MB,
//! so only the position of each entry is kept in memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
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
    /// Each list, with the number of its source.
    lists: Vec<(usize, File)>,
    /// In the order of the lists.
    entries: Vec<EntryPosition>,
}

/// Where the entry of a package is.
#[derive(Debug)]
struct EntryPosition {
    name: String,
    list: usize,
    offset: u64,
    bytes: usize,
}

impl PackageIndex {
    /// Adds the lists in `files`, which belong to the source with the number `source`.
    pub(crate) fn add(&mut self, source: usize, files: &[PathBuf]) -> Result<()> {
        for path in files {
            let reading = || format!("reading {}", path.display());
            let file = File::open(path).with_context(reading)?;
            self.scan(&file).with_context(reading)?;
            self.lists.push((source, file));
        }
        Ok(())
    }

    /// Records the entries of the next list.
    fn scan(&mut self, file: &File) -> std::io::Result<()> {
        let mut reader = BufReader::new(file);
        let mut line = Vec::new();
        let mut name = None;
        let mut offset = 0;
        let mut bytes = 0;
        loop {
            line.clear();
            let length = reader.read_until(b'\n', &mut line)?;
            bytes += length;
            if let Some(value) = line.strip_prefix(b"Package:") {
                name = Some(String::from_utf8_lossy(value).trim().to_owned());
            }

            if line.trim_ascii().is_empty() {
                self.entries.extend(name.take().map(|name| EntryPosition {
                    name,
                    list: self.lists.len(),
                    offset,
                    bytes,
                }));
                offset += bytes as u64;
                bytes = 0;
            }
            if length == 0 {
                return Ok(());
            }
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.name == name)
    }

    /// The available versions of the package `name`, the newest first.
    pub(crate) fn versions(&self, name: &str) -> Result<Vec<String>> {
        let mut versions: Vec<Version> = self
            .named(name)?
            .iter()
            .filter_map(|listed| listed.paragraph.field("Version").parse().ok())
            .collect();
        versions.sort();
        versions.dedup();
        Ok(versions.iter().rev().map(ToString::to_string).collect())
    }

    /// The packages with these names and versions. If several sources have one, the first source
    /// wins.
    pub(crate) fn find(
        &self,
        wanted: &[(String, String)],
    ) -> Result<BTreeMap<(String, String), ListedPackage>> {
        let mut found = BTreeMap::new();
        for key @ (name, version) in wanted {
            let mut candidates = self.named(name)?.into_iter();
            let listed = candidates.find(|listed| listed.paragraph.field("Version") == version);
            found.extend(listed.map(|listed| (key.clone(), listed)));
        }
        Ok(found)
    }

    /// All entries of the package `name`.
    fn named(&self, name: &str) -> Result<Vec<ListedPackage>> {
        let mut found = Vec::new();
        for entry in self.entries.iter().filter(|entry| entry.name == name) {
            let (source, file) = &self.lists[entry.list];
            let mut text = vec![0; entry.bytes];
            file.read_exact_at(&mut text, entry.offset)
                .with_context(|| format!("reading the entry of {name} in apt's list"))?;
            for paragraph in parse(&String::from_utf8_lossy(&text)) {
                found.push(ListedPackage {
                    source: *source,
                    paragraph,
                });
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_that_is_wanted_is_found_in_the_first_source_that_has_it() {
        let list = "Package: a\nVersion: 1\nSize: 1\n\nPackage: ab\nVersion: 1\n\nPackage: a\nVersion: 2\nSize: 2\n";
        let directory = tempfile::tempdir().unwrap();
        let mut index = PackageIndex::default();
        for (source, text) in [(0, list.into()), (1, list.replace("Size: 2", "Size: 3"))] {
            let path = directory.path().join(source.to_string());
            std::fs::write(&path, text).unwrap();
            index.add(source, &[path]).unwrap();
        }

        assert!(index.has("a") && index.has("ab") && !index.has("b"));
        assert_eq!(index.versions("a").unwrap(), ["2", "1"]);
        let key = ("a".to_owned(), "2".to_owned());
        let found = index.find(std::slice::from_ref(&key)).unwrap();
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
