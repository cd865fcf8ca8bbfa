//! Declares each state file that outlasts a boot: whether it is secret, and what `cias recover`,
//! `cias rebuild` and a node's removal do with it. A test fails for a file without a row.

#[cfg(test)]
mod tests;

use cias_platform::pmxcfs;

use self::InRebuild::{Carried, Dropped};
use self::InRecovery::{Lost, Renamed, Restored, Saved, WithHa, WithSecrets};
use self::InRemoval::{Deleted, DeletedInMerge, Kept, Reset};
use self::Secrecy::{Plain, Secret};
use self::StateDirectory::{Cluster, Config, Node, Published};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateDirectory {
    /// `/etc/cias`.
    Config,
    /// `/var/lib/cias`.
    Node,
    /// `/etc/pve/priv/cias`.
    Cluster,
    /// `/etc/pve/nodes/NODE`.
    Published,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    Plain,
    /// Only root may read the file, and only the current site key opens it in a bundle.
    Secret,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InRecovery {
    /// No bundle has the file.
    Lost,
    /// The file is unpacked for reference, and the new cluster keeps its own.
    Saved,
    Restored,
    /// Restored once the guests have their disks, with ha-manager's files.
    WithHa,
    /// Restored only with the secrets, without which it is useless.
    WithSecrets,
    /// A list of ids, which is restored with the nodes' new names.
    Renamed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InRebuild {
    Carried,
    Dropped,
}

/// A node's own files meet their fate when the removed server boots again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InRemoval {
    Kept,
    /// In a directory of the cluster, only the entry with the node's name is deleted.
    Deleted,
    /// Deleted only on a founder that gives up its own cluster for another, and by `cias start-over`.
    DeletedInMerge,
    /// The server's return itself rewrites the file.
    Reset,
}

/// A file, or a directory with all in it that has no row of its own.
#[derive(Debug)]
pub struct StateFile {
    pub(crate) directory: StateDirectory,
    name: &'static str,
    pub secrecy: Secrecy,
    pub recovery: InRecovery,
    pub rebuild: InRebuild,
    pub removal: InRemoval,
}

const fn file(
    directory: StateDirectory,
    name: &'static str,
    secrecy: Secrecy,
    recovery: InRecovery,
    rebuild: InRebuild,
    removal: InRemoval,
) -> StateFile {
    StateFile {
        directory,
        name,
        secrecy,
        recovery,
        rebuild,
        removal,
    }
}

#[rustfmt::skip]
static STATE_FILES: &[StateFile] = &[
    //   directory  name                           secrecy recovery     rebuild  removal
    file(Config,    "build.json",                  Plain,  Lost,        Carried, Kept),
    file(Config,    "enrol",                       Secret, Lost,        Carried, Kept),
    file(Config,    "keepalived-manual.conf",      Secret, Lost,        Carried, Kept),
    file(Config,    "prefer-fastest-nic",          Plain,  Lost,        Carried, Kept),
    file(Config,    "priority",                    Plain,  Lost,        Carried, Kept),
    file(Config,    "site.toml",                   Secret, Saved,       Carried, Kept),
    file(Config,    "site.toml.before",            Secret, Lost,        Carried, Kept),
    file(Config,    "site.toml.from-0.5.0",        Plain,  Lost,        Carried, Kept),

    file(Node,      "agent.json",                  Plain,  Lost,        Carried, Deleted),
    file(Node,      "anew",                        Plain,  Lost,        Carried, Reset),
    file(Node,      "authorized_keys.before",      Plain,  Lost,        Carried, Kept),
    file(Node,      "bond-links.json",             Plain,  Lost,        Carried, Kept),
    file(Node,      "boot.json",                   Plain,  Lost,        Carried, Kept),
    file(Node,      "ceph-draining.json",          Plain,  Lost,        Carried, Deleted),
    file(Node,      "ceph-failed-guests.json",     Plain,  Lost,        Carried, Deleted),
    file(Node,      "ceph-restarts.json",          Plain,  Lost,        Carried, Deleted),
    file(Node,      "checked-archives.json",       Plain,  Lost,        Carried, Kept),
    file(Node,      "chunk-repair",                Plain,  Lost,        Carried, Kept),
    file(Node,      "cluster-heard",               Plain,  Lost,        Carried, DeletedInMerge),
    file(Node,      "current.deb",                 Plain,  Lost,        Carried, Kept),
    file(Node,      "database-renewed",            Plain,  Lost,        Carried, Kept),
    file(Node,      "disks.json",                  Plain,  Saved,       Carried, Kept),
    file(Node,      "draining",                    Plain,  Lost,        Carried, Deleted),
    file(Node,      "etc-pve.json",                Secret, Lost,        Carried, DeletedInMerge),
    file(Node,      "events.json",                 Plain,  Lost,        Carried, Kept),
    file(Node,      "failed-jobs",                 Plain,  Lost,        Carried, Kept),
    file(Node,      "formatting.json",             Plain,  Lost,        Carried, Kept),
    file(Node,      "former-identity.json",        Plain,  Lost,        Carried, Reset),
    file(Node,      "fresh",                       Secret, Lost,        Carried, Kept),
    file(Node,      "given-site.json",             Plain,  Lost,        Carried, Kept),
    file(Node,      "ha-disarmed",                 Plain,  Lost,        Carried, Kept),
    file(Node,      "held",                        Plain,  Lost,        Carried, Kept),
    file(Node,      "hooks",                       Secret, Lost,        Carried, Kept),
    file(Node,      "hooks.json",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "issue.lock",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "join-key",                    Secret, Lost,        Carried, Kept),
    file(Node,      "journal.json",                Plain,  Saved,       Carried, Reset),
    file(Node,      "kept.json",                   Secret, Lost,        Carried, Kept),
    file(Node,      "known_hosts",                 Plain,  Lost,        Carried, Reset),
    file(Node,      "left",                        Plain,  Lost,        Carried, Kept),
    file(Node,      "lock",                        Plain,  Lost,        Carried, Kept),
    file(Node,      "look",                        Plain,  Lost,        Carried, Kept),
    file(Node,      "mailed-problems.json",        Plain,  Lost,        Carried, Kept),
    file(Node,      "member-of",                   Plain,  Lost,        Carried, Deleted),
    file(Node,      "moosefs-begun",               Plain,  Lost,        Carried, DeletedInMerge),
    file(Node,      "name-server-added",           Plain,  Lost,        Carried, Kept),
    file(Node,      "never-founds",                Plain,  Lost,        Carried, Kept),
    file(Node,      "next-moosefs.deb",            Plain,  Lost,        Carried, Kept),
    file(Node,      "next.deb",                    Plain,  Lost,        Carried, Kept),
    file(Node,      "nics.json",                   Plain,  Lost,        Carried, Kept),
    file(Node,      "node-guests.json",            Plain,  Lost,        Carried, Kept),
    file(Node,      "notify",                      Secret, Lost,        Carried, Kept),
    file(Node,      "old-copies.json",             Plain,  Lost,        Carried, Kept),
    file(Node,      "other-platform",              Plain,  Lost,        Carried, DeletedInMerge),
    file(Node,      "package-mismatch.json",       Plain,  Lost,        Carried, DeletedInMerge),
    file(Node,      "peers.json",                  Plain,  Lost,        Carried, Reset),
    file(Node,      "peers.lock",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "pending-network.json",        Plain,  Lost,        Carried, Kept),
    file(Node,      "previous.deb",                Plain,  Lost,        Carried, Kept),
    file(Node,      "probe-inodes.json",           Plain,  Lost,        Carried, Kept),
    file(Node,      "problem-ages.json",           Plain,  Lost,        Carried, Kept),
    file(Node,      "rebuild-holdings.json",       Secret, Lost,        Carried, Kept),
    file(Node,      "rebuild.json",                Secret, Lost,        Carried, Deleted),
    file(Node,      "rebuilding",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "recovering",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "recovery-holds-storage",      Plain,  Lost,        Carried, Kept),
    file(Node,      "recovery-keeps-chunks",       Plain,  Lost,        Carried, Kept),
    file(Node,      "recovery.json",               Secret, Lost,        Carried, Kept),
    file(Node,      "repack",                      Plain,  Lost,        Carried, Kept),
    file(Node,      "repository",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "restores",                    Secret, Lost,        Carried, Kept),
    file(Node,      "rival-chunks.json",           Plain,  Lost,        Carried, Kept),
    file(Node,      "rotation.json",               Secret, Lost,        Carried, Kept),
    file(Node,      "running-guests.json",         Plain,  Lost,        Carried, Kept),
    file(Node,      "saved",                       Secret, Lost,        Carried, Kept),
    file(Node,      "site-file-unconfirmed",       Plain,  Lost,        Carried, Kept),
    file(Node,      "site-maintenance",            Plain,  Lost,        Carried, Kept),
    file(Node,      "skipped-backups.json",        Plain,  Lost,        Carried, Kept),
    file(Node,      "subscription.json",           Secret, Lost,        Carried, Kept),
    file(Node,      "switched",                    Plain,  Lost,        Carried, Deleted),
    file(Node,      "taken-from",                  Plain,  Lost,        Carried, Kept),
    file(Node,      "template-import.json",        Plain,  Lost,        Carried, Deleted),
    file(Node,      "trip.json",                   Plain,  Lost,        Carried, Kept),
    file(Node,      "update-ages.json",            Plain,  Lost,        Carried, Kept),
    file(Node,      "vip-in-migration-network",    Plain,  Lost,        Carried, Kept),
    file(Node,      "votes",                       Plain,  Lost,        Carried, Deleted),
    file(Node,      "written",                     Plain,  Lost,        Carried, Kept),

    file(Cluster,   "api-users.json",              Secret, Restored,    Carried, Kept),
    file(Cluster,   "backup-jobs.json",            Plain,  Restored,    Carried, Kept),
    file(Cluster,   "ceph-noout",                  Plain,  Saved,       Carried, Kept),
    file(Cluster,   "ceph.json",                   Plain,  Saved,       Carried, Kept),
    file(Cluster,   "chunkserver-auth",            Plain,  Saved,       Carried, Kept),
    file(Cluster,   "declared-storages.json",      Secret, Restored,    Carried, Kept),
    file(Cluster,   "diskless",                    Plain,  Saved,       Carried, Kept),
    file(Cluster,   "enrol",                       Secret, Saved,       Carried, Kept),
    file(Cluster,   "firewall-rules",              Plain,  Restored,    Carried, Kept),
    file(Cluster,   "former-keys",                 Secret, Saved,       Carried, Kept),
    file(Cluster,   "gateway",                     Secret, Restored,    Carried, Kept),
    file(Cluster,   "gateway/versions",            Plain,  WithSecrets, Carried, Kept),
    file(Cluster,   "gateway-archive.json",        Plain,  Restored,    Carried, Kept),
    file(Cluster,   "gateway-machine",             Secret, Restored,    Carried, Kept),
    file(Cluster,   "gateway-machine/record.json", Plain,  Restored,    Carried, Kept),
    file(Cluster,   "going",                       Plain,  Saved,       Carried, Kept),
    file(Cluster,   "ha-resources",                Plain,  WithHa,      Carried, Kept),
    file(Cluster,   "health/acknowledged",         Plain,  Renamed,     Carried, Kept),
    file(Cluster,   "health/ages.json",            Plain,  Saved,       Carried, Kept),
    file(Cluster,   "health/backups",              Plain,  Saved,       Carried, Kept),
    file(Cluster,   "health/mailed-more.json",     Plain,  Saved,       Carried, Kept),
    file(Cluster,   "health/mailed.json",          Plain,  Saved,       Carried, Kept),
    file(Cluster,   "health/power-cut",            Plain,  Saved,       Carried, Kept),
    file(Cluster,   "health/protected.json",       Plain,  Saved,       Carried, Kept),
    file(Cluster,   "health/scrub.json",           Plain,  Saved,       Carried, Kept),
    file(Cluster,   "hooks.json",                  Secret, Saved,       Carried, Kept),
    file(Cluster,   "http-proxy",                  Secret, Restored,    Carried, Kept),
    file(Cluster,   "ledger",                      Plain,  Saved,       Carried, Kept),
    file(Cluster,   "liveness",                    Plain,  Saved,       Carried, Kept),
    file(Cluster,   "mailed-expiries",             Plain,  Restored,    Carried, Kept),
    file(Cluster,   "maintenance",                 Plain,  Saved,       Carried, Deleted),
    file(Cluster,   "migration-network",           Plain,  Saved,       Carried, Kept),
    file(Cluster,   "moosefs-founded",             Plain,  Saved,       Carried, Kept),
    file(Cluster,   "moves",                       Plain,  Saved,       Dropped, Kept),
    file(Cluster,   "no-takeover",                 Plain,  Restored,    Carried, Kept),
    file(Cluster,   "node-guests.json",            Plain,  Restored,    Carried, Kept),
    file(Cluster,   "open-mounts",                 Plain,  Saved,       Carried, Kept),
    file(Cluster,   "qdevice",                     Plain,  Saved,       Carried, Kept),
    file(Cluster,   "recovered.json",              Plain,  Saved,       Carried, Kept),
    file(Cluster,   "removed",                     Secret, Saved,       Carried, Kept),
    file(Cluster,   "returning",                   Plain,  Saved,       Carried, Kept),
    file(Cluster,   "set-aside",                   Plain,  Saved,       Carried, Kept),
    file(Cluster,   "storage-key/newest",          Secret, Saved,       Dropped, Kept),
    file(Cluster,   "storage-key/round",           Secret, Saved,       Carried, Kept),
    file(Cluster,   "storages.json",               Plain,  Restored,    Carried, Kept),
    file(Cluster,   "taken",                       Plain,  Saved,       Carried, Kept),
    file(Cluster,   "templates.json",              Plain,  Restored,    Carried, Kept),
    file(Cluster,   "unfinished",                  Plain,  Saved,       Carried, Kept),
    file(Cluster,   "update.json",                 Secret, Saved,       Carried, Kept),
    file(Cluster,   "upgrade",                     Plain,  Saved,       Carried, Kept),
    file(Cluster,   "vip-certificate",             Plain,  Saved,       Carried, Kept),

    file(Published, "cias.json",                   Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-bridges.json",           Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-ceph.json",              Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-containers.json",        Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-hooks.json",             Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-keys.json",              Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-missed-site-file",       Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-pending-network",        Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-outage.json",            Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-package-mismatch.json",  Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-returns.json",           Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-snippets.json",          Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-stopped-guests.json",    Plain,  Saved,       Carried, Deleted),
    file(Published, "cias-storage-key.json",       Plain,  Saved,       Dropped, Deleted),
    file(Published, "cias-vms.json",               Plain,  Saved,       Carried, Deleted),
];

impl StateDirectory {
    fn path(self, node: &str) -> String {
        match self {
            Config => "/etc/cias".to_owned(),
            Node => "/var/lib/cias".to_owned(),
            Cluster => pmxcfs::path("priv/cias"),
            Published => pmxcfs::node_dir(node),
        }
    }

    /// The directory of an absolute `path`, and the name below it.
    fn split(path: &str) -> Option<(Self, &str)> {
        if let Some(rest) = path.strip_prefix(&pmxcfs::node_dir("")) {
            return Some((Published, rest.split_once('/')?.1));
        }
        [Config, Node, Cluster].into_iter().find_map(|directory| {
            let name = path.strip_prefix(&directory.path(""))?.strip_prefix('/')?;
            Some((directory, name))
        })
    }
}

impl StateFile {
    fn covers(&self, name: &str) -> bool {
        std::path::Path::new(name).starts_with(self.name)
    }

    fn path(&self, node: &str) -> String {
        format!("{}/{}", self.directory.path(node), self.name)
    }
}

/// The row for an absolute `path`.
pub fn find(path: &str) -> Option<&'static StateFile> {
    let (directory, name) = StateDirectory::split(path)?;
    STATE_FILES
        .iter()
        .filter(|file| file.directory == directory && file.covers(name))
        .max_by_key(|file| file.name.len())
}

/// The row for a path below `/etc/pve`.
pub fn find_in_pmxcfs(relative: &str) -> Option<&'static StateFile> {
    find(&pmxcfs::path(relative))
}

/// The paths of those files on a node's own disk whose row `is_wanted`.
pub fn local_paths(is_wanted: impl Fn(&StateFile) -> bool) -> Vec<String> {
    STATE_FILES
        .iter()
        .filter(|file| matches!(file.directory, Config | Node) && is_wanted(file))
        .map(|file| file.path(""))
        .collect()
}

/// What the cluster deletes when it removes `node`, besides that node's directory.
pub fn cluster_entries_of(node: &str) -> Vec<String> {
    STATE_FILES
        .iter()
        .filter(|file| file.directory == Cluster && file.removal == Deleted)
        .map(|file| format!("{}/{node}", file.path(node)))
        .collect()
}
