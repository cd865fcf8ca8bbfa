//! The files of a node that go into a bundle.

use cias_cluster::voting::view;
use cias_host::system::Sysroot;
use cias_platform::packages::{DpkgPackage, parse_status};
use cias_platform::{cluster, pmxcfs};
use cias_state::{journal, role, runtime};

use super::excerpt::GZIP_SUFFIX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceFile {
    pub path: String,
    /// How many bytes of its end are taken; `None` for all of it.
    pub(crate) tail: Option<u64>,
}

/// Files to take, whether they exist or not.
const BUNDLED_FILES: [&str; 10] = [
    journal::JOURNAL_FILE,
    runtime::AGENT_STATUS_FILE,
    role::ELECTOR_VIEW_FILE,
    view::FAILOVER_REPORT_FILE,
    "/etc/network/interfaces",
    "/etc/hosts",
    "/etc/fstab",
    "/proc/mounts",
    pmxcfs::MEMBERS_FILE,
    pmxcfs::GUEST_LIST_FILE,
];

/// Of this log and of the cluster stack's, only the end is taken.
pub(super) const SYSTEM_LOG: &str = "/var/log/syslog";
const SYSTEM_LOG_TAIL_BYTES: u64 = 1 << 20;

/// Packages whose versions are listed, by the beginnings of their names.
const PACKAGE_PREFIXES: [&str; 15] = [
    "pve-",
    "proxmox-ve",
    "libpve-",
    "qemu-server",
    "keepalived",
    "mfs",
    "moosefs",
    "corosync",
    "redhat-cluster-pve",
    "openssh-",
    "ifenslave",
    "ifupdown2",
    "libknet",
    "proxmox-kernel-",
    "cias-",
];

/// All files to bundle. Newer logs come first, in case there is not enough space for all.
pub(crate) fn files_to_bundle(root: &Sysroot) -> Vec<SourceFile> {
    let whole = |path: String| SourceFile { path, tail: None };
    let mut all = Vec::from(BUNDLED_FILES.map(|path| whole(path.to_owned())));
    let stack = cluster::of(root);
    all.push(whole(stack.shared_conf.to_owned()));
    let logs = std::iter::once(SYSTEM_LOG).chain(stack.log_file);
    all.extend(logs.map(|path| SourceFile {
        path: path.to_owned(),
        tail: Some(SYSTEM_LOG_TAIL_BYTES),
    }));

    for directory in [
        "/proc/net/bonding",
        pmxcfs::cias::LEDGER_DIR,
        "/var/log/cias",
    ] {
        let mut names = root.list_dir(directory);
        names.sort_by_key(|name| rotation_count(name));
        if names.is_empty() {
            // List the directory itself, so that the manifest says that it is missing or empty.
            all.push(whole(directory.to_owned()));
        }
        for name in names {
            all.push(whole(format!("{directory}/{name}")));
        }
    }
    all
}

/// How often a log of this name was rotated: `a.log.2.gz` twice.
fn rotation_count(name: &str) -> u32 {
    let name = name.strip_suffix(GZIP_SUFFIX).unwrap_or(name);
    name.rsplit('.')
        .next()
        .and_then(|end| end.parse().ok())
        .unwrap_or(0)
}

/// Name, version and state of each package that matters, from dpkg's status file.
pub(crate) fn package_versions(status: &str) -> String {
    let matters = |package: &DpkgPackage| {
        PACKAGE_PREFIXES
            .iter()
            .any(|prefix| package.name.starts_with(prefix))
    };
    let line = |package: DpkgPackage| {
        format!("{} {} ({})\n", package.name, package.version, package.state)
    };
    parse_status(status).filter(matters).map(line).collect()
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_relevant_packages_are_listed() {
        let status = "Package: bash\nStatus: install ok installed\nVersion: 4.2\n\n\
                      Package: pve-manager\nStatus: install ok installed\nVersion: 3.2-4\n\nPackage: mfs-master\nVersion: 1.6\n\n\
                      Package: cias-moosefs\nVersion: 4.57.5\n";
        assert_eq!(
            package_versions(status),
            "pve-manager 3.2-4 (install ok installed)\nmfs-master 1.6 (unknown)\ncias-moosefs 4.57.5 (unknown)\n"
        );
    }

    #[test]
    fn every_log_and_bond_is_bundled_newer_logs_first_and_a_missing_directory_is_listed() {
        let names = ["a.log", "a.log.1", "a.log.10.gz", "a.log.2.gz", "b.log"];
        let tree = Tree::from_text(
            &names
                .map(|name| format!("/var/log/cias/{name} = x\n"))
                .concat(),
        );
        let paths: Vec<String> = files_to_bundle(&tree.root())
            .into_iter()
            .map(|source| source.path)
            .collect();
        for wanted in ["/proc/net/bonding", "/etc/hosts", "/var/log/syslog"] {
            assert!(
                paths.iter().any(|path| path == wanted),
                "{wanted}: {paths:?}"
            );
        }
        let logs: Vec<&str> = paths
            .iter()
            .filter_map(|path| path.strip_prefix("/var/log/cias/"))
            .collect();
        assert_eq!(
            logs,
            ["a.log", "b.log", "a.log.1", "a.log.2.gz", "a.log.10.gz"]
        );
    }
}
