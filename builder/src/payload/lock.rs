//! `packages.lock`: the exact packages, so that every fetch gets the same bytes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_site::document;
use cias_site::reader::TableReader;
use cias_site::values::accept_if;
use serde::Serialize;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, value};

use super::request::parse_uri;
use crate::io::quote;

/// The command that writes the file.
pub(crate) const RESOLVE_COMMAND: &str = "cias-builder packages resolve";

const HEADER_COMMENT: &str = "# Written by `cias-builder packages resolve`: do not edit, but keep it beside packages.toml.\n";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageLock {
    /// The id of the request in `packages.toml`.
    pub request: String,
    /// The packages, sorted by name.
    pub packages: Vec<LockedPackage>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct LockedPackage {
    pub name: String,
    /// Includes the epoch.
    pub version: String,
    /// `amd64` or `all`.
    pub architecture: String,
    pub size: u64,
    /// In lower-case hexadecimal digits.
    pub sha256: String,
    /// The source in `packages.toml`.
    pub source: String,
    /// Where the package is downloaded from.
    pub uri: String,
    /// The name of its file, safe for the installer's shell and without the epoch.
    pub file: String,
}

/// The path of the lock for the file `packages`.
pub(crate) fn lock_path(packages: &Path) -> PathBuf {
    packages.with_extension("lock")
}

/// The name of a package's file, without the epoch.
pub fn file_name(name: &str, version: &str, architecture: &str) -> String {
    let version = version.split_once(':').map_or(version, |(_, rest)| rest);
    format!("{name}_{version}_{architecture}.deb")
}

/// Whether the name is safe in a shell without quotes.
pub(crate) fn is_shell_safe(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._+~-".contains(c))
}

impl PackageLock {
    /// Writes the lock. The same packages give the same bytes.
    pub fn write(&self, path: &Path) -> Result<()> {
        let mut document = DocumentMut::new();
        document["schema"] = value(1);
        document["request"] = value(&self.request);
        let mut array = ArrayOfTables::new();
        for package in &self.packages {
            let mut table = Table::new();
            table["name"] = value(&package.name);
            table["version"] = value(&package.version);
            table["architecture"] = value(&package.architecture);
            table["size"] = value(i64::try_from(package.size)?);
            table["sha256"] = value(&package.sha256);
            table["source"] = value(&package.source);
            table["uri"] = value(&package.uri);
            table["file"] = value(&package.file);
            array.push(table);
        }

        if !array.is_empty() {
            document["package"] = Item::ArrayOfTables(array);
        }
        files::write(path, format!("{HEADER_COMMENT}{document}"), 0o644)
    }

    pub fn load(path: &Path) -> Result<Self> {
        let remedy = format!("a lock as `{RESOLVE_COMMAND}` makes it");
        document::validate_file(path, &remedy, read_lock)?.map_err(|findings| {
            let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
            let shown = quote::shown(path);
            ErrorClass::BadInput.error(format!(
                "{shown} was changed, make it again with `{RESOLVE_COMMAND}`:\n{}",
                lines.join("\n")
            ))
        })
    }
}

fn read_lock(root: &TableReader<'_, '_>) -> PackageLock {
    root.require("schema", "schema = 1");
    root.number("schema", 1..=1);
    let request = root
        .required("request", "64 hexadecimal digits", parse_sha256)
        .unwrap_or_default();

    let sections = root.sections("package");
    let packages: Vec<_> = sections.iter().map(read_package).collect();
    let mut seen = BTreeSet::new();
    for (package, section) in packages.iter().zip(&sections) {
        let is_new = seen.insert(&package.file);
        if !is_new {
            section.report_problem(
                "file",
                "an earlier package has the same file name",
                "give each its own",
            );
        }
    }
    PackageLock { request, packages }
}

fn read_package(section: &TableReader<'_, '_>) -> LockedPackage {
    let text = |key, parse: fn(&str) -> Result<String, String>| {
        section
            .required(key, "what `resolve` writes", parse)
            .unwrap_or_default()
    };
    section.require("size", "a number of bytes");

    let size = section.number_or("size", 0, 0..=i64::MAX);
    let line = cias_site::values::single_line;
    let locked = LockedPackage {
        name: text("name", line),
        version: text("version", line),
        architecture: text("architecture", line),
        size,
        sha256: text("sha256", parse_sha256),
        source: text("source", line),
        uri: text("uri", parse_uri),
        file: text("file", parse_file_name),
    };
    section.finish();
    locked
}

fn parse_sha256(text: &str) -> Result<String, String> {
    let is_valid = text.len() == 64 && text.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
    accept_if(is_valid, text, "64 hexadecimal digits")
}

fn parse_file_name(text: &str) -> Result<String, String> {
    let is_deb = Path::new(text)
        .extension()
        .is_some_and(|extension| extension == "deb");
    let is_valid = is_deb && is_shell_safe(text) && !text.starts_with('.');
    let wanted = "a file name that ends in .deb, of letters, digits and . _ + ~ -";
    accept_if(is_valid, text, wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locked(name: &str, file: &str) -> LockedPackage {
        LockedPackage {
            name: name.into(),
            version: "1:2.0-1+b1".into(),
            architecture: "amd64".into(),
            size: 12,
            sha256: "0a".repeat(32),
            source: "debian".into(),
            uri: "http://mirror.example.com/pool/a_2.0-1%2bb1_amd64.deb".into(),
            file: file.into(),
        }
    }

    #[test]
    fn what_was_written_is_read_and_a_bad_name_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("packages.lock");
        let mut lock = PackageLock {
            request: "1".repeat(64),
            packages: vec![locked("a", "a.deb"), locked("b", "b.deb")],
        };
        lock.write(&path).unwrap();
        assert_eq!(PackageLock::load(&path).unwrap(), lock);
        for (file, wanted) in [
            ("../b.deb", "a file name"),
            ("a.deb", "has the same file name"),
            (".b.deb", "a file name"),
        ] {
            lock.packages[1].file = file.into();
            lock.write(&path).unwrap();
            let error = PackageLock::load(&path).unwrap_err();
            assert_eq!(ErrorClass::of(&error), ErrorClass::BadInput);
            assert!(error.to_string().contains(wanted), "{error}");
        }

        lock.packages.clear();
        lock.write(&path).unwrap();
        assert_eq!(PackageLock::load(&path).unwrap(), lock);
    }

    #[test]
    fn an_epoch_is_no_part_of_a_files_name() {
        assert_eq!(
            file_name("keepalived", "1:1.2.2-3", "amd64"),
            "keepalived_1.2.2-3_amd64.deb"
        );
    }
}
