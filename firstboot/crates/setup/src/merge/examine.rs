//! Whether a founder may give up its cluster: only if it is known to have no other node, no guest,
//! no data and no settings of its own.
//!
//! The mount of `MooseFS` is no evidence. Both clusters have the same VIP, so the mount may hang, or
//! show the other cluster's files. The chunks on the data disks are read instead.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use cias_cluster::last_cluster::MEMBER_OF_FILE;
use cias_cluster::ledger_store;
use cias_guests::templates;
use cias_host::mounts;
use cias_host::system::Sysroot;
use cias_master::management_files::guests::GUEST_LIST_HEADER;
use cias_master::management_files::network::NETWORK_CONF_HEADER;
use cias_platform::access::AccessConfig;
use cias_platform::ceph::CEPH_CONF;
use cias_platform::cluster::conf;
use cias_platform::guests::list::GuestList;
use cias_platform::guests::volume::LOCAL_STORAGE_PATH;
use cias_platform::guests::{GuestKind, local};
use cias_platform::network::pve_firewall_rules;
use cias_platform::pmxcfs::{self, STORAGE_CFG};
use cias_platform::storage::{self, parse_storage_cfg};
use cias_site::gateway::ARCHIVE_ON_NODE;
use cias_site::template::SHIPPED_IMAGE_PREFIX;
use cias_site::{Site, installed};
use cias_state::journal;
use cias_storage::definitions::config::{LOCAL_BACKUP_STORAGE, wanted_storages};
use cias_storage::disks;
use cias_storage::moosefs::{MFS_DATA_DIR, chunk_file, metadata, write_probe};
use cias_storage::recovery::chunks;
use cias_storage::recovery::hold::RECOVERING_MARKER;

use crate::adopt::rename::SETUP_STAGE;

/// With this file an administrator lets the founder set its guests and data aside.
const GIVE_WAY_MARKER: &str = "/run/cias/give-way";

/// The storages that Proxmox's installer defines.
const STOCK_STORAGES: [&str; 4] = ["local", "local-btrfs", "local-lvm", "local-zfs"];

#[derive(Debug, PartialEq, Eq)]
pub enum LoneVerdict {
    /// Another server has joined this cluster, or is about to.
    NotAlone,
    Unused,
    /// The founder is in use or may be, for this reason.
    Stays(String),
}

/// May block on `/etc/pve` and on the data disks.
pub fn examine(root: &Sysroot) -> LoneVerdict {
    let unused = match is_alone(root) {
        Ok(false) => return LoneVerdict::NotAlone,
        Ok(true) => ensure_unused(root),
        Err(error) => Err(error),
    };
    match unused {
        Ok(()) => LoneVerdict::Unused,
        Err(error) => LoneVerdict::Stays(format!("{error:#}")),
    }
}

/// The mount points of the disks that belong to this founder's own file system. Without one, any
/// chunks are from before a reinstallation, and their cluster wants them back.
pub(super) fn disks_of_own_file_system(root: &Sysroot) -> Result<Vec<String>> {
    let names = root.try_list_dir(MFS_DATA_DIR)?;
    if metadata::metadata_files(names.iter().map(String::as_str)).is_empty() {
        return Ok(Vec::new());
    }

    let points = disks::data_mount_points(root)?;
    let mounts = mounts::all(root);
    for point in &points {
        let is_mounted = mounts.iter().any(|mount| mount.point == *point);
        ensure!(
            is_mounted,
            "{point} is not mounted, and may hold data: mount it"
        );
    }
    Ok(points)
}

fn is_alone(root: &Sysroot) -> Result<bool> {
    if !may_have_used_pmxcfs(root)? {
        return Ok(true);
    }

    let name = journal::read_identity(root)?.name;
    let ledger = ledger_store::read(root)?;
    let has_only_own_entry = ledger.entries().all(|entry| entry.identity.name == name);
    let nodes = conf::read_shared(root)?.node_names();
    let is_before_cluster = nodes.is_empty() && !root.try_exists(MEMBER_OF_FILE)?;
    Ok(has_only_own_entry && (is_before_cluster || nodes == [name]))
}

/// False for a founder that has stopped before Proxmox VE first started.
pub(crate) fn may_have_used_pmxcfs(root: &Sysroot) -> Result<bool> {
    let state = journal::read(root)?.unwrap_or_default();
    Ok(pmxcfs::is_mounted(root)
        || root.try_exists(MEMBER_OF_FILE)?
        || state.stage(SETUP_STAGE).is_some())
}

fn ensure_unused(root: &Sysroot) -> Result<()> {
    ensure!(
        !root.try_exists(RECOVERING_MARKER)?,
        "`cias recover` is under way"
    );
    let disks = disks_of_own_file_system(root)?;
    if !root.exists(GIVE_WAY_MARKER) {
        ensure_no_guests_or_data(root, &disks).map_err(|error| {
            anyhow!(
                "{error:#}; take this server off that cluster's network, or have it set its guests and data aside and join: \
                 shut its guests down, and run `touch {GIVE_WAY_MARKER}` on its console"
            )
        })?;
    }

    for kind in GuestKind::ALL {
        if let Some(id) = local::guests_with_processes(root, kind).first() {
            bail!("its guest {id} is running: shut it down");
        }
    }
    Ok(())
}

