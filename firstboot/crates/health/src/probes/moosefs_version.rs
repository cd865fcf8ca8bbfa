//! Finds an upgrade of `MooseFS` that has not begun or not finished.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::detect::{self, FAULTY_VERSION, MooseFsOrigin};
use cias_storage::moosefs::old_mount::LOSS_RISK;

use super::ProbedNode;

pub(super) fn check_version(system: &System, _: &ProbedNode) -> Result<Option<Problem>> {
    let Some(problem) = describe_problem(&system.root)? else {
        return Ok(None);
    };
    let message = format!(
        "{problem}: run `cias upgrade cias-moosefs_*.deb` on one node, with the package of this release; `dpkg -i` and a reboot would skip its comparison of copies"
    );
    Ok(Some(Problem::of_kind(
        FindingKind::Mount,
        "moosefs-version",
        message,
    )))
}

fn describe_problem(root: &Sysroot) -> Result<Option<String>> {
    let version = match detect::origin(root)? {
        MooseFsOrigin::Absent | MooseFsOrigin::Own(_) => return Ok(None),
        MooseFsOrigin::Interrupted => {
            return Ok(Some("dpkg has not finished installing MooseFS".to_owned()));
        }
        MooseFsOrigin::Builder(version) => version,
    };
    if !detect::installed_dialect(root)?.is_some_and(|dialect| dialect.is_durable) {
        return Ok(Some(format!(
            "its MooseFS {version} loses flushed writes in a power cut"
        )));
    }
    // ONLY-FOR-0.5.0
    if version == FAULTY_VERSION {
        return Ok(Some(format!("with its MooseFS {version}, {LOSS_RISK}")));
    }

    let old_daemons = MfsDaemon::outdated_names(root);
    Ok((!old_daemons.is_empty()).then(|| {
        format!(
            "it has MooseFS {version}, but still runs the previous {}",
            old_daemons.join(", ")
        )
    }))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::packages::DPKG_STATUS_FILE;
    use cias_storage::moosefs::dialect::{DEBIAN_V4, V1_6, V4};
    use cias_storage::testing::dpkg_status;

    use super::*;

    #[test]
    fn only_a_moosefs_that_the_builder_has_added_is_to_be_upgraded() {
        let current = dpkg_status(&V4, "4.57.5-1+cias5");
        let debian = dpkg_status(&DEBIAN_V4, "4.57.5-1");
        for (status, wanted) in [
            (dpkg_status(&V4, "4.57.5-1+cias4"), "a power cut can lose"),
            (debian.clone(), "loses flushed"),
            (dpkg_status(&DEBIAN_V4, "4.57.5-1+deb13u1"), "loses flushed"),
            (
                current.replace("ok installed", "ok unpacked"),
                "not finished",
            ),
            (debian.clone() + &current, "not finished"),
            (
                debian.replace("ok installed", "ok config-files") + &current,
                "",
            ),
            (current.replace("install ok", "hold ok"), ""),
            (dpkg_status(&DEBIAN_V4, "4.58.0-1"), ""),
            (dpkg_status(&DEBIAN_V4, "3.0.117-1"), ""),
            (dpkg_status(&V1_6, "1.6.27-5"), ""),
            (String::new(), ""),
        ] {
            let tree = Tree::from_text("");
            put(&tree.root().path(DPKG_STATUS_FILE), &status);
            let found = describe_problem(&tree.root()).unwrap().unwrap_or_default();
            assert!(
                found.contains(wanted) && found.is_empty() == wanted.is_empty(),
                "{found:?} of {status}"
            );
        }
    }
}
