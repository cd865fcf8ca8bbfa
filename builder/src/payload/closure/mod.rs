//! Checks before a build whether the stock installer can install all packages. A dependency that is
//! neither in the base system nor on the image, or a file that two packages have, ends the
//! installation (docs/dev/facts.md 3.5).

mod base;
mod overlap;
mod providers;

use std::collections::HashSet;

use anyhow::Result;
pub(crate) use base::{
    BaseFileOwners, EntryVisitor, collect_owners, collect_status, installed_in_status, walk,
    walk_seeking,
};
use cias_host::outcome::ErrorClass;
pub(crate) use overlap::{DebWithFiles, check_files};
pub(crate) use providers::{ProviderIndex, has_dpkg_version};

use crate::formats::deb::control::ControlParagraph;
use crate::formats::deb::relation::{clauses, format_clause};

/// A package that the installer unpacks from the image.
#[derive(Clone, Debug)]
pub(crate) struct UnpackedDeb {
    /// The name of its file: files are unpacked in ASCII order.
    pub(crate) file: String,
    /// The package's control file.
    pub(crate) control: ControlParagraph,
}

/// Checks the relations between the `added` packages, the base system and the packages of the
/// `image`, also those that break because `outdated` packages of the image are left out. One error
/// names all problems.
pub(crate) fn check_relations(
    base: &[ControlParagraph],
    image: &[UnpackedDeb],
    outdated: &[UnpackedDeb],
    added: &[UnpackedDeb],
) -> Result<()> {
    let world = ProviderIndex::new(base, image.iter().chain(added));
    let mut problems = problems_for_others(base, image, outdated, added, &world);
    for package in added {
        problems.extend(problems_of(package, &world));
    }

    if problems.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "the installation would end at `dpkg --configure -a`: {}; add what is missing with \
         --packages, or take packages that were made for the image's release of Debian",
        problems.join("; ")
    )))
}

/// What keeps one added package from being installed.
fn problems_of(unpacked: &UnpackedDeb, world: &ProviderIndex<'_>) -> Vec<String> {
    let UnpackedDeb { file, control } = unpacked;
    let name = control.field("Package");
    let mut problems = Vec::new();

    let architecture = control.field("Architecture");
    if !["amd64", "all"].contains(&architecture) {
        problems.push(format!("{name} is for {architecture}, wanted amd64 or all"));
    }

    for field in ["Pre-Depends", "Depends"] {
        for clause in clauses(control.field(field)) {
            if !world.satisfies(&clause) {
                problems.push(format!("{name} needs {}", format_clause(&clause)));
            }
        }
    }

    // A preinst runs during unpacking, before any package of the image is configured. So the
    // Pre-Depends must have been unpacked by then.
    for clause in clauses(control.field("Pre-Depends")) {
        if world.satisfies(&clause) && !world.satisfies_before(&clause, file) {
            problems.push(format!(
                "{name} needs {} before it is unpacked, which comes after {file} in ASCII order: \
                 rename its file",
                format_clause(&clause)
            ));
        }
    }

    for field in ["Conflicts", "Breaks"] {
        for relation in clauses(control.field(field)).flatten() {
            if world.satisfied_by_other_than(&relation, name) {
                problems.push(format!(
                    "{name} does not go with {}",
                    format_clause(&[relation])
                ));
            }
        }
    }
    problems
}