fn ensure_no_guests_or_data(root: &Sysroot, disks: &[String]) -> Result<()> {
    let mut template_chunks = Vec::new();
    if may_have_used_pmxcfs(root)? {
        let mut guests = GuestList::read(root)?.ids;
        for template in templates::record::untouched(root)?.into_values() {
            guests.remove(&template.vmid);
            template_chunks.extend(template.chunks);
        }
        if let Some(id) = guests.keys().next() {
            bail!("it has the guest {id}");
        }
        ensure_no_own_settings(root)?;
    }
    ensure!(!root.try_exists(CEPH_CONF)?, "it has Ceph");
    ensure_no_files(root, &root.path(LOCAL_STORAGE_PATH))?;

    for point in disks {
        for chunk in chunks::list(root, point)? {
            let parsed = chunk.rsplit('/').next().and_then(chunk_file::parse_name);
            ensure!(
                parsed.is_some_and(|(id, _)| template_chunks.contains(&id))
                    || is_management_chunk(&root.path(point).join(chunk)),
                "{point} has data of files in its MooseFS, or in the trash there"
            );
        }
    }
    Ok(())
}

/// Finds what an administrator has added to `/etc/pve`. A merge would set that aside, while the other
/// cluster has all that the site file names.
fn ensure_no_own_settings(root: &Sysroot) -> Result<()> {
    let site = installed::load(root)?;

    for user in AccessConfig::read(root)?.users {
        let is_declared = site.api_user.iter().any(|entry| entry.name == user);
        if user != "root@pam" && !is_declared {
            bail!("it has the user {user}");
        }
    }

    let storages = parse_storage_cfg(&pmxcfs::read_or_empty(root, STORAGE_CFG)?);
    if let Some(id) = storages.keys().find(|id| !comes_with_site(root, &site, id)) {
        bail!("it has the storage {id}");
    }

    ensure!(
        !pve_firewall_rules::has_administrators_lines(root)?,
        "it has firewall settings of its own"
    );
    Ok(())
}

fn comes_with_site(root: &Sysroot, site: &Site, storage_id: &str) -> bool {
    let ours = wanted_storages(storage::of(root), site, true);
    STOCK_STORAGES.contains(&storage_id)
        || storage_id == LOCAL_BACKUP_STORAGE
        || ours.iter().any(|storage| storage.id == storage_id)
        || site.storage.iter().any(|entry| entry.name == storage_id)
}

fn is_management_chunk(path: &Path) -> bool {
    let is_inventory = |block: Vec<u8>| {
        [GUEST_LIST_HEADER, NETWORK_CONF_HEADER]
            .iter()
            .any(|header| block.starts_with(header.as_bytes()))
    };
    // A chunk is created before its first block is written.
    let is_empty = path
        .metadata()
        .is_ok_and(|file| file.len() < chunk_file::BLOCK_BYTES as u64);
    is_empty
        || write_probe::is_probe_chunk(path)
        || write_probe::read_single_block(path).is_some_and(is_inventory)
}

