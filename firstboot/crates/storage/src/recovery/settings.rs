//! The part of a bundle that is not metadata: `/etc/pve` and the node's own state, encrypted.
//!
//! All of it is encrypted with the current site key, which media from before a rotation lack. A
//! second copy without the secrets is encrypted with the disk key, which all media of the site have,
//! because the rotated site file may be lost with the system disks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_gateway::sealed::Sealed;
use cias_host::system::Sysroot;
use cias_host::{files, hex, wait};
use cias_platform::cluster::snapshot::{PmxcfsSnapshot, SAVED_SNAPSHOT_FILE, SnapshotFile};
use cias_platform::pmxcfs::{self, cias};
use cias_site::region::keyed_hash;
use cias_site::{Site, installed};
use cias_state::catalog::{self, InRecovery, Secrecy};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The path of the [`RecoveryRecord`] below `/etc/pve`.
const RECOVERY_RECORD: &str = "priv/cias/recovered.json";

/// This path below `/etc/pve` exists once the gateway VM has been imported.
pub const GATEWAY_RECORD: &str = "priv/cias/gateway-machine/record.json";

/// How long a bundle waits for the real `/etc/pve`.
const PMXCFS_TIMEOUT: Duration = Duration::from_secs(5);

/// What a bundle has of the node that wrote it, besides our own state files.
const SYSTEM_FILES: [&str; 3] = [
    "/etc/cias-router/router.toml",
    "/etc/fstab",
    "/etc/network/interfaces",
];

/// What a recovered cluster knows of its past.
#[derive(Default, Serialize, Deserialize)]
pub struct RecoveryRecord {
    /// The ids of the clusters whose file system this one continues.
    pub ancestors: BTreeSet<String>,
    /// The administrator has agreed that chunks may be deleted.
    pub is_accepted: bool,
    /// The [`key_id`] of the install media, if the lost cluster had replaced their key.
    pub revoked_key_id: Option<String>,
}

impl RecoveryRecord {
    pub fn keeps_chunks(&self) -> bool {
        !self.ancestors.is_empty() && !self.is_accepted
    }

    pub fn read(root: &Sysroot) -> Result<Self> {
        pmxcfs::require_mounted(root)?;
        let record = root.try_read_json(&pmxcfs::path(RECOVERY_RECORD))?;
        Ok(record.unwrap_or_default())
    }

    pub fn write(&self, root: &Sysroot) -> Result<()> {
        let path = root.path(&pmxcfs::path(RECOVERY_RECORD));
        pmxcfs::write_shared(&path, serde_json::to_vec(self)?)
    }
}

/// The id of a cluster comes from the record of its file system's creation, which has a random
/// number. A rebuild keeps that record; a new installation and a recovery write another.
pub(crate) fn cluster_id(creation_record: &str) -> String {
    hex::encode(&Sha256::digest(creation_record.trim())[..8])
}

/// The id of this node's cluster. `None` unless that has created or recovered a file system.
pub fn own_cluster_id(root: &Sysroot) -> Result<Option<String>> {
    let record = pmxcfs::read_or_empty(root, cias::MOOSEFS_CREATED)?;
    Ok((!record.is_empty()).then(|| cluster_id(&record)))
}

/// The creation record in the real `/etc/pve`; empty if there is none.
fn read_creation_record(root: &Sysroot) -> Result<String> {
    let root = root.clone();
    let read = move || pmxcfs::read_or_empty(&root, cias::MOOSEFS_CREATED);
    wait::within(PMXCFS_TIMEOUT, read).context("/etc/pve hangs: `cias doctor` shows why")?
}

