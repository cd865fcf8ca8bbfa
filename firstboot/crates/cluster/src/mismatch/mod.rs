//! Keeps a node away from storage and failover while its `MooseFS` or keepalived differs from the
//! cluster's.
//!
//! A server compares its packages with the Master's before it joins, and records a difference on
//! its own disk. So the record holds across reboots and without quorum. A node without a record is
//! not restricted: the founder, a node that matched, and every node that joined with an earlier
//! release.

pub mod compare;

use std::fmt::Write;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::packages;
use cias_state::shared_storage::SharedStorage;

use self::compare::MOOSEFS_PACKAGES;
use crate::remote;

pub use self::compare::{NodeSoftware, PackageMismatch};

/// The record, which exists only while the packages differ.
pub const MISMATCH_FILE: &str = "/var/lib/cias/package-mismatch.json";

/// A node has keepalived if it has this program.
pub const KEEPALIVED_PROGRAM: &str = "/usr/sbin/keepalived";

/// The last line of a Master's answer, which also proves that the answer is complete.
const HAS_KEEPALIVED: &str = "keepalived: yes";
const LACKS_KEEPALIVED: &str = "keepalived: no";

/// Must this node stay away from the VIP and the election? A record that cannot be read counts too.
pub fn excludes_failover(root: &Sysroot) -> bool {
    root.exists(MISMATCH_FILE)
}

/// Must this node stay away from `MooseFS`? A record that cannot be read counts too.
pub fn excludes_storage(root: &Sysroot) -> bool {
    root.exists(MISMATCH_FILE) && read(root).is_none_or(|mismatch| mismatch.excludes_storage())
}

/// May the cluster have storages on `MooseFS` that this node does not mount?
pub fn misses_cluster_storage(root: &Sysroot) -> bool {
    excludes_storage(root) && read(root).is_none_or(|mismatch| mismatch.cluster.moosefs.is_some())
}

/// The recorded difference; `None` if there is no record, or it cannot be read.
pub fn read(root: &Sysroot) -> Option<PackageMismatch> {
    root.read_json(MISMATCH_FILE)
}

/// Why this node is restricted, with the remedy; `None` if it is not.
pub fn explanation(root: &Sysroot) -> Option<String> {
    if !root.exists(MISMATCH_FILE) {
        return None;
    }

    let damaged = || {
        format!(
            "{MISMATCH_FILE} cannot be read, so this node runs without shared storage and never becomes Master: \
             `cias run` asks the Master and replaces the file"
        )
    };
    Some(read(root).map_or_else(damaged, |mismatch| mismatch.explanation()))
}

/// Records the result of a comparison. `None` lifts the restrictions.
pub fn record(root: &Sysroot, mismatch: Option<&PackageMismatch>) -> Result<()> {
    let path = root.path(MISMATCH_FILE);
    let Some(mismatch) = mismatch else {
        return files::remove(&path);
    };

    files::create_dir(files::parent_dir(&path), 0o755)?;
    files::write(&path, serde_json::to_string(mismatch)? + "\n", 0o644)
}

/// Where the node `name` publishes a copy of its record for the other nodes.
pub fn published_file(name: &str) -> String {
    cias_platform::pmxcfs::cias::package_mismatch(name)
}

/// The difference that the node `name` has published.
pub fn published(root: &Sysroot, name: &str) -> Option<PackageMismatch> {
    root.read_json(&published_file(name))
}

/// Compares this node's packages with those of the Master `name` at `address`.
///
/// The question is a plain shell command, so that it does not depend on the Master's version of CIAS.
pub fn compare_with_master(
    system: &System,
    name: &str,
    address: Ipv4Addr,
) -> Result<Option<PackageMismatch>> {
    let ssh = remote::ssh_to_master(address, &package_query());
    let cluster = system
        .runner
        .run(&ssh)
        .and_then(|output| parse_answer(&output.stdout))
        .with_context(|| format!("asking the Master {name} at {address} for its packages"))?;

    let root = &system.root;
    let own_status = if root.exists(packages::DPKG_STATUS_FILE) {
        root.read_text(packages::DPKG_STATUS_FILE)?
    } else {
        String::new()
    };
    let mut node = NodeSoftware::new(&own_status, root.exists(KEEPALIVED_PROGRAM));

    // A site without `MooseFS` never starts it, whether or not a node has the packages.
    if !SharedStorage::installed(root).has_moosefs() {
        node.moosefs.clone_from(&cluster.moosefs);
    }
    Ok(PackageMismatch::between(node, cluster, name))
}

