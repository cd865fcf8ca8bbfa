//! `packages.toml`: the requested packages and their sources.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cias_site::reader::TableReader;
use cias_site::values::{accept_if, one_of};
use cias_site::{Disclosure, document};
use serde::Serialize;

use super::profile::{self, ProfilePackage};
use crate::io::copy::hash_bytes;
use crate::io::quote;

#[derive(Clone, Debug, Serialize)]
pub struct PackageRequest {
    /// The profile whose packages are wanted.
    pub profile: Option<String>,
    /// More packages: `name`, `name=version` or `name>=version`.
    pub packages: Vec<String>,
    pub sources: Vec<AptSource>,
}

/// One repository.
#[derive(Clone, Debug, Serialize)]
pub struct AptSource {
    /// The name in messages and in the lock.
    pub name: String,
    /// The repository's root, without a trailing slash.
    pub uri: String,
    /// The directory below `dists`. With a trailing slash, the directory of a flat repository.
    pub suite: String,
    /// Empty if the suite ends in a slash.
    pub components: Vec<String>,
    /// Files with the keys that may sign the repository. They do not count for
    /// [`PackageRequest::id`].
    #[serde(skip)]
    pub keys: Vec<PathBuf>,
    /// Accept a Release file past its Valid-Until, and signatures of keys that have expired since.
    pub allow_expired: bool,
    /// Accept signatures over SHA-1.
    pub(crate) allow_sha1: bool,
}

/// A valid value, or else a description of what is wanted.
type Validated = Result<String, String>;

/// Reads the file at `path`. The error lists all findings, and suggests running `command` with the
/// path again.
pub fn load(path: &Path, command: &str) -> Result<PackageRequest> {
    let directory = path.parent().unwrap_or(Path::new(""));
    let remedy = "a package list as `cias-builder packages init` makes it";
    let rerun = format!("{command} {}", quote::path(path));
    document::validate_file(path, remedy, |root| read_request(root, directory))?
        .map_err(|findings| document::findings_error(path, &rerun, &findings))
}

fn read_request(root: &TableReader<'_, '_>, directory: &Path) -> PackageRequest {
    match root.number("schema", 0..=i64::MAX) {
        Some(1) => {}
        Some(other) => root.report(
            "schema",
            other.to_string(),
            "1, the only one that this version knows",
        ),
        None => root.require("schema", "schema = 1 in the first line"),
    }

    // Proxmox VE has one architecture. The key exists for users who look for it, and allows no
    // other value.
    root.text_list("architectures", Disclosure::Value, one_of(&["amd64"]));
    if root
        .list_length("architectures")
        .is_some_and(|length| length != 1)
    {
        root.report(
            "architectures",
            "another list",
            r#"["amd64"], the only one that Proxmox VE has"#,
        );
    }

    let profile = root.text("profile", one_of(&profile::PROFILE_NAMES));
    let packages = root
        .text_list("packages", Disclosure::Value, parse_package)
        .unwrap_or_default();
    if packages.is_empty() && !root.has("profile") {
        root.report_missing("packages", "a profile, or the names of packages");
    }

    let sections = root.sections("source");
    if sections.is_empty() {
        root.report_missing(
            "source",
            "at least one [[source]] with name, uri, suite, components and keys",
        );
    }

    let sources = sections
        .iter()
        .map(|section| read_source(section, directory))
        .collect::<Vec<_>>();
    note_duplicates(&sources, &sections);

    PackageRequest {
        profile,
        packages,
        sources,
    }
}

fn note_duplicates(sources: &[AptSource], sections: &[TableReader<'_, '_>]) {
    let mut names = BTreeSet::new();
    let mut suites = BTreeSet::new();
    for (source, section) in sources.iter().zip(sections) {
        let is_new_name = names.insert(&source.name);
        if !is_new_name && !source.name.is_empty() {
            section.report_problem(
                "name",
                format!("another source is named {:?} too", source.name),
                "rename one of them",
            );
        }

        // apt keeps one set of lists for both, and could not tell whose keys apply.
        let is_new_suite = suites.insert((&source.uri, &source.suite));
        if !is_new_suite && !source.uri.is_empty() {
            section.report_problem(
                "suite",
                "an earlier source has the same suite",
                "merge the two, with all their components",
            );
        }
    }
}