/// Problems that the `added` packages cause for others: dependencies of the image's packages that
/// they break, and packages that conflict with one of them.
fn problems_for_others(
    base: &[ControlParagraph],
    image: &[UnpackedDeb],
    outdated: &[UnpackedDeb],
    added: &[UnpackedDeb],
    world: &ProviderIndex<'_>,
) -> Vec<String> {
    let before = ProviderIndex::new(base, image.iter().chain(outdated));
    let mut problems = Vec::new();
    for package in image.iter().map(|unpacked| &unpacked.control) {
        for field in ["Pre-Depends", "Depends"] {
            for clause in clauses(package.field(field)) {
                if before.satisfies(&clause) && !world.satisfies(&clause) {
                    let name = package.field("Package");
                    problems.push(format!("{name} needs {}", format_clause(&clause)));
                }
            }
        }
    }

    let names = |packages: &[UnpackedDeb]| -> HashSet<String> {
        packages
            .iter()
            .map(|package| package.control.field("Package").to_owned())
            .collect()
    };
    let added_names = names(added);
    let image_names = names(image);
    let is_not_replaced = |package: &&ControlParagraph| {
        let name = package.field("Package");
        !added_names.contains(name) && !image_names.contains(name)
    };

    let of_image = image.iter().map(|package| &package.control);
    for package in base.iter().filter(is_not_replaced).chain(of_image) {
        let name = package.field("Package");
        for field in ["Conflicts", "Breaks"] {
            for relation in clauses(package.field(field)).flatten() {
                if let Some(other) = world.provider_among(&relation, &added_names) {
                    problems.push(format!("{name} does not go with {other}"));
                }
            }
        }
    }
    problems
}