/// The shell command that prints dpkg's paragraphs about `MooseFS`, and then whether keepalived is
/// there.
fn package_query() -> String {
    // The empty line ends whatever root's shell prints as a greeting.
    let mut command = "echo && sed -n".to_owned();
    for package in MOOSEFS_PACKAGES {
        // Writing to a string cannot fail.
        let _ = write!(command, " -e '/^Package: {package}$/,/^$/p'");
    }
    format!(
        "{command} {} && if test -e {KEEPALIVED_PROGRAM}; then echo {HAS_KEEPALIVED}; else echo {LACKS_KEEPALIVED}; fi",
        packages::DPKG_STATUS_FILE
    )
}

fn parse_answer(answer: &str) -> Result<NodeSoftware> {
    match answer.lines().last().unwrap_or_default() {
        HAS_KEEPALIVED => Ok(NodeSoftware::new(answer, true)),
        LACKS_KEEPALIVED => Ok(NodeSoftware::new(answer, false)),
        other => {
            bail!(
                "the answer is incomplete: it ends with {other:?} instead of a line about keepalived"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::installed;

    use super::*;

    /// What a Master with these files answers, by a real shell.
    fn answer_of(master: &Tree) -> Result<NodeSoftware> {
        let inside = |path: &str| master.root().path(path).display().to_string();
        let line = package_query().replace(
            packages::DPKG_STATUS_FILE,
            &inside(packages::DPKG_STATUS_FILE),
        );
        let line = line.replace(KEEPALIVED_PROGRAM, &inside(KEEPALIVED_PROGRAM));
        let output = std::process::Command::new("sh")
            .args(["-c", &format!("echo Hello; {line}")])
            .output();
        parse_answer(&String::from_utf8(output.unwrap().stdout).unwrap())
    }

    #[test]
    fn a_shell_answers_the_question_and_an_incomplete_answer_is_an_error() {
        let master = Tree::from_text("/usr/sbin/\n/var/lib/dpkg/\n");
        assert!(
            answer_of(&master).is_err(),
            "a Master without dpkg's status must not count as empty"
        );

        let installed = |name, version| {
            format!("Package: {name}\nStatus: install ok installed\nVersion: {version}\n\n")
        };
        let status = master.root().path(packages::DPKG_STATUS_FILE);
        std::fs::write(&status, installed("bash", "4.2")).unwrap();
        assert_eq!(
            answer_of(&master).unwrap(),
            NodeSoftware {
                moosefs: None,
                keepalived: false
            }
        );

        let all = installed("bash", "4.2")
            + &installed("mfs-master", "1.6.27-5")
            + &installed("zsh", "4.3");
        std::fs::write(&status, all).unwrap();
        std::fs::write(master.root().path(KEEPALIVED_PROGRAM), "").unwrap();
        assert_eq!(
            answer_of(&master).unwrap(),
            NodeSoftware {
                moosefs: Some("1.6".into()),
                keepalived: true
            }
        );
    }

    #[test]
    fn moosefs_packages_do_not_count_in_a_site_without_moosefs() {
        let answer = "Package: moosefs-master\nStatus: install ok installed\nVersion: 4.57.5-1\n\n\
                      keepalived: no\n";
        for (more, differs) in [("", true), ("[moosefs]\nenable = false\n", false)] {
            let tree = Tree::from_text("/etc/cias/\n");
            let site = cias_site::testing::example() + more;
            files::write(&tree.root().path(installed::SITE_FILE), site, 0o600).unwrap();

            let fake = cias_platform::programs::Fake::default().prints("ssh", answer);
            let found = compare_with_master(&fake.on(tree.root()), "a", Ipv4Addr::LOCALHOST);
            assert_eq!(found.unwrap().is_some(), differs, "{more}");
        }
    }

    #[test]
    fn a_damaged_record_restricts_everything_and_no_record_nothing() {
        for (files, wanted) in [
            (format!("{MISMATCH_FILE} = {{\n"), true),
            ("/var/lib/cias/\n".to_owned(), false),
        ] {
            let tree = Tree::from_text(&files);
            let root = tree.root();

            let found = [
                excludes_storage(&root),
                excludes_failover(&root),
                misses_cluster_storage(&root),
            ];
            assert_eq!(found, [wanted; 3], "{files}");
            assert_eq!(explanation(&root).is_some(), wanted, "{files}");
        }
    }
}