fn read_source(section: &TableReader<'_, '_>, directory: &Path) -> AptSource {
    let name = section.required(
        "name",
        "a short name for messages",
        cias_site::values::dns_label,
    );
    let wanted =
        "the mirror's address, such as http://mirror.example.com/debian or file:///srv/debian";
    let uri = section
        .required("uri", wanted, parse_uri)
        .unwrap_or_default();
    let suite = section
        .required("suite", "a suite such as wheezy", parse_suite)
        .unwrap_or_default();

    let components = section
        .text_list("components", Disclosure::Value, parse_component)
        .unwrap_or_default();
    match (suite.ends_with('/'), components.is_empty()) {
        (false, true) if !suite.is_empty() && !section.has("components") => {
            section.report_missing("components", r#"a list such as ["main"]"#);
        }
        (false, true) if !suite.is_empty() && section.list_length("components") == Some(0) => {
            section.report_problem(
                "components",
                "the list is empty",
                r#"name at least one, as in ["main"]"#,
            );
        }
        (true, false) => {
            section.report_problem(
                "components",
                "a suite that ends in a slash has no components",
                "remove this key",
            );
        }
        _ => {}
    }

    let keys = section
        .text_list("keys", Disclosure::Value, |name| {
            validate_key_file(&directory.join(name))
        })
        .unwrap_or_default();
    if !section.has("keys") || section.list_length("keys") == Some(0) {
        section.report_problem(
            "keys",
            "no key is named, and unsigned packages are never used",
            "list the files with the public keys that sign the source",
        );
    }

    let allow = |key| section.flag(key).unwrap_or(false);
    let allow_expired = allow("allow_expired");
    let allow_sha1 = allow("allow_sha1");
    section.finish();
    AptSource {
        name: name.unwrap_or_default(),
        uri,
        suite,
        components,
        keys,
        allow_expired,
        allow_sha1,
    }
}

/// Validates the URL of a source or a package. User and password are refused: the lock would
/// publish them.
pub(crate) fn parse_uri(text: &str) -> Validated {
    let wanted =
        "an address such as http://mirror.example.com/debian, https://... or file:///srv/debian";
    let (scheme, rest) = text.split_once("://").ok_or(wanted)?;
    let host = rest.split('/').next().unwrap_or_default();
    let is_valid = match scheme {
        "http" | "https" => !host.is_empty(),
        "file" => host.is_empty() && rest.len() > 1,
        _ => false,
    };
    if host.contains('@') {
        return Err("an address without user and password: the lock would tell them".into());
    }

    let has_plain_characters = text
        .chars()
        .all(|c| c.is_ascii_graphic() && !"\"'\\?#[]{}<>|^`".contains(c));
    accept_if(
        is_valid && has_plain_characters,
        text.trim_end_matches('/'),
        wanted,
    )
}

/// Whether `text` begins with a letter or digit, has only those and `punctuation`, and has no `..`.
fn is_identifier(text: &str, punctuation: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
        && !text.contains("..")
}

fn parse_suite(text: &str) -> Validated {
    let is_valid = text == "/" || text == "./" || is_identifier(text, "-._/");
    accept_if(is_valid, text, "a suite such as wheezy or wheezy/updates")
}

fn parse_component(text: &str) -> Validated {
    accept_if(
        is_identifier(text, "-._/"),
        text,
        "a component such as main",
    )
}

/// `name`, `name=version` or `name>=version`; the characters are those of Debian's policy.
fn parse_package(text: &str) -> Validated {
    let (name, version) = text
        .split_once(">=")
        .or_else(|| text.split_once('='))
        .map_or((text, None), |(name, version)| (name, Some(version)));
    let is_valid = name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
        && name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "+-.".contains(c))
        && version.is_none_or(|version| is_identifier(version, "+-.~:"));
    let wanted = "the name of a package, such as keepalived or keepalived=1:1.2.2-3";
    accept_if(is_valid, text, wanted)
}

