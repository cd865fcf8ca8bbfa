//! The files behind pmxcfs: its `SQLite` database, and the two files that make a node a member.
//! They may only be changed while pmxcfs is stopped.

use std::path::Path;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use serde::{Deserialize, Serialize};

use super::{conf, daemon, liveness};
use crate::pmxcfs::{self, MOUNT_POINT};

const DATABASE_DIR: &str = "/var/lib/pve-cluster";
pub const DATABASE_FILE: &str = "/var/lib/pve-cluster/config.db";
pub const DATABASE_WAL: &str = "/var/lib/pve-cluster/config.db-wal";
const DATABASE_SHM: &str = "/var/lib/pve-cluster/config.db-shm";

/// The write-ahead log comes first: one that is left beside a new database would be replayed into
/// it.
const DATABASE_FILES: [&str; 3] = [DATABASE_WAL, DATABASE_SHM, DATABASE_FILE];

/// The files beside the database that a node needs to return to its cluster.
pub(super) fn membership_paths(root: &Sysroot) -> [&'static str; 2] {
    [super::of(root).local_conf, super::of(root).key_file]
}

/// What a member needs to fetch the database from the other nodes.
#[derive(Clone, Serialize, Deserialize)]
pub struct MembershipFiles {
    conf: String,
    key: Vec<u8>,
}

impl MembershipFiles {
    /// Reads this node's files for another node, which is about to give up its database for ours.
    /// So a node with a frozen pmxcfs refuses.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let stack = super::of(root);
        if daemon::has_exited(root) {
            return Err(ErrorClass::TryLater.error(format!(
                "its {} has ended, so it cannot pass its database on: `{}` there",
                stack.daemon, stack.start_advice
            )));
        }
        liveness::refuse_false_quorum(root)?;

        Ok(Self {
            conf: root.read_text(stack.shared_conf)?,
            key: std::fs::read(root.path(stack.key_file))?,
        })
    }

    /// Reads this node's own copies, for [`Self::install_newer_conf`] on another node. That needs no
    /// live pmxcfs: a node with an outdated configuration makes the writes of all others hang.
    pub fn read_local(root: &Sysroot) -> Result<Self> {
        let [conf, key] = membership_paths(root);
        Ok(Self {
            conf: root.read_text(conf)?,
            key: std::fs::read(root.path(key))?,
        })
    }

    /// Writes the files, so that this node starts as a member and gets the others' database.
    pub fn install(&self, root: &Sysroot) -> Result<()> {
        let [conf, key] = membership_paths(root).map(|path| root.path(path));
        if let Some(directory) = conf.parent() {
            files::create_dir(directory, 0o755)?;
        }
        files::write(&key, &self.key, 0o400)?;
        files::write(&conf, files::encode_lossless(&self.conf), 0o640)
    }

    /// Replaces the local configuration of the node `me` with this one, if that is a later version
    /// from the same cluster and still has the node. The daemon reads it at its next start.
    pub fn install_newer_conf(&self, root: &Sysroot, me: &str) -> Result<()> {
        let stack = super::of(root);
        let path = stack.local_conf;
        let own = conf::read_local(root);
        let offered = stack.driver.parse_conf(&self.conf);
        let own_key = std::fs::read(root.path(stack.key_file)).unwrap_or_default();

        let obstacle = if own_key != self.key {
            format!("belongs to a cluster with another {}", stack.key_file)
        } else if offered.version <= own.version {
            "is not newer".to_owned()
        } else if !offered.has_node(me) {
            format!("has no node {me}, so this node was removed")
        } else {
            return files::write(&root.path(path), files::encode_lossless(&self.conf), 0o644);
        };
        Err(ErrorClass::Refused.error(format!(
            "{path} stays as it is, because the other node's configuration {obstacle}"
        )))
    }
}

/// Moves the database and the membership files into `directory`.
pub fn set_aside(root: &Sysroot, directory: &str) -> Result<()> {
    // All are copied before the first is removed, so that one directory has a database with its
    // log.
    for path in DATABASE_FILES.into_iter().chain(membership_paths(root)) {
        let name = path.rsplit('/').next().unwrap_or(path);
        files::copy(&root.path(path), &root.path(&format!("{directory}/{name}")))?;
    }

    // FUSE does not mount over files that a program has written there meanwhile.
    for name in root.list_dir(MOUNT_POINT) {
        files::rename(
            &root.path(&pmxcfs::path(&name)),
            &root.path(&format!("{directory}/stray-{name}")),
        )?;
    }

    for path in DATABASE_FILES {
        files::remove(&root.path(path))?;
    }
    remove_membership(root)
}

