//! Finds the installed dialect in dpkg's database.

use anyhow::Result;

use super::dialect::{ALL, Dialect};
use crate::cluster::mismatch;
use crate::facts::packages::{self, Package, packages};
use crate::host::outcome::Class;
use crate::host::system::Sysroot;

/// The installed dialect, if any. Several at once, an incomplete one or an unknown version is an
/// error. A node whose `MooseFS` differs from the cluster's counts as having none, so that nothing
/// starts it.
pub fn dialect(root: &Sysroot) -> Result<Option<&'static dyn Dialect>> {
    if mismatch::excludes_storage(root) {
        return Ok(None);
    }
    detect(&root.attribute(packages::FILE).unwrap_or_default())
}

fn detect(status: &str) -> Result<Option<&'static dyn Dialect>> {
    let installed: Vec<Package> = packages(status).filter(Package::is_installed).collect();
    let version = |package: &str| {
        installed
            .iter()
            .find(|found| found.name == package)
            .map(|found| found.version)
    };

    let candidates: Vec<&'static dyn Dialect> = ALL
        .into_iter()
        .filter(|dialect| {
            dialect
                .packages()
                .iter()
                .any(|package| version(package).is_some())
        })
        .collect();
    let dialect = match candidates[..] {
        [] => return Ok(None),
        [dialect] => dialect,
        _ => {
            let all = candidates
                .iter()
                .flat_map(|dialect| dialect.packages())
                .copied();
            let present: Vec<&str> = all.filter(|package| version(package).is_some()).collect();
            let versions: Vec<&str> = candidates
                .iter()
                .map(|dialect| dialect.version().trim_end_matches('.'))
                .collect();
            return Err(Class::Refused.error(format!(
                "MooseFS: found packages of {} ({}), wanted those of one: remove the others",
                versions.join(" and of "),
                present.join(", ")
            )));
        }
    };

    for package in dialect.packages() {
        match version(package) {
            None => {
                return Err(Class::MissingTool.error(format!(
                    "MooseFS: the package {package} is not installed, and others of its kind are: \
                     install it, or remove those"
                )));
            }
            Some(version) if !is_of(version, dialect) => {
                return Err(Class::Refused.error(format!(
                    "MooseFS: found {package} {version}, wanted version {}: no other is known here",
                    dialect.version().trim_end_matches('.')
                )));
            }
            Some(_) => {}
        }
    }
    Ok(Some(dialect))
}

/// Whether a Debian package `version`, with epoch and revision, belongs to the dialect.
fn is_of(version: &str, dialect: &dyn Dialect) -> bool {
    let upstream = version.split_once(':').map_or(version, |(_, rest)| rest);
    let rest = upstream.strip_prefix(dialect.version());
    rest.is_some_and(|rest| {
        dialect.version().ends_with('.') || !rest.starts_with(|c: char| c.is_ascii_digit())
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// dpkg's status where the packages of a dialect are installed.
    pub(crate) fn status(dialect: &dyn Dialect, version: &str) -> String {
        let paragraph = |package: &&str| {
            format!("Package: {package}\nStatus: install ok installed\nVersion: {version}\n\n")
        };
        dialect.packages().iter().map(paragraph).collect()
    }

    fn said(status: &str) -> String {
        match detect(status) {
            Ok(found) => found.map_or("none", Dialect::version).to_owned(),
            Err(error) => format!("{:?} {error}", Class::of(&error)),
        }
    }

    #[test]
    fn one_dialect_is_taken_and_nothing_is_guessed() {
        let [old, new, shipped] = ALL;
        let complete_1_6 = status(old, "1.6.27-5");
        let complete_3_0 = status(new, "3.0.117-1");
        for (text, wanted) in [
            (String::new(), "none"),
            (
                "Package: bash\nStatus: install ok installed\nVersion: 4.2\n".into(),
                "none",
            ),
            (
                complete_1_6.replace("install ok installed", "deinstall ok config-files"),
                "none",
            ),
            (complete_1_6.clone(), "1.6.27"),
            (status(old, "1:1.6.27-5"), "1.6.27"),
            (complete_3_0.clone(), "3.0."),
            (status(shipped, "4.57.5-1+cias1"), "4."),
            (
                status(shipped, "5.0.1"),
                "Refused MooseFS: found cias-moosefs 5.0.1, wanted version 4:",
            ),
            (
                complete_3_0.clone() + &status(shipped, "4.57.5"),
                "Refused MooseFS: found packages of 3.0 and of 4 (",
            ),
            (
                complete_1_6.clone() + &complete_3_0,
                "Refused MooseFS: found packages of 1.6.27 and of 3.0 (mfs-master, ",
            ),
            (
                status(old, "1.6.25-1"),
                "Refused MooseFS: found mfs-master 1.6.25-1, wanted version 1.6.27",
            ),
            (status(old, "1.6.270"), "Refused"),
            (
                status(new, "4.56.6"),
                "Refused MooseFS: found moosefs-master 4.56.6, wanted version 3.0:",
            ),
            (
                complete_3_0.replace("Package: moosefs-client", "Package: x"),
                "MissingTool MooseFS: the package moosefs-client is not",
            ),
        ] {
            let outcome = said(&text);
            assert!(
                outcome.starts_with(wanted),
                "{outcome}, wanted {wanted}, of {text}"
            );
        }
    }
}