/// The saved copy of `/etc/pve` may be a minute older than the file system. Without the creation
/// record, the first bundle would get another cluster id, and would never be replaced.
fn add_missing_creation_record(root: &Sysroot, etc_pve: &mut PmxcfsSnapshot) {
    let path = cias::MOOSEFS_CREATED.trim_start_matches(&pmxcfs::path(""));
    if etc_pve.0.contains_key(path) {
        return;
    }

    // A cluster that was restored by hand has no record, and needs bundles even without pmxcfs.
    if let Ok(text) = read_creation_record(root)
        && !text.is_empty()
    {
        let modified = etc_pve.last_modified();
        let record = SnapshotFile { modified, text };
        etc_pve.0.insert(path.to_owned(), record);
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SiteSettings {
    pub etc_pve: PmxcfsSnapshot,
    /// By absolute path.
    pub node_files: BTreeMap<String, String>,
    pub has_secrets: bool,
}

impl SiteSettings {
    /// Uses the node's saved copy of `/etc/pve`, because the real one may hang.
    pub(super) fn read(root: &Sysroot) -> Result<Self> {
        let mut etc_pve = SAVED_SNAPSHOT_FILE
            .read(root)
            .context("this node has no readable copy of /etc/pve")?;
        add_missing_creation_record(root, &mut etc_pve);

        let mut node_files = BTreeMap::new();
        let own_files = catalog::local_paths(|file| file.recovery == InRecovery::Saved);
        for path in own_files.iter().map(String::as_str).chain(SYSTEM_FILES) {
            if let Some(text) = files::read_editable(&root.path(path))? {
                node_files.insert(path.to_owned(), text);
            }
        }
        Ok(Self {
            etc_pve,
            node_files,
            has_secrets: true,
        })
    }

    /// Writes each file below `directory`, where only root can read it.
    pub fn unpack(&self, root: &Sysroot, directory: &str) -> Result<()> {
        let save = |absolute: &str, text: &str| {
            ensure!(
                absolute.starts_with('/') && !absolute.contains("/../"),
                "the bundle has the invalid path {absolute:?}"
            );
            let path = root.path(&format!("{directory}{absolute}"));
            files::create_dir(path.parent().unwrap_or(&path), 0o700)?;
            files::write(&path, files::encode_lossless(text), 0o600)
        };

        for (path, file) in &self.etc_pve.0 {
            save(&pmxcfs::path(path), &file.text)?;
        }
        for (path, text) in &self.node_files {
            save(path, text)?;
        }
        Ok(())
    }

    /// The text of the file at this absolute path in `/etc/pve`.
    pub(crate) fn text_of(&self, absolute: &str) -> Option<&str> {
        let relative = absolute.strip_prefix(&pmxcfs::path(""))?;
        Some(&self.etc_pve.0.get(relative)?.text)
    }

    /// A cluster whose metadata was restored by hand has no creation record, so its CA names it.
    pub fn cluster_id(&self) -> Result<String> {
        let record = self.text_of(cias::MOOSEFS_CREATED);
        let text = record.or_else(|| self.text_of(pmxcfs::ROOT_CA_CERTIFICATE));
        text.map(cluster_id)
            .context("the cluster has no file system yet")
    }

    /// Fails if the id comes from the CA, unless the real `/etc/pve` shows that there is no creation
    /// record.
    pub(super) fn confirm_cluster_id(&self, root: &Sysroot) -> Result<()> {
        if self.text_of(cias::MOOSEFS_CREATED).is_none() {
            let record = read_creation_record(root).context("the cluster's id is not known yet")?;
            ensure!(
                record.is_empty(),
                "this node's copy of /etc/pve does not have the cluster's id yet"
            );
        }
        Ok(())
    }

    pub fn recovery_record(&self) -> Result<RecoveryRecord> {
        let Some(file) = self.etc_pve.0.get(RECOVERY_RECORD) else {
            return Ok(RecoveryRecord::default());
        };
        serde_json::from_str(&file.text).with_context(|| format!("reading {RECOVERY_RECORD}"))
    }

    /// Whether `cias rotate` had replaced the key of `site`.
    pub fn has_revoked(&self, site: &Site) -> bool {
        self.text_of(cias::FORMER_KEYS)
            .is_some_and(|keys| keys.contains(&site.secrets.key))
    }

    /// Changes with the site file, a guest, a storage or the gateway, but not with a status.
    pub(super) fn fingerprint(&self) -> [u8; 32] {
        let mut hasher = Sha256::new();
        for (path, file) in &self.etc_pve.0 {
            let is_setting = matches!(path.rsplit('.').next(), Some("conf" | "cfg"));
            if is_setting || pmxcfs::path(path).starts_with(cias::GATEWAY_VERSIONS_DIR) {
                hasher.update(path);
                hasher.update(&file.text);
            }
        }
        if let Some(text) = self.node_files.get(installed::SITE_FILE) {
            hasher.update(text);
        }
        hasher.finalize().into()
    }

    fn without_secrets(&self) -> Self {
        let mut etc_pve = self.etc_pve.clone();
        etc_pve.0.retain(|path, _| !is_secret(path));
        if let Some(options) = etc_pve.0.get_mut("datacenter.cfg") {
            cias_platform::http_proxy::remove_secret(&mut options.text);
        }
        Self {
            etc_pve,
            ..Self::default()
        }
    }
}

fn is_secret(path: &str) -> bool {
    if let Some(file) = catalog::find_in_pmxcfs(path) {
        return file.secrecy == Secrecy::Secret;
    }

    // user.cfg may have the keys of second factors.
    path.split('/').any(|part| part == "priv")
        || matches!(path.rsplit('.').next(), Some("key" | "keyring"))
        || path == "user.cfg"
}

#[derive(Serialize, Deserialize)]
pub struct SealedSettings {
    complete: Sealed,
    without_secrets: Sealed,
}

impl SealedSettings {
    pub(super) fn new(site: &Site, settings: &SiteSettings) -> Result<Self> {
        let secrets = &site.secrets;
        let reduced = settings.without_secrets();
        let is_revoked = settings.recovery_record()?.revoked_key_id == Some(key_id(site)?);
        let complete = if is_revoked { &reduced } else { settings };
        Ok(Self {
            complete: Sealed::new(&derive_key(&secrets.key)?, complete)?,
            without_secrets: Sealed::new(&derive_key(secrets.data_disk_key())?, &reduced)?,
        })
    }

    /// The most that one of these site keys opens.
    pub fn open(&self, keys: &[String]) -> Result<Option<SiteSettings>> {
        for sealed in [&self.complete, &self.without_secrets] {
            for key in keys {
                if let Ok(settings) = sealed.open(&derive_key(key)?) {
                    return Ok(Some(settings));
                }
            }
        }
        Ok(None)
    }
}

/// Names the site key without revealing it.
pub fn key_id(site: &Site) -> Result<String> {
    keyed_hash(&site.secrets.key, "cias key id", b"").map(hex::encode)
}

fn derive_key(site_key: &str) -> Result<String> {
    Ok(hex::encode(keyed_hash(site_key, "cias bundle", b"")?))
}
