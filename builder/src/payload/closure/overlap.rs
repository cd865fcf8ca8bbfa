//! Finds files that two packages have. `dpkg --unpack` fails on such a file unless one package
//! replaces the other's files or has diverted this one (dpkg 1.16, `src/archives.c`, `tarobject`).

use std::collections::{BTreeMap, HashMap};

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use super::base::BaseFileOwners;
use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::read::DebContents;
use crate::formats::deb::relation::replaces;

/// A package that the installer unpacks, with its files.
#[derive(Clone, Debug)]
pub(crate) struct DebWithFiles<'a> {
    /// The name of its file: files are unpacked in ASCII order.
    pub(crate) file: &'a str,
    pub(crate) contents: DebContents,
    /// Whether the build adds the package. A file that only stock packages share is not the build's
    /// problem.
    pub(crate) is_added: bool,
}

/// A package that has a certain file.
#[derive(Clone, Copy)]
struct FileOwner<'a> {
    control: &'a ControlParagraph,
    preinst: &'a str,
    is_added: bool,
    /// The package's position in the unpack order; `None` for one of the base system.
    position: Option<usize>,
}

impl<'a> FileOwner<'a> {
    fn name(&self) -> &'a str {
        self.control.field("Package")
    }

    /// Whether the preinst diverts the file at `path`. Scripts build paths in many ways, so only
    /// the file's name is looked for.
    fn diverts(&self, path: &str) -> bool {
        let name = path.rsplit('/').next().unwrap_or_default();
        self.preinst.contains("dpkg-divert") && self.preinst.contains(name)
    }
}

