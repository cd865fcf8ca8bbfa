//! The files of a node that go into a bundle.

use cias_platform::cluster::COROSYNC_LOG;
use cias_platform::pmxcfs;

use super::part::PACKED;
use crate::facts::packages::{Package, packages};
use crate::host::system::Sysroot;
use crate::master::guard::view;
use crate::state::{journal, role, runtime};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub path: String,
    /// How many bytes of its end are taken; `None` for all of it.
    pub tail: Option<u64>,
}

/// Files to take, whether they exist or not.
const FILES: [&str; 11] = [
    journal::FILE,
    runtime::FILE,
    role::VIEW,
    view::REPORT,
    "/etc/network/interfaces",
    "/etc/hosts",
    "/etc/fstab",
    "/proc/mounts",
    pmxcfs::MEMBERS_FILE,
    pmxcfs::GUEST_LIST_FILE,
    pmxcfs::CLUSTER_CONF,
];

/// Logs of the system, of which only the end is taken.
const LOGS: [&str; 2] = ["/var/log/syslog", COROSYNC_LOG];
const TAIL: u64 = 1 << 20;

/// Packages whose versions are listed, by the beginnings of their names.
const PACKAGES: [&str; 12] = [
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
    "cias-",
];

/// All files to bundle. Newer logs come first, in case there is not enough space for all.
pub fn sources(root: &Sysroot) -> Vec<Source> {
    let whole = |path: String| Source { path, tail: None };
    let mut all: Vec<Source> = FILES.iter().map(|path| whole((*path).to_owned())).collect();
    all.extend(LOGS.iter().map(|path| Source {
        path: (*path).to_owned(),
        tail: Some(TAIL),
    }));

    for directory in [
        "/proc/net/bonding",
        pmxcfs::cias::LEDGER_DIR,
        "/var/log/cias",
    ] {
        let mut names = root.names(directory);
        names.sort_by_key(|name| rotations(name));
        if names.is_empty() {
            // List the directory itself, so that the manifest says that it is missing or empty.
            all.push(whole(directory.to_owned()));
        }
        all.extend(
            names
                .iter()
                .map(|name| whole(format!("{directory}/{name}"))),
        );
    }
    all
}

/// How often a log of this name was rotated: `a.log.2.gz` twice.
fn rotations(name: &str) -> u32 {
    let name = name.strip_suffix(PACKED).unwrap_or(name);
    name.rsplit('.')
        .next()
        .and_then(|end| end.parse().ok())
        .unwrap_or(0)
}

/// Name, version and state of each package that matters, from dpkg's status file.
pub fn versions(status: &str) -> String {
    let matters = |package: &Package| {
        PACKAGES
            .iter()
            .any(|prefix| package.name.starts_with(prefix))
    };
    let line =
        |package: Package| format!("{} {} ({})\n", package.name, package.version, package.state);
    packages(status).filter(matters).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Tree;

    #[test]
    fn versions_of_what_matters_are_told() {
        let status = "Package: bash\nStatus: install ok installed\nVersion: 4.2\n\n\
                      Package: pve-manager\nStatus: install ok installed\nVersion: 3.2-4\n\nPackage: mfs-master\nVersion: 1.6\n\n\
                      Package: cias-moosefs\nVersion: 4.57.5\n";
        assert_eq!(
            versions(status),
            "pve-manager 3.2-4 (install ok installed)\nmfs-master 1.6 (unknown)\ncias-moosefs 4.57.5 (unknown)\n"
        );
    }

    #[test]
    fn every_log_and_bond_is_taken_newer_logs_first_and_a_missing_folder_is_told() {
        let names = ["a.log", "a.log.1", "a.log.10.gz", "a.log.2.gz", "b.log"];
        let tree = Tree::from_text(
            &names
                .map(|name| format!("/var/log/cias/{name} = x\n"))
                .concat(),
        );
        let paths: Vec<String> = sources(&tree.root())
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
