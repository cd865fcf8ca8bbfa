//! `CephFS` and its metadata servers.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, mounts, outcome};
use serde::Deserialize;

use super::conf::CONF_LOCK;
use super::forming::{forget_failures, has_aes256k_keys, is_active, lacks_key};
use super::needs::{AES256K_KERNEL, is_at_least};
use super::{CephConf, daemon_dir, delete_key, pveceph, query, run, run_pveceph};
use crate::pmxcfs;

/// The placement groups of the pools for data and for metadata. `pveceph` derives the second number.
const POOL_GROUPS: [&str; 2] = ["32", "8"];

/// Unmounting writes out what is cached. A battery may be running out.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Unmounts Proxmox VE's storages of the type `cephfs`. This does not touch `/etc/pve`.
pub fn unmount_all(system: &System) -> Result<()> {
    let mut results = Vec::new();
    for mount in mounts::all(&system.root) {
        let is_cephfs = ["ceph", "fuse.ceph-fuse"].contains(&mount.fs_type.as_str());
        if is_cephfs && mount.point.starts_with("/mnt/pve/") {
            let unmount = Command::new("umount").args(["--no-canonicalize", &mount.point]);
            let result = system.runner.run(&unmount.timeout(UNMOUNT_TIMEOUT));
            results.push(result.map(drop));
        }
    }
    outcome::join_errors(results)
}

/// As `ceph fs dump` prints it.
#[derive(Debug, Deserialize)]
pub struct FsMap {
    standbys: Vec<MetadataServer>,
    filesystems: Vec<FileSystem>,
}

#[derive(Debug, Deserialize)]
struct FileSystem {
    mdsmap: MdsMap,
}

#[derive(Debug, Deserialize)]
struct MdsMap {
    fs_name: String,
    /// Each rank needs a metadata server.
    #[serde(rename = "in")]
    ranks: Vec<u32>,
    /// The servers that hold a rank, or stand by for this file system alone.
    info: BTreeMap<String, MetadataServer>,
}

#[derive(Debug, Deserialize)]
struct MetadataServer {
    name: String,
    state: String,
}

impl FsMap {
    pub fn read(system: &System) -> Result<Self> {
        query(system, &["fs", "dump"])
    }

    fn maps(&self) -> impl Iterator<Item = &MdsMap> {
        self.filesystems.iter().map(|it| &it.mdsmap)
    }

    pub fn names(&self) -> Vec<&str> {
        self.maps().map(|it| it.fs_name.as_str()).collect()
    }

    pub fn has_standby(&self) -> bool {
        !self.standbys.is_empty()
    }

    pub fn is_active(&self, name: &str) -> bool {
        let named = self.maps().filter(|it| it.fs_name == name);
        let mut servers = named.flat_map(|it| it.info.values());
        servers.any(|it| it.state == "up:active")
    }

    /// Whether each rank keeps a server without those that are `stopping`. `ceph mds ok-to-stop`
    /// would also refuse during a takeover, and so stop an update after a node's reboot.
    pub fn can_spare(&self, stopping: &[String]) -> bool {
        let stays = |server: &&MetadataServer| !stopping.contains(&server.name);
        let vacant_ranks = self.maps().map(|map| {
            let staying = map.info.values().filter(stays).count();
            map.ranks.len().saturating_sub(staying)
        });
        vacant_ranks.sum::<usize>() <= self.standbys.iter().filter(stays).count()
    }
}

/// The pools for data and for metadata, as `pveceph` names them.
pub fn pools_of(name: &str) -> [String; 2] {
    ["data", "metadata"].map(|kind| format!("{name}_{kind}"))
}

/// The name of the metadata server on `node`. Ceph refuses one that begins with a digit.
pub fn server_name(node: &str) -> String {
    if node.starts_with(|c: char| c.is_ascii_digit()) {
        format!("mds-{node}")
    } else {
        node.to_owned()
    }
}

pub fn has_server_directory(root: &Sysroot, name: &str) -> Result<bool> {
    root.try_exists(&daemon_dir("mds", name))
}