/// Puts `prefix` before the names of the database's files, and then removes the membership files.
pub fn discard(root: &Sysroot, prefix: &str) -> Result<()> {
    let mut names = root.try_list_dir(DATABASE_DIR)?;
    names.retain(|name| name.starts_with("config.db"));
    // The main file last: a write-ahead log that is left beside a new database would be replayed
    // into it.
    for name in names.iter().rev() {
        files::rename(
            &root.path(&format!("{DATABASE_DIR}/{name}")),
            &root.path(&format!("{DATABASE_DIR}/{prefix}{name}")),
        )?;
    }

    remove_membership(root)
}

fn remove_membership(root: &Sysroot) -> Result<()> {
    if let Some(directory) = super::of(root).state_dir {
        for name in root.try_list_dir(directory)? {
            let path = root.path(&format!("{directory}/{name}"));
            if path.is_file() {
                files::remove(&path)?;
            }
        }
    }

    for path in membership_paths(root) {
        files::remove(&root.path(path))?;
    }
    Ok(())
}

/// Renames a corosync key that is left over from an earlier cluster or an interrupted `pvecm`,
/// because `pvecm` refuses to run while there is one.
pub fn set_aside_stale_key(root: &Sysroot) -> Result<()> {
    let key = super::of(root).key_file;
    if !root.exists(key) {
        return Ok(());
    }
    log::debug!("{key} is left over and renamed to {key}.before");
    files::rename(&root.path(key), &root.path(&format!("{key}.before")))
}

/// The command that builds a new `database` from the files in `directory` (docs/dev/facts.md 10).
pub fn create_from(directory: &Path, database: &Path) -> Command {
    Command::new("create_pmxcfs_db")
        .arg(directory.display().to_string())
        .arg(database.display().to_string())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};

    use super::*;
    use crate::cluster::liveness::testing::{freeze, quorate_member};
    use crate::cluster::testing::corosync_conf;
    use crate::testing::mark_as_pve9;

    #[test]
    fn only_a_newer_configuration_of_the_same_cluster_with_this_node_is_installed() {
        let conf_with = |version: u32, nodes: &[&str]| {
            corosync_conf(nodes).replace("config_version: 1", &format!("config_version: {version}"))
        };
        let own = conf_with(9, &["a", "b"]);
        let tree = Tree::from_text("");
        let root = tree.root();
        mark_as_pve9(&root);
        let [conf_file, key_file] = membership_paths(&root);
        put(&root.path(conf_file), &own);
        put(&root.path(key_file), "key");
        let install = |conf: &str, key: &str| {
            let offered = MembershipFiles {
                conf: conf.to_owned(),
                key: key.into(),
            };
            offered.install_newer_conf(&root, "a")
        };

        let newer = conf_with(10, &["a", "b", "c"]);
        for (conf, key, wanted) in [
            (&newer, "other", "another /etc/corosync/authkey"),
            (&conf_with(9, &["a", "c"]), "key", "is not newer"),
            (&String::new(), "key", "is not newer"),
            (&conf_with(10, &["b"]), "key", "has no node a"),
        ] {
            assert_fails(install(conf, key), ErrorClass::Refused, wanted);
            assert_eq!(root.read_text(conf_file).unwrap(), own);
        }

        install(&newer, "key").unwrap();
        assert_eq!(root.read_text(conf_file).unwrap(), newer);
    }

    #[test]
    fn only_a_live_node_offers_its_database() {
        let tree = quorate_member();
        let offer = || MembershipFiles::read(&tree.root()).map(drop);
        assert_fails(offer(), ErrorClass::TryLater, "cman has ended");

        put(&tree.root().path("/proc/7/cmdline"), "corosync\0-f\0");
        offer().unwrap();

        freeze(&tree.root());
        assert_fails(offer(), ErrorClass::TryLater, "takes no writes");
    }

    #[test]
    fn a_database_that_cannot_be_listed_keeps_its_membership() {
        let tree = Tree::from_text("/etc/cluster/cluster.conf = x\n/dev/null = x\n");
        discard(&tree.root().hiding(DATABASE_DIR), "old-").unwrap_err();
        assert!(tree.root().exists("/etc/cluster/cluster.conf"));
    }
}