/// The names in the Pre-Depends of `package` that `base` does not fulfil.
pub(crate) fn missing_pre_depends(
    package: &ControlParagraph,
    base: &ProviderIndex<'_>,
) -> Vec<String> {
    let missing = clauses(package.field("Pre-Depends")).filter(|clause| !base.satisfies(clause));
    missing.flatten().map(|relation| relation.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::deb::control::parse;
    use crate::formats::deb::relation::READ;

    /// Packages in files of their own names.
    fn unpacked(text: &str) -> Vec<UnpackedDeb> {
        let package = |control: ControlParagraph| UnpackedDeb {
            file: format!("{}.deb", control.field("Package")),
            control,
        };
        parse(text).into_iter().map(package).collect()
    }

    const BASE: &str = "Package: libc6\nVersion: 2.13-38+deb7u1\nStatus: install ok installed\n\n\
                        Package: exim4\nVersion: 4.80-7\nProvides: mail-transport-agent\nStatus: install ok installed\n";

    #[test]
    fn dependencies_are_checked_as_dpkg_would() {
        for (fields, problem) in [
            ("Depends: libc6 (>= 2.3)", ""),
            ("Depends: libc6 (>= 2.14)", "demo needs libc6 (>= 2.14)"),
            (
                "Depends: libc6 (>> 2.13-38+deb7u1~), libc6:any (<< 3) [amd64]",
                "",
            ),
            ("Depends: nothing | mail-transport-agent", ""),
            (
                "Depends: mail-transport-agent (>= 1)",
                "demo needs mail-transport-agent (>= 1)",
            ),
            ("Depends: image-package", ""),
            (
                "Pre-Depends: missing-a\nDepends: missing-b | missing-c",
                "demo needs missing-a; demo needs missing-b or missing-c",
            ),
            ("Conflicts: exim4", "demo does not go with exim4"),
            ("Conflicts: libc6:i386", ""),
            ("Depends: libc6:i386", "demo needs libc6:i386"),
            ("Provides: mail-transport-agent\nConflicts: other-agent", ""),
            ("Breaks: libc6 (<< 2.13)", ""),
            ("Depends: demo (= 1.0)", ""),
        ] {
            let added = unpacked(&format!(
                "Package: demo\nVersion: 1.0\nArchitecture: amd64\n{fields}\n"
            ));
            let image = unpacked("Package: image-package\nVersion: 1\n");
            match check_relations(&parse(BASE), &image, &[], &added) {
                Ok(()) => assert_eq!(problem, "", "{fields}"),
                Err(error) => {
                    let error = error.to_string();
                    assert!(
                        !problem.is_empty() && error.contains(&format!("`: {problem}; add")),
                        "{fields}: {error}"
                    );
                }
            }
        }
    }

    #[test]
    fn added_packages_must_not_break_installed_ones() {
        let base = "Package: dpkg\nVersion: 1.16.12\n\nPackage: postfix\nVersion: 2.9\nConflicts: mail-transport-agent\n\n\
                    Package: lib\nVersion: 1\n";
        let image = "Package: tool\nVersion: 1\nDepends: lib (= 1), gone\n\nPackage: other\nVersion: 1\nBreaks: new (<< 2)\n";
        for (added, problem) in [
            ("Package: lib\nVersion: 2", "tool needs lib (= 1)"),
            (
                "Package: mailer\nVersion: 1\nProvides: mail-transport-agent",
                "postfix does not go with mailer",
            ),
            ("Package: new\nVersion: 1", "other does not go with new"),
            ("Package: new\nVersion: 2", ""),
            // The relations of a package that is replaced no longer count.
            (
                "Package: postfix\nVersion: 3\nProvides: mail-transport-agent",
                "",
            ),
        ] {
            let result = check_relations(
                &parse(base),
                &unpacked(image),
                &[],
                &unpacked(&format!("{added}\nArchitecture: all\n")),
            );
            let error = result.err().map_or_default(|error| error.to_string());
            assert!(
                error.contains(&format!("`: {problem}; add")) || error == problem,
                "{added}: {error}"
            );
        }

        let outdated = unpacked("Package: part\nVersion: 1\n");
        let needs = unpacked("Package: whole\nVersion: 1\nDepends: part (<< 2)\n");
        let added = unpacked("Package: part\nVersion: 2\nArchitecture: all\n");
        let error = check_relations(&[], &needs, &outdated, &added)
            .unwrap_err()
            .to_string();
        assert!(error.contains("`: whole needs part (<< 2); add"), "{error}");
    }

    #[test]
    fn another_architecture_is_refused() {
        let added = unpacked("Package: demo\nVersion: 1\nArchitecture: i386\n");
        assert!(
            check_relations(&[], &[], &[], &added)
                .unwrap_err()
                .to_string()
                .contains("demo is for i386")
        );
    }

    #[test]
    fn a_package_that_replaces_one_of_the_base_counts_in_its_place() {
        let both = |exim: &str| {
            format!(
                "Package: exim4\nVersion: 4.99\nArchitecture: amd64\n{exim}\n\n\
                 Package: demo\nVersion: 1\nArchitecture: all\nBreaks: exim4 (<< 4.90)\nDepends: mail-transport-agent\n"
            )
        };
        check_relations(
            &parse(BASE),
            &[],
            &[],
            &unpacked(&both("Provides: mail-transport-agent")),
        )
        .unwrap();
        let error =
            check_relations(&parse(BASE), &[], &[], &unpacked(&both("Section: mail"))).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("demo needs mail-transport-agent"),
            "{error}"
        );
    }

    #[test]
    fn what_is_needed_before_unpacking_must_come_first() {
        let demo = "Package: demo\nVersion: 1\nArchitecture: all\nPre-Depends: tool\n\n";
        let tool = "Package: tool\nVersion: 1\nArchitecture: all\n";
        let error = check_relations(&parse(BASE), &[], &[], &unpacked(&format!("{demo}{tool}")))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("`: demo needs tool before it is unpacked"),
            "{error}"
        );
        assert!(check_relations(&parse(BASE), &unpacked(tool), &[], &unpacked(demo)).is_err());
        check_relations(&parse(tool), &[], &[], &unpacked(&format!("{demo}{tool}"))).unwrap();
        let mut early = unpacked(&format!("{demo}{tool}"));
        early[1].file = "0-tool.deb".into();
        check_relations(&parse(BASE), &[], &[], &early).unwrap();
    }

    #[test]
    fn ten_times_the_packages_take_ten_times_the_work() {
        let work = |count: usize| {
            let package =
                |n| format!("Package: p{n}\nVersion: 1\nArchitecture: all\nPre-Depends: libc6\n\n");
            let added = unpacked(&(0..count).map(package).collect::<String>());
            let before = READ.get();
            check_relations(&parse(BASE), &[], &[], &added).unwrap();
            READ.get() - before
        };
        let few = work(50);
        let many = work(500);
        assert!(
            few >= 50 && many <= few * 10,
            "{few} fields were read for 50 packages, {many} for 500"
        );
    }
}
