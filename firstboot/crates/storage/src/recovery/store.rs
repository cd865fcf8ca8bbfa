//! Where bundles are kept: in `cias-recovery/CLUSTER` on a data disk or a NAS. A new cluster has
//! another id, and so never overwrites the bundles of a lost one.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::system::Sysroot;
use cias_host::{files, hex, mounts, wait};
use cias_platform::pmxcfs;
use cias_platform::storage::{self, Storage};
use cias_state::node::Node;
use cias_state::runtime;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use super::bundle::{Bundle, BundleHeader, BundleWriter};
use super::settings::SiteSettings;

pub(super) const RECOVERY_DIR: &str = "cias-recovery";
const BUNDLE: &str = "bundle";
/// Used only if [`BUNDLE`] is damaged.
const PREVIOUS_BUNDLE: &str = "bundle.previous";
const UNMOUNT_PATIENCE: Duration = Duration::from_mins(1);

/// A bundle that can be read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FoundBundle {
    pub path: String,
    pub header: BundleHeader,
    /// The version of the metadata after the bundle's last change.
    pub version: u64,
    pub metadata_at: u64,
}

impl FoundBundle {
    pub fn read(root: &Sysroot, path: &str) -> Result<Self> {
        let bytes = read_bytes(root, path)?;
        let bundle = Bundle::parse(&bytes).with_context(|| path.to_owned())?;
        Ok(Self {
            path: path.to_owned(),
            version: bundle.next_version,
            metadata_at: bundle.metadata_at(),
            header: bundle.header,
        })
    }
}

pub fn read_bytes(root: &Sysroot, path: &str) -> Result<Vec<u8>> {
    std::fs::read(root.path(path)).with_context(|| format!("reading {path}"))
}

/// The ids of the clusters that have written to the disk at `point`.
pub(super) fn clusters_on(root: &Sysroot, point: &str) -> Result<Vec<String>> {
    let mut names = root.try_list_dir(&format!("{point}/{RECOVERY_DIR}"))?;
    names.retain(|name| hex::decode::<8>(name).is_some());
    Ok(names)
}

/// Hides the bundles of a `cluster` that was given up from [`find`].
pub fn set_aside(root: &Sysroot, point: &str, cluster: &str) -> Result<()> {
    let _lock = lock(root, point)?;
    let directory = format!("{point}/{RECOVERY_DIR}/{cluster}");
    if !root.try_exists(&directory)? {
        return Ok(());
    }
    let aside = format!("{directory}.given-up-{}", cias_host::clock::unix_now());
    files::rename(&root.path(&directory), &root.path(&aside))
}

/// The bundle of each cluster on the disk at `point`, and an error for each damaged one.
pub fn find(root: &Sysroot, point: &str) -> Result<Vec<Result<FoundBundle>>> {
    let mut results = Vec::new();
    for cluster in clusters_on(root, point)? {
        for name in [BUNDLE, PREVIOUS_BUNDLE] {
            let path = format!("{point}/{RECOVERY_DIR}/{cluster}/{name}");
            if !root.try_exists(&path)? {
                continue;
            }
            results.push(FoundBundle::read(root, &path));
            if results.last().is_some_and(Result::is_ok) {
                break;
            }
        }
    }
    Ok(results)
}

/// Keeps the bundle at `point` closed, so that the disk can be unmounted.
pub(crate) fn lock_for_unmount(root: &Sysroot, point: &str) -> Result<Flock<File>> {
    let root = root.clone();
    let locked_point = point.to_owned();
    wait::within(UNMOUNT_PATIENCE, move || lock(&root, &locked_point)).with_context(|| {
        format!(
            "{point} cannot be unmounted while a write to it hangs: take the disk out, or reboot"
        )
    })?
}

/// Held during each write to the bundle at `point`.
pub(super) fn lock(root: &Sysroot, point: &str) -> Result<Flock<File>> {
    let directory = root.path(runtime::RUN_DIR);
    if !directory.exists() {
        files::create_dir(&directory, 0o755)?;
    }
    files::lock_blocking(&directory.join(format!("bundle{}.lock", point.replace('/', "-"))))
}

/// The storage that `backup.storage` names, if the site has Ceph and that storage is enabled and
/// outside it.
pub(super) fn ceph_backup_storage(root: &Sysroot, settings: &SiteSettings) -> Option<Storage> {
    let node = Node::load(root).ok()?;
    if !node.storage().has_ceph() {
        return None;
    }
    let mut storages = storage::parse_storage_cfg(settings.text_of(pmxcfs::STORAGE_CFG)?);
    let storage = storages.remove(node.site.backup.storage.as_ref()?)?;
    let is_in_ceph = storage.kind == "cephfs" && !storage.properties.contains_key("monhost");
    (storage.is_usable_on(&node.identity.name) && !is_in_ceph).then_some(storage)
}

/// A storage that is a plain directory may lie anywhere but in the root file system, where a bundle
/// would be lost with its node.
fn is_mounted(root: &Sysroot, point: &str, settings: &SiteSettings) -> bool {
    let is_plain_directory = ceph_backup_storage(root, settings).is_some_and(|storage| {
        storage.directory() == Some(point) && matches!(storage.kind.as_str(), "dir" | "btrfs")
    });
    mounts::all(root).iter().any(|mount| {
        let is_above = mount.point != "/" && Path::new(point).starts_with(&mount.point);
        mount.point == point || (is_plain_directory && is_above)
    })
}

/// Writes a new bundle to the file system at `point`. The caller holds the [`lock`].
pub(super) fn write(root: &Sysroot, point: &str, settings: &SiteSettings) -> Result<BundleWriter> {
    ensure!(
        is_mounted(root, point, settings),
        "it is not mounted, so the bundle would lie on the system disk"
    );

    let parent = root.path(point).join(RECOVERY_DIR);
    let directory = parent.join(settings.cluster_id()?);
    if !directory.exists() {
        // A directory with a wrong id would stay for good, and look like that of another cluster.
        settings.confirm_cluster_id(root)?;
        files::create_dir(&directory, 0o700)?;
        files::sync(&parent)?;
    }

    // The present bundle stays in use until the new one is whole.
    let path = directory.join(BUNDLE);
    let previous = directory.join(PREVIOUS_BUNDLE);
    if path.exists() {
        files::remove(&previous)?;
        // Some NAS have no hard links, and then keep one bundle.
        let _ = files::hard_link(&path, &previous);
    }
    write_file(root, settings, &path)
}

/// Writes a bundle to `path`, for the administrator.
pub fn export(root: &Sysroot, path: &Path) -> Result<()> {
    write_file(root, &SiteSettings::read(root)?, path)?;
    Ok(())
}

fn write_file(root: &Sysroot, settings: &SiteSettings, path: &Path) -> Result<BundleWriter> {
    // The key is read after the settings, so new secrets are never encrypted with an old key.
    let node = Node::load(root)?;
    if !node.storage().has_moosefs() {
        return BundleWriter::create_without_metadata(&node, settings, path);
    }
    BundleWriter::create(&node, settings, path)
}
