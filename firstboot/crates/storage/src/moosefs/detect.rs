//! Finds the installed dialect in dpkg's database.

use anyhow::Result;
use cias_cluster::mismatch;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::packages::{self, DpkgPackage, parse_status};
use cias_state::shared_storage::SharedStorage;
use serde::{Deserialize, Serialize};

use super::dialect::{ALL_DIALECTS, DEBIAN_V4, Dialect, V4};

/// ONLY-FOR-0.5.0: its version of `cias-moosefs`, whose mount can lose writes.
pub const FAULTY_VERSION: &str = "4.57.5-1+cias4";

/// How the version of Debian 13's packages begins.
const DEBIAN_13_VERSION: &str = "4.57.5-";

/// The installed dialect, if any. Several at once, an incomplete one or an unknown version is an
/// error. A node whose `MooseFS` differs from the cluster's counts as having none, so that nothing
/// starts it. So does a node of a site without `MooseFS`.
pub fn installed_dialect(root: &Sysroot) -> Result<Option<&'static Dialect>> {
    if !may_run_moosefs(root) {
        return Ok(None);
    }
    dialect_in_dpkg_status(
        &root
            .read_trimmed(packages::DPKG_STATUS_FILE)
            .unwrap_or_default(),
    )
}

/// Where a node's `MooseFS` comes from, with its version. Only the builder's is upgraded.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MooseFsOrigin {
    /// The node has none, or may not run it.
    Absent,
    /// `cias-moosefs`, or the packages of Debian 13 that release 0.2.0 added to Proxmox VE 9.
    Builder(String),
    /// dpkg has not finished installing `cias-moosefs`.
    Interrupted,
    Own(String),
}

pub fn origin(root: &Sysroot) -> Result<MooseFsOrigin> {
    if !may_run_moosefs(root) || !root.exists(packages::DPKG_STATUS_FILE) {
        return Ok(MooseFsOrigin::Absent);
    }

    let status = root.read_text(packages::DPKG_STATUS_FILE)?;
    let [old, debian, shipped] = ALL_DIALECTS.map(|dialect| {
        parse_status(&status)
            .find(|package| package.has_files() && dialect.packages.contains(&package.name))
    });
    Ok(match (old.or(debian), shipped) {
        (None, None) => MooseFsOrigin::Absent,
        (Some(own), _) if !own.version.starts_with(DEBIAN_13_VERSION) => {
            MooseFsOrigin::Own(own.version.to_owned())
        }
        (Some(debian), None) => MooseFsOrigin::Builder(debian.version.to_owned()),
        (None, Some(shipped)) if shipped.state.ends_with(" ok installed") => {
            MooseFsOrigin::Builder(shipped.version.to_owned())
        }
        (_, Some(_)) => MooseFsOrigin::Interrupted,
    })
}

/// ONLY-FOR-0.5.0: whether this `version` of `cias-moosefs` can prove a storage key.
pub fn is_version_with_key(version: &str) -> bool {
    let revision = version.rsplit_once("+cias");
    revision.is_some_and(|(upstream, revision)| {
        !upstream.starts_with(DEBIAN_13_VERSION) || revision.parse().is_ok_and(|it: u32| it >= 5)
    })
}

/// Whether the installed programs can prove a storage key. Running ones may be older.
pub fn can_prove_key(root: &Sysroot) -> Result<bool> {
    let status = root.try_read_text(packages::DPKG_STATUS_FILE)?;
    Ok(parse_status(&status.unwrap_or_default()).any(|package| {
        V4.packages.contains(&package.name)
            && package.has_files()
            && is_version_with_key(package.version)
    }))
}

fn may_run_moosefs(root: &Sysroot) -> bool {
    !mismatch::excludes_storage(root) && SharedStorage::installed(root).has_moosefs()
}

/// Refuses a command in a site that has Ceph instead of `MooseFS`.
pub fn refuse_with_ceph(root: &Sysroot, advice: &str) -> Result<()> {
    if SharedStorage::installed(root) == SharedStorage::Ceph {
        return Err(ErrorClass::Refused.error(format!(
            "this command is only for MooseFS, and this site uses Ceph: {advice}"
        )));
    }
    Ok(())
}

fn dialect_in_dpkg_status(status: &str) -> Result<Option<&'static Dialect>> {
    let installed: Vec<DpkgPackage> = parse_status(status)
        .filter(DpkgPackage::has_files)
        .collect();
    let version = |package: &str| {
        installed
            .iter()
            .find(|found| found.name == package)
            .map(|found| found.version)
    };

    let is_present = |package: &&str| version(package).is_some();
    let candidates: Vec<&Dialect> = ALL_DIALECTS
        .into_iter()
        .filter(|dialect| dialect.packages.iter().any(is_present))
        .collect();
    let dialect = match candidates[..] {
        [] => return Ok(None),
        [dialect] => dialect,
        _ => {
            let present: Vec<&str> = candidates
                .iter()
                .flat_map(|dialect| dialect.packages)
                .copied()
                .filter(is_present)
                .collect();
            let versions: Vec<&str> = candidates
                .iter()
                .map(|dialect| dialect.version.trim_end_matches('.'))
                .collect();
            return Err(ErrorClass::Refused.error(format!(
                "MooseFS: packages of {} are installed together ({}): keep one version, and \
                 remove the others",
                versions.join(" and of "),
                present.join(", ")
            )));
        }
    };

    // Debian's packages kept their names from 3.0 to 4.
    let is_debian_4 = DEBIAN_V4
        .packages
        .iter()
        .find_map(|package| version(package))
        .is_some_and(|found| is_version_of(found, &DEBIAN_V4));
    let dialect: &Dialect = if is_debian_4 { &DEBIAN_V4 } else { dialect };

    for package in dialect.packages {
        match version(package) {
            None => {
                return Err(ErrorClass::MissingTool.error(format!(
                    "MooseFS: the package {package} is not installed, and others of its kind are: \
                     install it, or remove those"
                )));
            }
            Some(version) if !is_version_of(version, dialect) => {
                return Err(ErrorClass::Refused.error(format!(
                    "MooseFS: found {package} {version}, wanted version {}: no other is known here",
                    dialect.version.trim_end_matches('.')
                )));
            }
            Some(_) => {}
        }
    }
    Ok(Some(dialect))
}