/// Simulates the unpacking of `packages` over the base system. One error names all files on which
/// it would fail.
pub(crate) fn check_files(
    base: &[ControlParagraph],
    files: &BaseFileOwners,
    mut packages: Vec<DebWithFiles<'_>>,
) -> Result<()> {
    packages.sort_by_key(|package| package.file);
    let installed: HashMap<&str, &ControlParagraph> = base
        .iter()
        .map(|package| (package.field("Package"), package))
        .collect();
    let mut owners: HashMap<&str, Vec<FileOwner<'_>>> = HashMap::new();
    for (path, names) in &files.owners {
        let found = names.iter().filter_map(|name| installed.get(name.as_str()));
        let found = found.map(|control| FileOwner {
            control,
            preinst: "",
            is_added: false,
            position: None,
        });
        owners.insert(path, found.collect());
    }

    let mut latest_positions: HashMap<&str, usize> = HashMap::new();
    let mut problems: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for (position, package) in packages.iter().enumerate() {
        let control = &package.contents.control;
        let unpacking = FileOwner {
            control,
            preinst: &package.contents.preinst,
            is_added: package.is_added,
            position: Some(position),
        };
        latest_positions.insert(unpacking.name(), position);

        for file in &package.contents.files {
            let path = file.path.as_str();
            // dpkg keeps a directory where a package has a link.
            if file.is_link && files.directories.contains(path) {
                continue;
            }
            let previous_owners = owners.entry(path).or_default();
            // Files of older versions and of packages that this one replaces no longer count.
            previous_owners.retain(|other| {
                latest_positions.get(other.name()).copied() == other.position
                    && !replaces(control, other.control)
            });
            if previous_owners
                .iter()
                .any(|other| replaces(other.control, control))
            {
                continue;
            }

            let diverter = files.diverted.get(path).map(String::as_str);
            let clash = previous_owners.iter().find(|other| {
                let is_diverted =
                    diverter.is_some_and(|name| name == unpacking.name() || name == other.name());
                (unpacking.is_added || other.is_added)
                    && !is_diverted
                    && !unpacking.diverts(path)
                    && !other.diverts(path)
            });
            if let Some(other) = clash {
                problems
                    .entry((other.name(), unpacking.name()))
                    .or_default()
                    .push(path);
            }
            previous_owners.push(unpacking);
        }
    }

    if problems.is_empty() {
        return Ok(());
    }
    let problems = problems.iter().map(|((first, second), paths)| {
        let more = match paths.len() {
            1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        format!("{first} and {second} both bring {}{more}", paths[0])
    });
    Err(ErrorClass::BadInput.error(format!(
        "the installation would end at `dpkg --unpack`: {}; leave one of each two out of \
         --packages, or take a version that says `Replaces`",
        problems.collect::<Vec<_>>().join("; ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::deb::PackagedFile;
    use crate::formats::deb::control::parse;
    use crate::formats::deb::read::DpkgIncompatibility;

    /// A package with the file /bin/tool: the name of the .deb, its control file, its `preinst`,
    /// and whether it is added.
    type Case<'a> = (&'a str, &'a str, &'a str, bool);

    const BASE: &str = "Package: base-tool\nVersion: 1.0\n\nPackage: dash\nVersion: 0.5\n";

    fn overlap_error(files: &BaseFileOwners, cases: &[Case<'_>], is_link: bool) -> String {
        let whole = |(_, control, preinst, _): &Case<'_>| DebContents {
            control: parse(control).remove(0),
            preinst: (*preinst).to_owned(),
            files: vec![PackagedFile {
                path: "/bin/tool".into(),
                is_link,
            }],
            incompatibility: DpkgIncompatibility::None,
            unknown_trigger: None,
        };
        let packages = cases
            .iter()
            .map(|case @ (file, _, _, is_added)| DebWithFiles {
                file,
                contents: whole(case),
                is_added: *is_added,
            });
        let result = check_files(&parse(BASE), files, packages.collect());
        result.err().map_or_default(|error| error.to_string())
    }

    #[test]
    fn packages_are_checked_in_unpack_order() {
        let a = "Package: a\nVersion: 1\n";
        let b = "Package: b\nVersion: 1\n";
        let diverts = "dpkg-divert --package b --rename --add /bin/tool";
        for (cases, wanted) in [
            (
                &[("a", a, "", false), ("b", b, "", true)][..],
                "a and b both bring /bin/tool;",
            ),
            (
                &[("b", a, "", true), ("a", b, "", false)],
                "b and a both bring /bin/tool;",
            ),
            (&[("a", a, "", false), ("b", b, "", false)], ""),
            (&[("a", a, "", true), ("b", b, diverts, true)], ""),
            (
                &[
                    ("a", a, "", true),
                    ("b", "Package: b\nVersion: 1\nReplaces: a\n", "", true),
                ],
                "",
            ),
            (
                &[
                    ("a", "Package: a\nVersion: 1\nReplaces: b\n", "", true),
                    ("b", b, "", true),
                ],
                "",
            ),
            (
                &[
                    ("a", a, "", true),
                    ("b", "Package: a\nVersion: 2\n", "", true),
                ],
                "",
            ),
        ] {
            let error = overlap_error(&BaseFileOwners::default(), cases, false);
            assert!(
                error.contains(wanted) && error.is_empty() == wanted.is_empty(),
                "{cases:?}: {error}"
            );
        }
    }

    #[test]
    fn files_of_the_base_system_keep_their_owners() {
        let owned = |by: &str| BaseFileOwners {
            owners: BTreeMap::from([("/bin/tool".to_owned(), vec![by.to_owned()])]),
            ..BaseFileOwners::default()
        };
        let new = &[("a", "Package: a\nVersion: 1\n", "", true)][..];
        let clash = "base-tool and a both bring /bin/tool;";
        assert!(overlap_error(&owned("base-tool"), new, false).contains(clash));
        assert_eq!(
            overlap_error(&owned("removed"), new, false),
            "",
            "a file of a package that is gone"
        );
        assert_eq!(
            overlap_error(
                &owned("base-tool"),
                &[("a", "Package: base-tool\nVersion: 2\n", "", true)],
                false
            ),
            ""
        );
        let mut diverted = owned("base-tool");
        diverted.diverted.insert("/bin/tool".into(), "dash".into());
        assert!(
            overlap_error(&diverted, new, false).contains(clash),
            "diverted by a third package"
        );
        diverted
            .diverted
            .insert("/bin/tool".into(), "base-tool".into());
        assert_eq!(overlap_error(&diverted, new, false), "");
        let mut directory = owned("base-tool");
        directory.directories.insert("/bin/tool".into());
        assert_eq!(
            overlap_error(&directory, new, true),
            "",
            "a link where there is a directory"
        );
        assert!(overlap_error(&directory, new, false).contains(clash));
    }
}