/// Makes this node's metadata server, unless it runs. Its directory holds only a copy of its key.
pub fn ensure_server(system: &System, node: &str) -> Result<()> {
    let root = &system.root;
    let name = &server_name(node);
    let unit = format!("ceph-mds@{name}");
    let keyring = format!("{}/keyring", daemon_dir("mds", name));
    if !lacks_key(root, &keyring) && is_active(system, &unit)? {
        return Ok(());
    }

    let configured = CephConf::read(root)?.map(|it| it.metadata_servers_on(node));
    if configured.is_some_and(|it| it.contains(name)) || has_server_directory(root, name)? {
        destroy_own_server(system, name)?;
    }
    forget_failures(system, &unit)?;
    run_pveceph_locked(system, &["mds", "create", "--name", name])
}

/// This also works on a server that is half made or half destroyed.
pub fn destroy_own_server(system: &System, name: &str) -> Result<()> {
    run_pveceph_locked(system, &["mds", "destroy", name])
}

/// `pveceph mds` rewrites `ceph.conf` without its lock, and all nodes run it at the same time.
fn run_pveceph_locked(system: &System, words: &[&str]) -> Result<()> {
    pmxcfs::with_lock(&system.root, CONF_LOCK, || run_pveceph(system, words))
}

/// Takes a dead node's metadata server out of Ceph and, last, out of `ceph.conf`.
pub fn remove_server(system: &System, name: &str) -> Result<()> {
    let daemon = format!("mds.{name}");
    delete_key(system, &daemon)?;
    CephConf::edit(&system.root, |conf| conf.without_section(&daemon))
}

/// Makes a file system with its pools, and returns what `pveceph` has complained of: that exits with
/// 0 even if its task has failed. It is not asked for the storage, which would take backups.
pub fn create(system: &System, name: &str) -> Result<String> {
    let command = pveceph(&["fs", "create", "--name", name, "--pg_num", POOL_GROUPS[0]]);
    Ok(system.runner.run(&command)?.stderr.trim().to_owned())
}

/// Finishes an interrupted [`create`], which refuses once a pool exists. Nothing is destroyed, and Ceph
/// refuses a pool for metadata that is not empty.
pub fn finish_creation(system: &System, name: &str) -> Result<()> {
    let pools = pools_of(name);
    for (pool, groups) in pools.iter().zip(POOL_GROUPS) {
        let command = pveceph(&["pool", "create", pool, "--application", "cephfs"]).args([
            "--pg_num",
            groups,
            "--pg_autoscale_mode",
            "on",
        ]);
        system.runner.run(&command)?;
    }
    let [data, metadata] = &pools;
    run(system, &["fs", "new", name, metadata, data])
}

/// Defines and mounts a storage with the file system's name, which no storage may have yet.
pub fn add_storage(system: &System, name: &str) -> Result<()> {
    let root = &system.root;
    // `pvesm` refuses if an interrupted run has left its copy of the key.
    files::remove(&root.path(&format!("/etc/pve/priv/ceph/{name}.secret")))?;

    let mut command = Command::new("pvesm")
        .args(["add", "cephfs", name, "-fs-name", name])
        .args(["-content", "iso,vztmpl,snippets"]);
    let kernel = root.read_text("/proc/sys/kernel/osrelease")?;
    if has_aes256k_keys(root)? && !is_at_least(kernel.trim(), AES256K_KERNEL) {
        command = command.args(["-fuse", "1"]);
    }
    system.runner.run(&command)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::Pve9Fake;

    #[test]
    fn only_proxmoxs_cephfs_mounts_are_unmounted_and_a_busy_one_spares_no_other() {
        let tree = Tree::from_text(
            "/proc/mounts = a:/ /mnt/pve/cephfs ceph rw\\nceph-fuse /mnt/pve/b fuse.ceph-fuse rw\\n\
             a:/ /srv/own ceph rw\\nnas:/ /mnt/pve/nas nfs rw\n",
        );
        let wanted = ["cephfs", "b"].map(|it| format!("umount --no-canonicalize /mnt/pve/{it}"));
        let fake = Pve9Fake::default().fails(&wanted[0], 32, "target is busy");
        let error = unmount_all(&fake.on(tree.root())).unwrap_err();
        assert!(error.to_string().contains("busy"), "{error}");
        assert_eq!(fake.lines(), wanted);
    }

    #[test]
    fn a_metadata_servers_name_never_begins_with_a_digit() {
        assert_eq!(["pve1", "1pve"].map(server_name), ["pve1", "mds-1pve"]);
    }
}
