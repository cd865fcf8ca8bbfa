//! Finds files that two packages have. `dpkg --unpack` fails on such a file unless one package
//! replaces the other's files or has diverted this one (dpkg 1.16, `src/archives.c`, `tarobject`).

use std::collections::{BTreeMap, HashMap};

use anyhow::Result;
use cias_host::outcome::Class;

use super::base::Files;
use crate::deb::control::Paragraph;
use crate::deb::read::Whole;
use crate::deb::relation::replaces;

/// A package that the installer unpacks, with its files.
#[derive(Clone, Debug)]
pub struct Bringing<'a> {
    /// The name of its file: files are unpacked in ASCII order.
    pub file: &'a str,
    pub whole: &'a Whole,
    /// Whether the build adds the package. A file that only stock packages share is not the build's
    /// problem.
    pub is_added: bool,
}

/// A package that has a certain file.
#[derive(Clone, Copy)]
struct Owner<'a> {
    control: &'a Paragraph,
    preinst: &'a str,
    is_added: bool,
    /// The package's position in the unpack order; `None` for one of the base system.
    turn: Option<usize>,
}

impl<'a> Owner<'a> {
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
pub fn check_files(
    base: &[Paragraph],
    files: &Files,
    mut packages: Vec<Bringing<'_>>,
) -> Result<()> {
    packages.sort_by_key(|package| package.file);
    let installed: HashMap<&str, &Paragraph> = base
        .iter()
        .map(|package| (package.field("Package"), package))
        .collect();
    let mut owners: HashMap<&str, Vec<Owner<'_>>> = HashMap::new();
    for (path, names) in &files.owners {
        let found = names.iter().filter_map(|name| installed.get(name.as_str()));
        let found = found.map(|control| Owner {
            control,
            preinst: "",
            is_added: false,
            turn: None,
        });
        owners.insert(path, found.collect());
    }

    let mut latest_positions: HashMap<&str, usize> = HashMap::new();
    let mut problems: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for (position, package) in packages.iter().enumerate() {
        let Whole {
            control,
            preinst,
            files: package_files,
            ..
        } = package.whole;
        let unpacking = Owner {
            control,
            preinst,
            is_added: package.is_added,
            turn: Some(position),
        };
        latest_positions.insert(unpacking.name(), position);

        for file in package_files {
            let path = file.path.as_str();
            // dpkg keeps a directory where a package has a link.
            if file.is_link && files.folders.contains(path) {
                continue;
            }
            let previous_owners = owners.entry(path).or_default();
            // Files of older versions and of packages that this one replaces no longer count.
            previous_owners.retain(|other| {
                latest_positions.get(other.name()).copied() == other.turn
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
    Err(Class::BadInput.error(format!(
        "the installation would end at `dpkg --unpack`: {}; leave one of each two out of \
         --packages, or take a version that says `Replaces`",
        problems.collect::<Vec<_>>().join("; ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deb::Brought;
    use crate::deb::control::parse;
    use crate::deb::read::News;

    /// A package with the file /bin/tool: the name of the .deb, its control file, its `preinst`,
    /// and whether it is added.
    type Case<'a> = (&'a str, &'a str, &'a str, bool);

    const BASE: &str = "Package: base-tool\nVersion: 1.0\n\nPackage: dash\nVersion: 0.5\n";

    fn judge(files: &Files, cases: &[Case<'_>], is_link: bool) -> String {
        let whole = |(_, control, preinst, _): &Case<'_>| Whole {
            control: parse(control).remove(0),
            preinst: (*preinst).to_owned(),
            files: vec![Brought {
                path: "/bin/tool".into(),
                is_link,
            }],
            news: News::None,
            new_trigger: None,
        };
        let wholes: Vec<Whole> = cases.iter().map(whole).collect();
        let packages = cases.iter().zip(&wholes);
        let packages = packages.map(|((file, _, _, is_added), whole)| Bringing {
            file,
            whole,
            is_added: *is_added,
        });
        let result = check_files(&parse(BASE), files, packages.collect());
        result
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn packages_on_the_image_are_judged_in_the_order_in_which_they_are_unpacked() {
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
            let error = judge(&Files::default(), cases, false);
            assert!(
                error.contains(wanted) && error.is_empty() == wanted.is_empty(),
                "{cases:?}: {error}"
            );
        }
    }

    #[test]
    fn files_of_the_base_system_stay_whose_they_are() {
        let owned = |by: &str| Files {
            owners: BTreeMap::from([("/bin/tool".to_owned(), vec![by.to_owned()])]),
            ..Files::default()
        };
        let new = &[("a", "Package: a\nVersion: 1\n", "", true)][..];
        let clash = "base-tool and a both bring /bin/tool;";
        assert!(judge(&owned("base-tool"), new, false).contains(clash));
        assert_eq!(
            judge(&owned("removed"), new, false),
            "",
            "a file of a package that is gone"
        );
        assert_eq!(
            judge(
                &owned("base-tool"),
                &[("a", "Package: base-tool\nVersion: 2\n", "", true)],
                false
            ),
            ""
        );
        let mut diverted = owned("base-tool");
        diverted.diverted.insert("/bin/tool".into(), "dash".into());
        assert!(
            judge(&diverted, new, false).contains(clash),
            "diverted by a third package"
        );
        diverted
            .diverted
            .insert("/bin/tool".into(), "base-tool".into());
        assert_eq!(judge(&diverted, new, false), "");
        let mut directory = owned("base-tool");
        directory.folders.insert("/bin/tool".into());
        assert_eq!(
            judge(&directory, new, true),
            "",
            "a link where there is a directory"
        );
        assert!(judge(&directory, new, false).contains(clash));
    }
}