/// Validates a file with public keys, which must be in a format that [`key_extension`] knows.
fn validate_key_file(path: &Path) -> Result<PathBuf, String> {
    let bytes =
        std::fs::read(path).map_err(|error| format!("a file with a public key ({error})"))?;
    key_extension(&bytes)
        .map(|_| path.to_owned())
        .ok_or_else(|| "a public key as `gpg --export` or `gpg --export --armor` writes it".into())
}

/// The extension by which apt knows the format of a key file: armoured text, or the packet of a
/// public key (RFC 4880, 4.2: bit 7 is set, and the tag is 6).
pub(crate) fn key_extension(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        _ if bytes.starts_with(b"-----BEGIN PGP PUBLIC KEY BLOCK-----") => Some("asc"),
        [0x98..=0x9b | 0xc6, ..] => Some("gpg"),
        _ => None,
    }
}

impl PackageRequest {
    /// Identifies the request. The lock records the id, which shows whether it was made for this
    /// request.
    pub fn id(&self) -> Result<String> {
        Ok(hash_bytes(serde_json::to_string(self)?.as_bytes()))
    }

    /// The profile's packages.
    fn profile_packages(&self) -> &'static [ProfilePackage] {
        self.profile.as_deref().map_or(&[], profile::packages)
    }

    /// The version that the profile wants of `package`; `None` if `package` is `name=version` or
    /// any version will do.
    pub(crate) fn pinned(&self, package: &str) -> Option<(&'static ProfilePackage, &'static str)> {
        let wanted = self
            .profile_packages()
            .iter()
            .find(|wanted| wanted.name == package)?;
        Some((wanted, wanted.version?))
    }

    /// All packages that are wanted, as apt takes them.
    pub fn all_packages(&self) -> BTreeSet<String> {
        let listed: BTreeSet<&str> = self
            .packages
            .iter()
            .map(|package| name_of(package))
            .collect();
        // A package that the file lists overrides the profile's entry.
        let of_profile = self.profile_packages().iter().map(|wanted| wanted.name);
        let rest = of_profile
            .filter(|name| !listed.contains(name))
            .map(str::to_owned);
        self.packages.iter().cloned().chain(rest).collect()
    }
}

/// The name in `name` or `name=version`.
pub(crate) fn name_of(package: &str) -> &str {
    package.split(['>', '=']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_values_are_validated() {
        for (parse, good, bad) in [
            (
                parse_uri as fn(&str) -> Validated,
                &[
                    "http://mirror.example.com/debian",
                    "https://a/",
                    "file:///srv/debian",
                ][..],
                &[
                    "",
                    "ftp://a/b",
                    "http://",
                    "file://host/x",
                    "file:///",
                    "http://me:pw@a/b",
                    "http://a/\"b",
                ][..],
            ),
            (
                parse_suite,
                &["wheezy", "wheezy/updates", "./", "/", "stable/"],
                &["", "../x", "a b", "-x", "a/../b"],
            ),
            (
                parse_package,
                &["keepalived", "libc6", "g++", "keepalived=1:1.2.2-3", "0ad"],
                &["", "-y", "a_b", "Name", "a=", "a=-1", "a b", "a:i386"],
            ),
        ] {
            for text in good {
                assert!(parse(text).is_ok(), "{text}");
            }
            for text in bad {
                assert!(parse(text).is_err(), "{text}");
            }
        }
    }

    #[test]
    fn keys_are_known_by_their_first_bytes() {
        assert_eq!(
            key_extension(b"-----BEGIN PGP PUBLIC KEY BLOCK-----\n"),
            Some("asc")
        );
        assert_eq!(key_extension(&[0x99, 1, 2]), Some("gpg"));
        for bytes in [
            &b"-----BEGIN PGP PRIVATE KEY BLOCK-----"[..],
            &[0x95, 1],
            b"",
            b"KBXf",
        ] {
            assert_eq!(key_extension(bytes), None);
        }
    }

    #[test]
    fn a_listed_version_overrides_the_profile() {
        let packages = vec!["keepalived=1:1.2.13-1".to_owned(), "htop".to_owned()];
        let request = PackageRequest {
            profile: Some("pve-3.2".into()),
            packages,
            sources: Vec::new(),
        };
        let wanted = request.all_packages();
        assert_eq!(wanted.len(), 9);
        assert!(wanted.contains("keepalived=1:1.2.13-1") && !wanted.contains("keepalived"));
    }
}