/// Directories, links, the gateway's archive and the ISO's cloud images come with the setup, and do
/// not count.
fn ensure_no_files(root: &Sysroot, directory: &Path) -> Result<()> {
    let context = || format!("reading {}", directory.display());
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(context)?,
    };

    for entry in entries {
        let entry = entry.with_context(context)?;
        let path = entry.path();
        let kind = entry.file_type().with_context(context)?;
        let is_archive = path
            .to_string_lossy()
            .starts_with(&*root.path(ARCHIVE_ON_NODE).to_string_lossy());
        let is_image = path.to_string_lossy().contains(SHIPPED_IMAGE_PREFIX);
        ensure!(
            !kind.is_file() || is_archive || is_image,
            "it has the file {}",
            path.display()
        );
        if kind.is_dir() {
            ensure_no_files(root, &path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, cluster};

    use super::*;

    const CHUNK: &str = "/data/disk1/07/chunk_0000000000000007_00000001.mfs";
    const METADATA: &str = "/var/lib/mfs/metadata.mfs.back";
    const FIREWALL: &str = "/etc/pve/firewall/cluster.fw";

    fn chunk_with(text: &str) -> String {
        [
            "\0".repeat(8192),
            text.to_owned(),
            "\0".repeat(65536 - text.len()),
        ]
        .concat()
    }

    fn founder_with(nodes: &[(&str, u8)], path: &str, text: &str) -> Tree {
        let journal = r#"{"schema":1,"role":"founder","place":{"address":"10.254.0.1","name":"m","fqdn":"m.x"},"stages":[]}"#;
        let tree = Tree::from_text(&format!(
            "/run/cias/\n/var/lib/cias/journal.json = {journal}\n{METADATA} = x\n\
             /etc/fstab = UUID=1 /data/disk1 ext3 noatime,nofail 0 0\n/proc/mounts = /dev/sdb /data/disk1 ext3 rw 0 0\n"
        ));
        let root = tree.root();
        cluster::join(tree.path(), "m", 1, nodes);
        cluster::put(&root.path("/etc/pve/.vmlist"), "{}");
        let site_file = root.path(cias_site::installed::SITE_FILE);
        std::fs::create_dir_all(site_file.parent().unwrap()).unwrap();
        cias_host::files::write(&site_file, cias_site::testing::example(), 0o600).unwrap();
        cluster::put(&root.path(path), text);
        tree
    }

    fn verdict(nodes: &[(&str, u8)], path: &str, text: &str) -> LoneVerdict {
        examine(&founder_with(nodes, path, text).root())
    }

    #[test]
    fn chunks_from_before_a_reinstallation_are_not_the_founders() {
        let tree = founder_with(&[("m", 1)], CHUNK, &chunk_with("a guest's disk"));
        let root = tree.root();
        std::fs::remove_file(root.path(METADATA)).unwrap();
        assert_eq!(examine(&root), LoneVerdict::Unused);
        assert_eq!(disks_of_own_file_system(&root).unwrap(), [""; 0]);
    }

    #[test]
    fn a_template_of_the_site_is_no_use_until_it_is_changed() {
        let config = "/etc/pve/nodes/m/qemu-server/9000.conf";
        let other_chunk = "/data/disk1/08/chunk_0000000000000008_00000001.mfs";
        for (path, text, wanted) in [
            ("/var/lib/vz/import/cias-image-deb.raw", "x", "Unused"),
            (config, "template: 1\nmemory: 512\n", "the guest 9000"),
            (other_chunk, &chunk_with("an ISO"), "/data/disk1 has data"),
        ] {
            let tree = founder_with(&[("m", 1)], CHUNK, &chunk_with("the template's disk"));
            let root = tree.root();
            let guests = r#"{"ids": {"9000": {"node": "m", "type": "qemu"}}}"#;
            let record = r#"{"deb": {"vmid": 9000, "config": "template: 1\n", "chunks": [7]}}"#;
            cluster::put(&root.path("/etc/pve/.vmlist"), guests);
            cluster::put(&root.path(pmxcfs::cias::TEMPLATES), record);
            cluster::put(&root.path(config), "template: 1\n");
            cluster::put(&root.path(path), text);

            let found = format!("{:?}", examine(&root));
            assert!(found.contains(wanted), "{path}: {found}");
        }
    }

    #[test]
    fn only_a_founder_without_nodes_guests_and_data_is_unused() {
        let alone = [("m", 1)];
        for text in [GUEST_LIST_HEADER, NETWORK_CONF_HEADER] {
            assert_eq!(
                verdict(&alone, CHUNK, &chunk_with(text)),
                LoneVerdict::Unused
            );
        }
        for (path, text) in [
            ("/etc/pve/user.cfg", "user:root@pam:1:0:::a@example.com::"),
            ("/etc/pve/storage.cfg", "dir: local\n\ndir: a_mfs\n"),
            (FIREWALL, "[RULES]\n\nIN ACCEPT -p vrrp # CIAS: the VIP\n"),
        ] {
            assert_eq!(verdict(&alone, path, text), LoneVerdict::Unused, "{path}");
        }
        assert_eq!(
            verdict(&[("m", 1), ("off", 0)], GIVE_WAY_MARKER, ""),
            LoneVerdict::NotAlone
        );

        let guest = r#"{"ids": {"101": {"node": "m", "type": "qemu"}}}"#;
        for (path, text, wanted) in [
            ("/etc/pve/.vmlist", guest, "the guest 101"),
            ("/etc/pve/.vmlist", "{", "reading "),
            (
                "/etc/pve/priv/cias/ledger/1",
                "{",
                "not a valid entry of the ledger",
            ),
            (CHUNK, &chunk_with("a guest's disk"), "/data/disk1 has data"),
            ("/proc/mounts", "", "/data/disk1 is not mounted"),
            (CEPH_CONF, "", "Ceph"),
            (
                "/etc/pve/user.cfg",
                "user:ann@pve:1:0::::::",
                "user ann@pve",
            ),
            ("/etc/pve/storage.cfg", "cifs: office\n", "storage office"),
            (FIREWALL, "[OPTIONS]\nenable: 1\n", "firewall"),
            ("/var/lib/vz/images/7/disk.raw", "x", "disk.raw"),
            ("/var/lib/vz", "no directory", "reading "),
        ] {
            let found = verdict(&alone, path, text);
            assert!(
                matches!(&found, LoneVerdict::Stays(reason) if reason.contains(wanted)),
                "{path}: {found:?}"
            );
        }
    }
}