/// Whether a Debian package `version`, with epoch and revision, belongs to the dialect.
fn is_version_of(version: &str, dialect: &Dialect) -> bool {
    let upstream = version.split_once(':').map_or(version, |(_, rest)| rest);
    let rest = upstream.strip_prefix(dialect.version);
    rest.is_some_and(|rest| {
        dialect.version.ends_with('.') || !rest.starts_with(|c: char| c.is_ascii_digit())
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use cias_site::installed;

    use super::*;
    use crate::testing::dpkg_status;

    fn describe_detection(status: &str) -> String {
        match dialect_in_dpkg_status(status) {
            Ok(found) => found.map_or("none", |dialect| dialect.version).to_owned(),
            Err(error) => format!("{:?} {error}", ErrorClass::of(&error)),
        }
    }

    #[test]
    fn a_site_without_moosefs_has_no_dialect_unless_the_node_has_metadata() {
        let tree =
            cias_host::testing::Tree::from_text("/etc/cias/\n/var/lib/dpkg/\n/var/lib/mfs/\n");
        let write = |path: &str, text: &str| {
            cias_host::files::write(&tree.root().path(path), text, 0o600).unwrap();
        };
        let found = || installed_dialect(&tree.root()).unwrap();
        write(
            packages::DPKG_STATUS_FILE,
            &dpkg_status(&DEBIAN_V4, "4.57.5-1"),
        );
        write("/var/lib/mfs/metadata.mfs.empty", "MFSM NEW");
        assert!(found().unwrap().init_scripts.contains(&"moosefs-master"));
        assert_eq!(
            super::super::web::url(&tree.root(), [10, 254, 0, 254].into()),
            "http://10.254.0.254:9425/mfs.cgi?masterhost=cias-pve-master"
        );

        let site = format!(
            "{}[moosefs]\nenable = false\n",
            cias_site::testing::example()
        );
        write(installed::SITE_FILE, &site);
        assert!(found().is_none());

        write("/var/lib/mfs/changelog_ml.0.mfs", "");
        assert!(found().is_some());
    }

    #[test]
    fn only_the_shipped_package_is_durable() {
        let [old, debian, shipped] = ALL_DIALECTS;
        for (packages, version, is_durable) in [
            (old, "1.6.27-5", false),
            (debian, "3.0.117-1", false),
            (debian, "4.57.5-1", false),
            (shipped, FAULTY_VERSION, true),
            (shipped, "4.57.5-1+cias10", true),
        ] {
            let found = dialect_in_dpkg_status(&dpkg_status(packages, version));
            assert_eq!(found.unwrap().unwrap().is_durable, is_durable, "{version}");
        }
    }

    #[test]
    fn one_dialect_is_taken_and_nothing_is_guessed() {
        let [old, new, shipped] = ALL_DIALECTS;
        let complete_1_6 = dpkg_status(old, "1.6.27-5");
        let complete_3_0 = dpkg_status(new, "3.0.117-1");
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
            (complete_3_0.replace("install ok", "hold ok"), "3.0."),
            (
                complete_3_0.replacen("ok installed", "ok unpacked", 1),
                "3.0.",
            ),
            (dpkg_status(old, "1:1.6.27-5"), "1.6.27"),
            (complete_3_0.clone(), "3.0."),
            (dpkg_status(shipped, "4.57.5-1+cias5"), "4."),
            (
                dpkg_status(shipped, "5.0.1"),
                "Refused MooseFS: found cias-moosefs 5.0.1, wanted version 4:",
            ),
            (
                complete_3_0.clone() + &dpkg_status(shipped, "4.57.5"),
                "Refused MooseFS: packages of 3.0 and of 4 are installed together (",
            ),
            (
                complete_1_6.clone() + &complete_3_0,
                "Refused MooseFS: packages of 1.6.27 and of 3.0 are installed together (mfs-master, ",
            ),
            (
                dpkg_status(old, "1.6.25-1"),
                "Refused MooseFS: found mfs-master 1.6.25-1, wanted version 1.6.27",
            ),
            (dpkg_status(old, "1.6.270"), "Refused"),
            (dpkg_status(new, "4.57.5-1"), "4."),
            (
                complete_3_0.replacen("3.0.117-1", "4.57.5-1", 1),
                "Refused MooseFS: found moosefs-metalogger 3.0.117-1, wanted version 4:",
            ),
            (
                dpkg_status(new, "5.0.1"),
                "Refused MooseFS: found moosefs-master 5.0.1, wanted version 3.0:",
            ),
            (
                complete_3_0.replace("Package: moosefs-client", "Package: x"),
                "MissingTool MooseFS: the package moosefs-client is not",
            ),
        ] {
            let outcome = describe_detection(&text);
            assert!(
                outcome.starts_with(wanted),
                "{outcome}, wanted {wanted}, of {text}"
            );
        }
    }
}
